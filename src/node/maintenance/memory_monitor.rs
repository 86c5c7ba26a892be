//! Monitors the node's memory: accounts for the process and its connections, and reports to peers and the log whether
//! there is headroom to store more data. The state machines decide what to refuse.
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use orbweb_gateway::GatewayStats;
use orbweb_runtime::memory::{Headroom, MemoryBudget, MemoryCategory};
use orbweb_runtime::timer::Timer;

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node::room";
/// How often the memory is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The number of consecutive checks with enough headroom before recovery is logged. A node that hovers near its limit
/// is thus logged only once.
const RECOVERY_CHECKS: u32 = 300;
/// The base memory usage of the process in bytes: code, threads, links and the slot table.
const PROGRAM_BYTES: u64 = 24 << 20;
/// The memory usage of a connection without a backlog, in bytes.
const CONNECTION_BYTES: u64 = 6 << 10;

/// The task that monitors memory usage and publishes the headroom.
pub struct MemoryMonitor {
    memory: MemoryBudget,
    gateway: Arc<GatewayStats>,
    /// Publishes the headroom to peers, unless the node is standalone.
    peers: Option<watch::Sender<Headroom>>,
    log_state: PressureLog,
}

impl MemoryMonitor {
    /// Creates a monitor for `memory` that publishes the headroom to `peers`, unless the node is standalone.
    pub fn new(
        memory: MemoryBudget,
        gateway: Arc<GatewayStats>,
        peers: Option<watch::Sender<Headroom>>,
    ) -> Self {
        Self { memory, gateway, peers, log_state: PressureLog::default() }
    }

    /// Runs until it is aborted.
    pub async fn run(mut self, timer: Timer) {
        let mut ticker = timer.ticker(CHECK_INTERVAL);
        loop {
            ticker.tick().await;
            let connections = self.gateway.connections.get() * CONNECTION_BYTES;
            self.memory.set_used(MemoryCategory::Process, PROGRAM_BYTES + connections);
            let headroom = self.memory.headroom();
            if let Some(peers) = &self.peers {
                peers
                    .send_if_modified(|previous| std::mem::replace(previous, headroom) != headroom);
            }
            match self.log_state.observe(headroom) {
                Some(true) => self.log_low_memory(),
                Some(false) => tracing::info!(target: LOG_TARGET, "memory.enough"),
                None => {}
            }
        }
    }

    fn log_low_memory(&self) {
        let used_mib = |category| self.memory.used_by(category) >> 20;
        tracing::warn!(
            target: LOG_TARGET,
            memory_max_mib = self.memory.max() >> 20,
            held_mib = used_mib(MemoryCategory::Stored),
            waiting_mib = used_mib(MemoryCategory::Pending),
            unsent_mib = used_mib(MemoryCategory::Unsent),
            arriving_mib = used_mib(MemoryCategory::Incoming),
            strangers_mib = used_mib(MemoryCategory::Unauthenticated),
            messages_mib = used_mib(MemoryCategory::Messages),
            clients_mib = used_mib(MemoryCategory::Clients),
            process_mib = used_mib(MemoryCategory::Process),
            help = "publications to channels with history are refused with error 507 until some have \
                    expired: raise `memory_max`, add nodes, or lower `history_size` or `history_ttl`",
            "memory.short"
        );
    }
}

/// Debounces headroom changes for the log.
#[derive(Default)]
struct PressureLog {
    /// Whether low memory was the last state logged.
    logged_low: bool,
    /// The number of consecutive checks with enough headroom.
    healthy_checks: u32,
}

impl PressureLog {
    /// Returns `Some(true)` if the node has started to refuse data, `Some(false)` if it accepts all data again, and
    /// `None` if there is nothing to log.
    fn observe(&mut self, headroom: Headroom) -> Option<bool> {
        self.healthy_checks =
            if !headroom.is_low_on_memory() { self.healthy_checks.saturating_add(1) } else { 0 };
        let refuses = match self.logged_low {
            false => headroom.is_low_on_memory(),
            true => self.healthy_checks < RECOVERY_CHECKS,
        };
        (std::mem::replace(&mut self.logged_low, refuses) != refuses).then_some(refuses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flapping_headroom_is_logged_once() {
        let mut log = PressureLog::default();
        assert_eq!(log.observe(Headroom::Enough), None);
        assert_eq!(log.observe(Headroom::Low), Some(true));
        for _ in 0..10 {
            assert_eq!(log.observe(Headroom::Enough), None);
            assert_eq!(log.observe(Headroom::Exhausted), None);
        }
        let results: Vec<_> = (0..RECOVERY_CHECKS).map(|_| log.observe(Headroom::Enough)).collect();
        assert_eq!(results.iter().flatten().collect::<Vec<_>>(), [&false]);
        assert_eq!(results.last(), Some(&Some(false)));
    }
}
