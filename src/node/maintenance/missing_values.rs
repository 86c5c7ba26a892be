//! Logs slots whose latest values are stored only on unreachable nodes. It reads no clock and makes no decisions.
use orbweb_api::MissingSlots;
use orbweb_protocol::status::MissingValues;
use orbweb_protocol::time::Millis;

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node::values";
/// Shorter waits are part of every failover.
const WARN_AFTER_MS: u64 = 1_000;
/// The time between two warnings of one kind.
const REPEAT_INTERVAL_MS: u64 = 600_000;
/// The command that resolves both kinds of warnings.
const COMMAND: &str = "orbweb give-up-values";

/// A message for the diagnostic log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Notice {
    /// Slots refuse requests for values until an unreachable replica returns.
    Waiting,
    /// Slots serve without their latest values, after an unclean failover.
    Abandoned,
    /// No slot lacks its latest values any more.
    Resolved,
}

/// Decides when to log warnings about missing values.
#[derive(Debug, Default)]
pub(super) struct MissingValuesLog {
    /// When the next warning about waiting slots is due, while there are some.
    waiting_due: Option<Millis>,
    /// When the next warning about unclean failovers is due, while some slots lack their latest values.
    unclean_failover_due: Option<Millis>,
    has_warned: bool,
    /// The number of merges at the last warning about them, and its time.
    merges: (u64, Millis),
}

impl MissingValuesLog {
    /// Logs what is due. Call this several times a second.
    pub(super) fn observe(&mut self, missing: &MissingValues, now: Millis) {
        let Some(notice) = self.next(missing, now) else { return };
        let slots = MissingSlots::from_missing(missing.clone()).unwrap_or_default();
        let (nodes, command) = (slots.node_names(), COMMAND);
        match notice {
            Notice::Waiting => {
                tracing::warn!(target: LOG_TARGET, slots = slots.waiting, nodes, command, "values.waiting");
            }
            Notice::Abandoned => {
                tracing::warn!(target: LOG_TARGET, slots = slots.abandoned, nodes, command, "values.abandoned");
            }
            Notice::Resolved => tracing::info!(target: LOG_TARGET, "values.resolved"),
        }
    }

    /// Logs the merges since the last call, at most once a second. `total` counts those since the start.
    pub(super) fn observe_merges(&mut self, total: u64, now: Millis) {
        let (logged, at) = self.merges;
        if total > logged && now.since(at) >= WARN_AFTER_MS {
            tracing::warn!(target: LOG_TARGET, slots = total - logged, "values.merged");
            self.merges = (total, now);
        }
    }

    fn next(&mut self, missing: &MissingValues, now: Millis) -> Option<Notice> {
        let kinds = [
            (Notice::Waiting, missing.waiting, &mut self.waiting_due),
            (Notice::Abandoned, missing.abandoned, &mut self.unclean_failover_due),
        ];
        for (notice, slots, due) in kinds {
            *due = (slots > 0).then(|| due.unwrap_or(now + WARN_AFTER_MS));
            if due.is_some_and(|due| now >= due) {
                (*due, self.has_warned) = (Some(now + REPEAT_INTERVAL_MS), true);
                return Some(notice);
            }
        }
        let is_resolved = missing.waiting == 0 && missing.abandoned == 0;
        (is_resolved && std::mem::take(&mut self.has_warned)).then_some(Notice::Resolved)
    }
}

/// Logs that an operator has accepted the loss of the latest values of these slots.
pub(crate) fn log_given_up(slots: &MissingSlots) {
    let (waiting, abandoned, nodes) = (slots.waiting, slots.abandoned, slots.node_names());
    tracing::warn!(target: LOG_TARGET, waiting, abandoned, nodes, "values.given_up");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_wait_is_logged_periodically_and_so_is_its_resolution() {
        let mut log = MissingValuesLog::default();
        let mut at = |waiting, abandoned, ms| {
            log.next(&MissingValues { waiting, abandoned, nodes: vec![] }, Millis(ms))
        };
        assert_eq!([at(3, 0, 0), at(3, 0, 900), at(0, 0, 1_000)], [None; 3]);
        assert_eq!([at(3, 0, 2_000), at(3, 0, 3_000)], [None, Some(Notice::Waiting)]);
        assert_eq!([at(4, 0, 60_000), at(4, 0, 603_000)], [None, Some(Notice::Waiting)]);
        assert_eq!([at(0, 4, 604_000), at(0, 4, 605_000)], [None, Some(Notice::Abandoned)]);
        assert_eq!([at(0, 0, 606_000), at(0, 0, 607_000)], [Some(Notice::Resolved), None]);
    }
}
