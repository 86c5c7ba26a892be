//! A claimant's state for one acceptor: the number of attempts, the parts of the response that have arrived, and the
//! pulls that are still open. This is only bookkeeping, and sends nothing.
use std::collections::{BTreeMap, BTreeSet};

use crate::slot::backoff::Backoff;
use crate::slot::transit::ResponseTimer;
use orbweb_protocol::time::Millis;

/// The delay before a retry to an unresponsive node.
pub(super) const RETRY_MS: u64 = 250;
/// The maximum number of incomplete responses per node. Above it, the oldest is dropped.
const PARTIAL_RESPONSES_MAX: usize = 8;

/// The parts of a response that have arrived, and their total number.
#[derive(Clone, Debug, Default)]
struct PartialResponse {
    received: BTreeSet<u32>,
    total: Option<u32>,
}

/// The progress of one acceptor.
#[derive(Clone, Debug)]
pub(super) struct AcceptorProgress {
    pub(super) first_asked_at: Millis,
    /// The timer for its next frame.
    pub(super) timer: ResponseTimer,
    /// The wait since it was last asked, or last sent a frame.
    pub(super) retry: Backoff,
    /// The number of the last attempt.
    pub(super) attempt: u32,
    /// Incomplete responses, by attempt. Over a slow link, a response may arrive after the next attempt was sent.
    responses: BTreeMap<u32, PartialResponse>,
    pub(super) promised: bool,
    /// The numbers of the open pulls from it.
    pub(super) pulls: BTreeSet<u64>,
    /// When the last part of its response or of a snapshot arrived.
    pub(super) heard_at: Millis,
    /// Whether it has timed out, so that the claim can be won without it.
    pub(super) missing: bool,
    /// Whether its last response says that it needs no announcement when the slots are won.
    pub(super) skips_announcement: bool,
    /// Whether its vote for the values may still wait for its disk, or be lost.
    pub(super) lacks_vote: bool,
}

impl AcceptorProgress {
    /// Creates the state of a node that is asked for the first time.
    pub(super) fn new(now: Millis) -> Self {
        Self {
            first_asked_at: now,
            timer: ResponseTimer::start(now),
            retry: Backoff::start(now, RETRY_MS),
            attempt: 0,
            responses: BTreeMap::new(),
            promised: false,
            pulls: BTreeSet::new(),
            heard_at: Millis(0),
            missing: false,
            skips_announcement: false,
            lacks_vote: false,
        }
    }

    /// Restarts its timers.
    pub(super) fn reset_timers(&mut self, now: Millis) {
        self.timer = ResponseTimer::start(now);
        self.retry.restart(now);
    }

    /// Records that a frame has arrived from it.
    pub(super) fn record_frame(&mut self, now: Millis) {
        self.heard_at = now;
        self.reset_timers(now);
    }

    /// Whether it has promised, and its data has been pulled.
    pub(super) fn is_done(&self) -> bool {
        self.promised && self.pulls.is_empty()
    }

    /// Starts another attempt and returns its number. The last request or its response may be lost.
    pub(super) fn next_attempt(&mut self) -> u32 {
        self.attempt += 1;
        self.attempt
    }

    /// Starts over, because snapshots that were pulled for the node's response may be lost. Drops all received parts,
    /// starts another attempt, and returns its number.
    pub(super) fn restart(&mut self) -> u32 {
        self.pulls.clear();
        self.promised = false;
        self.responses.clear();
        self.next_attempt()
    }

    /// Records a part of a response. The node has promised once all parts of one response have arrived, for any
    /// attempt.
    pub(super) fn record_part(&mut self, attempt: u32, part: u32, last: bool) {
        if self.promised || attempt > self.attempt {
            return;
        }
        let parts = self.responses.entry(attempt).or_default();
        parts.received.insert(part);
        if last {
            parts.total = Some(part.saturating_add(1));
        }
        let is_complete = |total: u32| parts.received.range(..total).count() == total as usize;
        self.promised = parts.total.is_some_and(is_complete);
        if self.promised {
            self.responses.clear();
        } else if self.responses.len() > PARTIAL_RESPONSES_MAX {
            self.responses.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_counts_even_after_a_retry_was_sent() {
        let mut acceptor = AcceptorProgress::new(Millis(0));
        acceptor.record_part(0, 0, false);
        assert_eq!(acceptor.next_attempt(), 1);
        acceptor.record_part(1, 0, false);
        acceptor.record_part(2, 1, true);
        assert!(!acceptor.promised, "attempt 2 was never sent");
        acceptor.record_part(0, 1, true);
        assert!(acceptor.is_done());
    }

    #[test]
    fn parts_of_two_responses_are_not_combined() {
        let mut acceptor = AcceptorProgress::new(Millis(0));
        acceptor.record_part(0, 0, false);
        acceptor.next_attempt();
        acceptor.record_part(1, 1, true);
        assert!(!acceptor.promised);
        acceptor.record_part(1, 0, false);
        assert!(acceptor.promised);
    }

    #[test]
    fn parts_from_before_a_restart_do_not_count() {
        let mut acceptor = AcceptorProgress::new(Millis(0));
        acceptor.record_part(0, 0, false);
        acceptor.restart();
        acceptor.record_part(0, 1, true);
        assert!(!acceptor.promised, "the pull for the first part was lost");
        acceptor.record_part(0, 0, false);
        assert!(acceptor.promised, "the first part arrived again");
    }
}
