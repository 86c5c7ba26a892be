//! Lists the local subscribers of a channel, for operators. It doesn't need presence, and runs only on demand.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::shard::ShardCommand;
use super::socket::Transport;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::ClientId;

/// Maximum subscribers in a response: enough for a human reader.
pub const LISTED_SUBSCRIBERS_MAX: usize = 50;

/// A client that is subscribed to a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriberInfo {
    /// The connection id.
    pub client: ClientId,
    /// The user id; empty if anonymous.
    pub user: Arc<str>,
}

/// Lists some subscribers of a channel.
pub type SubscriberLister =
    Arc<dyn Fn(Channel) -> BoxFuture<'static, Vec<SubscriberInfo>> + Send + Sync>;

/// Returns a lister that queries these shards.
pub(super) fn subscriber_lister<T: Transport>(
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
