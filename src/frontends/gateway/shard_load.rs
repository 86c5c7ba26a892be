//! Measures the load of the shards, and picks the shard for the next client. While there are few clients, they share
//! one shard, because a message that stays on one thread wakes no other.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// A thread with a higher CPU utilization gets no new clients while another is below it.
const BUSY_PERCENT: u128 = 50;

/// The load of one shard.
#[derive(Debug, Default)]
pub(super) struct ShardLoad {
    connections: AtomicUsize,
    busy: AtomicBool,
    /// Whether the subscriptions of its clients wait so long that the node should accept no more.
    behind: AtomicBool,
    /// Whether the shard has its own thread. Only then does its CPU utilization count.
    has_own_thread: bool,
    /// The total number of shards.
    pub(super) shards: usize,
}

/// The loads of all shards, by shard index.
#[derive(Clone, Debug)]
pub(super) struct ShardLoads {
    shards: Vec<Arc<ShardLoad>>,
    clients_per_shard: Option<usize>,
}

impl ShardLoads {
    /// Creates the loads of `shards` shards. Each shard gets the given number of clients before the next one gets any.
    /// With `None`, all shards share one thread, and clients are spread evenly.
    pub(super) fn new(shards: usize, clients_per_shard: Option<usize>) -> Self {
        let load = |_| {
            Arc::new(ShardLoad {
                has_own_thread: clients_per_shard.is_some(),
                shards,
                ..ShardLoad::default()
            })
        };
        Self { shards: (0..shards).map(load).collect(), clients_per_shard }
    }

    pub(super) fn get(&self, shard: usize) -> Arc<ShardLoad> {
        self.shards[shard].clone()
    }

    /// Whether subscriptions queue up. All shards wait for the same engine and owners, so one is enough.
    pub(super) fn is_behind(&self) -> bool {
        self.shards.iter().any(|load| load.behind.load(Ordering::Relaxed))
    }

    /// All shard indexes, starting with the best one for the next client.
    pub(super) fn by_preference(&self) -> Vec<usize> {
        let mut order: Vec<usize> = (0..self.shards.len()).collect();
        order.sort_by_key(|&shard| {
            let load = &self.shards[shard];
            let connections = load.connections.load(Ordering::Relaxed);
            match self.clients_per_shard {
                None => (0, connections),
                Some(_) if load.busy.load(Ordering::Relaxed) => (1, connections),
                Some(clients_per_shard) if connections < clients_per_shard => (0, 0),
                Some(_) => (0, connections),
            }
        });
        order
    }
}

impl ShardLoad {
    /// Counts a client that is being dispatched to the shard.
    pub(super) fn add_connection(&self) {
        self.connections.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a client that has disconnected.
    pub(super) fn remove_connection(&self) {
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn set_behind(&self, is_behind: bool) {
        self.behind.store(is_behind, Ordering::Relaxed);
    }

    /// A sampler for the calling thread, which must be the shard's. `None` if all shards share one thread.
    pub(super) fn cpu_sampler(&self) -> Option<CpuSampler> {
        self.has_own_thread.then(CpuSampler::new)
    }
}

/// Measures the CPU utilization of the calling thread.
#[derive(Debug)]
pub(super) struct CpuSampler {
    sampled_at: Instant,
    cpu_time: Duration,
}

impl CpuSampler {
    fn new() -> Self {
        Self { sampled_at: Instant::now(), cpu_time: thread_cpu_time() }
    }

    /// Records whether the thread was busy since the last sample.
    pub(super) fn sample(&mut self, load: &ShardLoad) {
        let before = std::mem::replace(self, Self::new());
        let busy = is_busy(
            self.cpu_time.saturating_sub(before.cpu_time),
            self.sampled_at - before.sampled_at,
        );
        load.busy.store(busy, Ordering::Relaxed);
    }
}

/// CPU time of this thread.
fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

fn is_busy(cpu_time: Duration, elapsed: Duration) -> bool {
    cpu_time.as_micros() * 100 > elapsed.as_micros() * BUSY_PERCENT
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds clients, and returns the number on each shard.
    fn fill(loads: &ShardLoads, clients: usize) -> Vec<usize> {
        for _ in 0..clients {
            loads.shards[loads.by_preference()[0]].add_connection();
        }
        loads.shards.iter().map(|load| load.connections.load(Ordering::Relaxed)).collect()
    }

    #[test]
    fn few_clients_share_a_shard_and_many_are_spread() {
        let loads = ShardLoads::new(3, Some(10));
        assert_eq!(fill(&loads, 10), [10, 0, 0]);
        assert_eq!(fill(&loads, 10), [10, 10, 0]);
        assert_eq!(fill(&loads, 40), [20, 20, 20]);
        loads.shards[1].remove_connection();
        assert_eq!(loads.by_preference()[0], 1);
    }

    #[test]
    fn a_busy_shard_gets_no_clients_while_another_is_not_busy() {
        let loads = ShardLoads::new(3, Some(10));
        loads.shards[0].busy.store(true, Ordering::Relaxed);
        assert_eq!(fill(&loads, 3), [0, 3, 0]);
        for load in &loads.shards {
            load.busy.store(true, Ordering::Relaxed);
        }
        assert_eq!(fill(&loads, 6), [3, 3, 3], "spread evenly if all are busy");
    }

    #[test]
    fn on_a_shared_thread_clients_are_spread_regardless_of_load() {
        let loads = ShardLoads::new(2, None);
        loads.shards[0].busy.store(true, Ordering::Relaxed);
        assert_eq!(fill(&loads, 4), [2, 2]);
    }

    #[test]
    fn a_thread_is_busy_above_half_cpu_utilization() {
        let ms = Duration::from_millis;
        assert!(is_busy(ms(126), ms(250)) && !is_busy(ms(125), ms(250)) && !is_busy(ms(0), ms(0)));
    }
}
