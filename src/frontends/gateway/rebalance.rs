//! Rebalances clients to other nodes. The node sets how many should move, and the shards close a few per second with a
//! code that makes SDKs reconnect.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Each second, a shard moves its number of clients divided by this, and at least one.
const MOVE_RATE_DIVISOR: usize = 100;

/// The number of clients that are still to be moved. All shards of a gateway share it.
#[derive(Debug)]
pub struct Rebalancer {
    enabled: AtomicBool,
    pending: AtomicU64,
    is_evacuating: AtomicBool,
}

impl Rebalancer {
    pub(super) fn new(enabled: bool) -> Self {
        Self { enabled: enabled.into(), pending: AtomicU64::new(0), is_evacuating: false.into() }
    }

    /// Whether rebalancing is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    pub(super) fn set_enabled(&self, enabled: bool) {
        self.enabled.store(enabled, Ordering::Relaxed);
    }

    /// Sets the number of clients to move, replacing the previous number.
    pub fn set_pending(&self, clients: u64) {
        self.pending.store(clients, Ordering::Relaxed);
    }

    /// Starts or stops moving all clients, even if rebalancing is disabled.
    pub fn set_evacuating(&self, is_evacuating: bool) {
        self.is_evacuating.store(is_evacuating, Ordering::Relaxed);
    }

    pub(super) fn is_evacuating(&self) -> bool {
        self.is_evacuating.load(Ordering::Relaxed)
    }

    /// Takes as many pending moves as a shard with this many clients may make in one second.
    pub(super) fn take(&self, clients: usize) -> usize {
        if clients == 0 || !self.is_enabled() {
            return 0;
        }
        let batch_max = clients.div_ceil(MOVE_RATE_DIVISOR) as u64;
        let decrement = |pending: u64| (pending > 0).then(|| pending.saturating_sub(batch_max));
        let before = self.pending.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement);
        before.map_or(0, |before| before.min(batch_max) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_take_the_pending_moves_at_one_percent_of_their_clients_per_second() {
        let rebalancer = Rebalancer::new(true);
        assert_eq!(rebalancer.take(1_000), 0, "no moves are pending");
        rebalancer.set_pending(12);
        assert_eq!([rebalancer.take(1_000), rebalancer.take(0), rebalancer.take(5)], [10, 0, 1]);
        assert_eq!([rebalancer.take(1_000), rebalancer.take(1_000)], [1, 0]);
        rebalancer.set_pending(5);
        rebalancer.set_enabled(false);
        assert_eq!(rebalancer.take(1_000), 0);
    }
}
