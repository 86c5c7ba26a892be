//! Cluster time: the total uptime of a cluster, excluding periods when all of its nodes were down. From it, a restarted
//! node learns how much its data has aged, even if wall clocks are wrong.
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use tokio::time::Instant;

/// The sentinel for a clock that isn't paused.
const NOT_PAUSED: u64 = u64::MAX;

/// Measures cluster time. It counts from this node's start, and is advanced when the node joins an older cluster.
#[derive(Debug)]
pub struct ClusterClock {
    started_at: Instant,
    /// The cluster time at which this node started. Negative if the node first waited for others.
    offset_ms: AtomicI64,
    paused_at_ms: AtomicU64,
}

impl Default for ClusterClock {
    fn default() -> Self {
        let (offset_ms, paused_at_ms) = (AtomicI64::new(0), AtomicU64::new(NOT_PAUSED));
        Self { started_at: Instant::now(), offset_ms, paused_at_ms }
    }
}

impl ClusterClock {
    /// The current cluster time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        match self.paused_at_ms.load(Ordering::Relaxed) {
            NOT_PAUSED => {
                let offset_ms = self.offset_ms.load(Ordering::Relaxed);
                self.since_start_ms().saturating_add_signed(offset_ms)
            }
            ms => ms,
        }
    }

    /// Advances the clock to at least the given time. Returns by how many milliseconds it advanced.
    pub fn advance_to(&self, ms: u64) -> u64 {
        let offset_ms = self.offset_for(ms);
        let previous_ms = self.offset_ms.fetch_max(offset_ms, Ordering::Relaxed);
        u64::try_from(offset_ms.saturating_sub(previous_ms)).unwrap_or(0)
    }

    /// Pauses the clock at the given time, while it is unknown whether the cluster is running.
    pub fn pause_at(&self, ms: u64) {
        self.paused_at_ms.store(ms, Ordering::Relaxed);
    }

    /// Resumes the clock, if it is paused.
    pub fn resume(&self) {
        let ms = self.paused_at_ms.load(Ordering::Relaxed);
        if ms != NOT_PAUSED {
            self.offset_ms.store(self.offset_for(ms), Ordering::Relaxed);
            self.paused_at_ms.store(NOT_PAUSED, Ordering::Relaxed);
        }
    }

    /// The offset that makes the current cluster time equal to the given time.
    fn offset_for(&self, ms: u64) -> i64 {
        ms.cast_signed().saturating_sub(self.since_start_ms().cast_signed())
    }

    fn since_start_ms(&self) -> u64 {
        self.started_at.elapsed().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_cluster_does_not_age_while_its_nodes_wait_for_each_other() {
        let clock = ClusterClock::default();
        clock.pause_at(5_000);
        advance(Duration::from_secs(60)).await;
        assert_eq!(clock.now_ms(), 5_000);
        clock.resume();
        advance(Duration::from_secs(1)).await;
        clock.resume();
        assert_eq!(clock.now_ms(), 6_000);
        assert_eq!(
            (clock.advance_to(4_000), clock.advance_to(9_000), clock.now_ms()),
            (0, 3_000, 9_000)
        );
    }
}
