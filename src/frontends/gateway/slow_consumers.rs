//! Finds the slowest consumers, for operators. It runs only on demand.
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;

use orbweb_protocol::ids::ClientId;

/// Connections that a shard scans in one batch. Its other clients wait meanwhile.
pub(super) const SCAN_BATCH: usize = 4_096;
/// Maximum clients in a report.
pub const SLOW_CONSUMERS_MAX: usize = 20;

/// A client with a non-empty backlog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SlowConsumer {
    /// The connection id.
    pub client: ClientId,
    /// The user id.
    pub user: Arc<str>,
    /// Bytes that it hasn't read.
    pub unread_bytes: u64,
    /// Whether it has read nothing for at least one ping interval.
    pub stalled: bool,
}

/// The result of a search, and its cost.
#[derive(Debug, Default)]
pub struct SlowConsumerReport {
    /// The slowest clients first.
    pub consumers: Vec<SlowConsumer>,
    /// The time that the search took on the shard threads.
    pub elapsed: Duration,
}

/// Searches all connections of a node.
pub type SlowConsumerSearch = Arc<dyn Fn() -> BoxFuture<'static, SlowConsumerReport> + Send + Sync>;

/// A shard's result for one batch of connections.
#[derive(Debug)]
pub(super) struct ScanPage {
    pub(super) consumers: Vec<SlowConsumer>,
    pub(super) elapsed: Duration,
    /// The index at which to continue; `None` after the last connection.
    pub(super) next: Option<usize>,
}

/// The slowest of these clients.
pub(super) fn slowest(mut consumers: Vec<SlowConsumer>) -> Vec<SlowConsumer> {
    consumers.sort_by_key(|consumer| Reverse((consumer.unread_bytes, consumer.client)));
    consumers.truncate(SLOW_CONSUMERS_MAX);
    consumers
}

/// Scans one batch of connections, starting at index `from`. `get` returns the user, ID, unread bytes and `stalled`
/// flag of the connection at an index.
pub(super) fn scan<'a>(
    from: usize,
    len: usize,
    get: impl Fn(usize) -> Option<(&'a Arc<str>, ClientId, usize, bool)>,
) -> ScanPage {
    let start = Instant::now();
    let end = len.min(from.saturating_add(SCAN_BATCH));
    let backlogged = (from..end).filter_map(|index| {
        let (user, client, unread, stalled) = get(index)?;
        let unread_bytes = unread as u64;
        (unread > 0).then(|| SlowConsumer { client, user: user.clone(), unread_bytes, stalled })
    });
    let consumers = slowest(backlogged.collect());
    ScanPage { consumers, elapsed: start.elapsed(), next: (end < len).then_some(end) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_scanned_in_batches_and_the_slowest_are_reported() {
        let user: Arc<str> = "alice".into();
        let len = 2 * SCAN_BATCH + 5;
        // Every second index is vacant, and the client at every tenth has unread bytes.
        let get = |index: usize| {
            let unread = if index.is_multiple_of(10) { index } else { 0 };
            index.is_multiple_of(2).then_some((&user, ClientId(index as u128), unread, false))
        };
        let (mut next, mut all, mut pages) = (Some(0), Vec::new(), 0);
        while let Some(from) = next {
            let page = scan(from, len, get);
            all.extend(page.consumers);
            (next, pages) = (page.next, pages + 1);
        }
        let unread: Vec<u64> = slowest(all).iter().map(|consumer| consumer.unread_bytes).collect();
        let last = (len as u64 - 1) / 10;
        let expected: Vec<u64> = (0..SLOW_CONSUMERS_MAX as u64).map(|n| (last - n) * 10).collect();
        assert_eq!((pages, unread), (3, expected));
    }
}
