//! Logs when this node serves degraded, owns under-replicated slots, or has data that it has yet to hand off to the
//! owners. It reads no clock and makes no decisions.
use orbweb_protocol::status::Serving;
use orbweb_protocol::time::Millis;
use orbweb_replication::ReplicationReport;

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node::shortage";
/// How long slots must be under-replicated before a warning is logged. A failed node's replicas are usually replaced,
/// or a restarted node is back, in less time.
pub(super) const WARN_AFTER_MS: u64 = 10_000;

/// A message for the diagnostic log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Notice {
    /// The node's serving state has changed.
    ServingChanged(Serving),
    /// For [`WARN_AFTER_MS`], owned slots have been under-replicated, or a handoff of data to its owners has been
    /// pending.
    UnderReplicated(ReplicationReport),
    /// All slots are fully replicated again.
    FullyReplicated,
}

/// Decides when to log changes of the serving state and of replication health.
#[derive(Debug, Default)]
pub(super) struct ReplicationMonitor {
    serving: Serving,
    under_replicated_since: Option<Millis>,
    has_warned: bool,
}

impl ReplicationMonitor {
    /// Returns the notices to log. Call this several times a second.
    pub(super) fn observe(
        &mut self,
        serving: Serving,
        report: ReplicationReport,
        now: Millis,
    ) -> Vec<Notice> {
        let mut notices = Vec::new();
        if std::mem::replace(&mut self.serving, serving) != serving {
            notices.push(Notice::ServingChanged(serving));
        }
        if report.is_fully_replicated() {
            self.under_replicated_since = None;
            notices.extend(std::mem::take(&mut self.has_warned).then_some(Notice::FullyReplicated));
            return notices;
        }
        let since = *self.under_replicated_since.get_or_insert(now);
        if !self.has_warned && now.since(since) >= WARN_AFTER_MS {
            self.has_warned = true;
            notices.push(Notice::UnderReplicated(report));
        }
        notices
    }
}

impl Notice {
    /// Logs the notice. It is a warning if an operator can act on it.
    pub(super) fn log(self) {
        match self {
            Self::ServingChanged(Serving::Full) => {
                tracing::info!(target: LOG_TARGET, copies = "all", "node.serves")
            }
            Self::ServingChanged(Serving::Standalone) => {
                tracing::info!(target: LOG_TARGET, copies = "fewer", "node.standalone")
            }
            Self::ServingChanged(Serving::Degraded) => {
                tracing::warn!(target: LOG_TARGET, copies = "fewer", "node.degraded")
            }
            Self::ServingChanged(Serving::No) => tracing::info!(target: LOG_TARGET, "node.refuses"),
            Self::UnderReplicated(ReplicationReport {
                under_replicated,
                repairable,
                uncommitted,
                pending_handoff,
                ..
            }) => {
                tracing::warn!(
                    target: LOG_TARGET,
                    under_replicated,
                    unrepaired = repairable,
                    uncommitted,
                    astray = pending_handoff,
                    "slots.under_replicated"
                );
            }
            Self::FullyReplicated => tracing::info!(target: LOG_TARGET, "slots.replicated"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FULLY_REPLICATED: ReplicationReport = ReplicationReport {
        required: 2,
        replication_factor: 2,
        configured: 2,
        under_replicated: 0,
        repairable: 0,
        unregistered: 0,
        uncommitted: 0,
        pending_handoff: 0,
        only_replicas: 0,
        pending_snapshots: 0,
    };
    const UNDER_REPLICATED: ReplicationReport =
        ReplicationReport { under_replicated: 3, repairable: 1, ..FULLY_REPLICATED };
    const PENDING_HANDOFF: ReplicationReport =
        ReplicationReport { pending_handoff: 1, ..FULLY_REPLICATED };

    #[test]
    fn lasting_under_replication_is_logged_once_and_so_is_its_repair() {
        let mut monitor = ReplicationMonitor::default();
        let mut at = |report, ms| monitor.observe(Serving::No, report, Millis(ms));
        assert_eq!(at(UNDER_REPLICATED, 0), []);
        assert_eq!(at(ReplicationReport::default(), 9_000), []);
        assert_eq!(at(UNDER_REPLICATED, 9_500), []);
        assert_eq!(
            at(UNDER_REPLICATED, 9_500 + WARN_AFTER_MS),
            [Notice::UnderReplicated(UNDER_REPLICATED)]
        );
        assert_eq!(at(UNDER_REPLICATED, 60_000), []);
        assert_eq!(at(ReplicationReport::default(), 60_100), [Notice::FullyReplicated]);
        assert_eq!(at(ReplicationReport::default(), 60_200), []);
        assert_eq!(at(PENDING_HANDOFF, 61_000), []);
        assert_eq!(
            at(PENDING_HANDOFF, 61_000 + WARN_AFTER_MS),
            [Notice::UnderReplicated(PENDING_HANDOFF)]
        );
    }

    #[test]
    fn each_change_of_the_serving_state_is_logged() {
        let mut monitor = ReplicationMonitor::default();
        let mut serves =
            |serving| monitor.observe(serving, ReplicationReport::default(), Millis(0));
        assert_eq!(serves(Serving::No), []);
        assert_eq!(serves(Serving::Degraded), [Notice::ServingChanged(Serving::Degraded)]);
        assert_eq!(serves(Serving::Degraded), []);
    }
}
