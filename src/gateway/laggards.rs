//! Finds the clients that read most slowly, for people who look at the node. Nothing here runs unless somebody looks.
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::shard::ShardOrder;
use super::socket::Transport;
use crate::protocol::ids::ClientId;

/// Connections that a shard looks at in one go: other clients wait meanwhile.
pub(super) const LOOKED_AT: usize = 4_096;
/// Clients in an answer.
pub const LAGGARDS_MAX: usize = 20;

/// A client for which something waits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Laggard {
    /// Its connection.
    pub client: ClientId,
    /// Its user.
    pub user: Arc<str>,
    /// Bytes that it hasn't read.
    pub unread_bytes: u64,
    /// Whether it has taken nothing for at least the time between two pings.
    pub stuck: bool,
}

/// The clients that a search finds, and for how long it kept the threads that serve clients.
#[derive(Debug, Default)]
pub struct FoundLaggards {
    /// The slowest clients first.
    pub laggards: Vec<Laggard>,
    /// The time that the search took on these threads.
    pub took: Duration,
}

/// Searches all connections of a node.
pub type Search = Arc<dyn Fn() -> BoxFuture<'static, FoundLaggards> + Send + Sync>;

/// The answer of a shard that has looked at some connections.
#[derive(Debug)]
pub(super) struct Looked {
    pub(super) laggards: Vec<Laggard>,
    pub(super) took: Duration,
    /// Where to go on; `None` = that was the last connection.
    pub(super) next: Option<usize>,
}

/// A search through the connections of these shards.
pub(super) fn search<T: Transport>(shards: Vec<mpsc::Sender<ShardOrder<T>>>) -> Search {
    Arc::new(move || Box::pin(search_all(shards.clone())))
}

async fn search_all<T: Transport>(shards: Vec<mpsc::Sender<ShardOrder<T>>>) -> FoundLaggards {
    let mut found = FoundLaggards::default();
    for shard in shards {
        let mut next = Some(0);
        while let Some(from) = next {
            let (tell, told) = oneshot::channel();
            // A shard that has ended, or is too busy to take an order, has none to tell.
            if shard.try_send(ShardOrder::Search(from, tell)).is_err() {
                break;
            }
            let Ok(looked) = told.await else { break };
            found.laggards.extend(looked.laggards);
            found.laggards = slowest(found.laggards);
            found.took += looked.took;
            next = looked.next;
        }
    }
    found
}

/// The slowest of these clients.
pub(super) fn slowest(mut laggards: Vec<Laggard>) -> Vec<Laggard> {
    laggards.sort_by_key(|laggard| Reverse((laggard.unread_bytes, laggard.client)));
    laggards.truncate(LAGGARDS_MAX);
    laggards
}

/// Looks at the connections at these places.
pub(super) fn look<'a>(
    from: usize,
    places: usize,
    at: impl Fn(usize) -> Option<(&'a Arc<str>, ClientId, usize, bool)>,
) -> Looked {
    let began = Instant::now();
    let end = places.min(from.saturating_add(LOOKED_AT));
    let behind = (from..end).filter_map(|place| {
        let (user, client, unread, stuck) = at(place)?;
        let unread_bytes = unread as u64;
        (unread > 0).then(|| Laggard { client, user: user.clone(), unread_bytes, stuck })
    });
    let laggards = slowest(behind.collect());
    Looked { laggards, took: began.elapsed(), next: (end < places).then_some(end) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_looked_at_a_part_at_a_time_and_the_slowest_are_told() {
        let user: Arc<str> = "alice".into();
        let places = 2 * LOOKED_AT + 5;
        // Every second place is free, and the client at every tenth has something to read.
        let at = |place: usize| {
            let unread = if place.is_multiple_of(10) { place } else { 0 };
            place.is_multiple_of(2).then_some((&user, ClientId(place as u128), unread, false))
        };
        let (mut next, mut all, mut parts) = (Some(0), Vec::new(), 0);
        while let Some(from) = next {
            let looked = look(from, places, at);
            all.extend(looked.laggards);
            (next, parts) = (looked.next, parts + 1);
        }
        let unread: Vec<u64> = slowest(all).iter().map(|laggard| laggard.unread_bytes).collect();
        let last = (places as u64 - 1) / 10;
        let wanted: Vec<u64> = (0..LAGGARDS_MAX as u64).map(|n| (last - n) * 10).collect();
        assert_eq!((parts, unread), (3, wanted));
    }
}
