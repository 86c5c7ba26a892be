//! Tells who is subscribed to a channel on this node, for people who look at it. It needs no presence, and nothing here
//! runs unless somebody looks.
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::shard::ShardOrder;
use super::socket::Transport;
use crate::protocol::channel::Channel;
use crate::protocol::ids::ClientId;

/// Subscribers in an answer: enough for a person.
pub const ATTENDEES_MAX: usize = 50;

/// A client that is subscribed to a channel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attendee {
    /// Its connection.
    pub client: ClientId,
    /// Its user; empty = anonymous.
    pub user: Arc<str>,
}

/// Lists some subscribers of a channel.
pub type Attendance = Arc<dyn Fn(Channel) -> BoxFuture<'static, Vec<Attendee>> + Send + Sync>;

/// Asks these shards.
pub(super) fn attendance<T: Transport>(shards: Vec<mpsc::Sender<ShardOrder<T>>>) -> Attendance {
    Arc::new(move |channel| Box::pin(list(shards.clone(), channel)))
}

async fn list<T: Transport>(
    shards: Vec<mpsc::Sender<ShardOrder<T>>>,
    channel: Channel,
) -> Vec<Attendee> {
    let mut all = Vec::new();
    for shard in shards {
        let (tell, told) = oneshot::channel();
        // A shard that has ended, or is too busy to take an order, has none to tell.
        if shard.try_send(ShardOrder::List(channel.clone(), tell)).is_ok() {
            all.extend(told.await.unwrap_or_default());
        }
        if all.len() >= ATTENDEES_MAX {
            all.truncate(ATTENDEES_MAX);
            break;
        }
    }
    all
}
