//! Sends an operator's query to each shard in turn, and merges the results. It runs on the caller's task.
use std::sync::Arc;

use tokio::sync::{mpsc, oneshot};

use super::control::ShardCommand;
use crate::slow_consumers::{SlowConsumerReport, SlowConsumerSearch, slowest};
use crate::socket::Transport;
use crate::subscriber_list::{LISTED_SUBSCRIBERS_MAX, SubscriberInfo, SubscriberLister};
use orbweb_protocol::channel::Channel;

/// Returns a search over the connections of these shards.
pub(crate) fn slow_consumer_search<T: Transport>(
    shards: Vec<mpsc::Sender<ShardCommand<T>>>,
) -> SlowConsumerSearch {
    Arc::new(move || Box::pin(search_all(shards.clone())))
}

async fn search_all<T: Transport>(
    shards: Vec<mpsc::Sender<ShardCommand<T>>>,
) -> SlowConsumerReport {
    let mut report = SlowConsumerReport::default();
    for shard in shards {
        let mut next = Some(0);
        while let Some(from) = next {
            let (tx, rx) = oneshot::channel();
            // Skip a shard that has stopped, or whose command queue is full.
            if shard.try_send(ShardCommand::FindSlowConsumers(from, tx)).is_err() {
                break;
            }
            let Ok(page) = rx.await else { break };
            report.consumers.extend(page.consumers);
            report.consumers = slowest(report.consumers);
            report.elapsed += page.elapsed;
            next = page.next;
        }
    }
    report
}

/// Returns a lister that queries these shards.
pub(crate) fn subscriber_lister<T: Transport>(
    shards: Vec<mpsc::Sender<ShardCommand<T>>>,
) -> SubscriberLister {
    Arc::new(move |channel| Box::pin(list(shards.clone(), channel)))
}

async fn list<T: Transport>(
    shards: Vec<mpsc::Sender<ShardCommand<T>>>,
    channel: Channel,
) -> Vec<SubscriberInfo> {
    let mut subscribers = Vec::new();
    for shard in shards {
        let (tx, rx) = oneshot::channel();
        // Skip a shard that has stopped, or whose command queue is full.
        if shard.try_send(ShardCommand::ListSubscribers(channel.clone(), tx)).is_ok() {
            subscribers.extend(rx.await.unwrap_or_default());
        }
        if subscribers.len() >= LISTED_SUBSCRIBERS_MAX {
            subscribers.truncate(LISTED_SUBSCRIBERS_MAX);
            break;
        }
    }
    subscribers
}
