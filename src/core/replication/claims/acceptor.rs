//! A claimant's state for one acceptor: the number of attempts, the parts of the response that have arrived, and the
//! pulls that are still open. This is only bookkeeping, and sends nothing.
use std::collections::{BTreeMap, BTreeSet};

use crate::backoff::Backoff;
use crate::timeouts::{ACCEPTOR_TIMEOUT_MS, PREPARE_RETRY_MS, RETRY_MISSING_MS};
use crate::transit::{ResponseTimer, Transit};
use orbweb_primitives::frames::Lane;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

/// The maximum number of incomplete responses per node. Above it, the oldest is dropped.
const PARTIAL_RESPONSES_MAX: usize = 8;
/// If a node's snapshots keep getting lost, the claim continues without the node after this many attempts.
const ATTEMPTS_MAX: u32 = 16;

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
    timer: ResponseTimer,
    /// The wait since it was last asked, or last sent a frame.
    retry: Backoff,
    /// The number of the last attempt.
    attempt: u32,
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
    /// Whether its vote for the replica sets may still wait for its disk, or be lost.
    pub(super) lacks_vote: bool,
}

impl AcceptorProgress {
    /// Creates the state of a node that is asked for the first time.
    pub(super) fn new(now: Millis) -> Self {
        Self {
            first_asked_at: now,
            timer: ResponseTimer::start(now),
            retry: Backoff::start(now, PREPARE_RETRY_MS),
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
    fn reset_timers(&mut self, now: Millis) {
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
    fn next_attempt(&mut self) -> u32 {
        self.attempt += 1;
        self.attempt
    }

    /// Starts over, because snapshots that were pulled for the node's response may be lost. Drops all received parts,
    /// starts another attempt, and returns its number.
    fn restart(&mut self) -> u32 {
        self.pulls.clear();
        self.promised = false;
        self.responses.clear();
        self.next_attempt()
    }

    /// Runs the timers of the acceptor `node`. Returns the number of the next attempt, if it must be asked again.
    /// `is_open` returns whether a pull is still in progress.
    pub(super) fn check_timeouts(
        &mut self,
        node: Incarnation,
        is_open: impl Fn(u64) -> bool,
        transit: &mut Transit,
        now: Millis,
    ) -> Option<u32> {
        // A pull has failed: one of its parts was lost, or couldn't be applied. Only the first retries are immediate.
        // Later ones wait for the timeout below.
        if self.promised && !self.pulls.iter().copied().all(is_open) {
            self.missing |= self.attempt >= ATTEMPTS_MAX;
            if !self.missing {
                return Some(self.restart());
            }
        }
        if self.is_done() || now.since(self.timer.started_at()) < PREPARE_RETRY_MS {
            return None;
        }

        // A node counts as responsive while its response or its snapshots are in transit.
        let lane = if self.promised { Lane::Bulk } else { Lane::Data };
        if self.promised || !self.missing {
            transit.pause_timer(&mut self.timer, node, lane, now);
        }
        let timeout_ms = if self.missing { RETRY_MISSING_MS } else { ACCEPTOR_TIMEOUT_MS };
        if self.timer.elapsed_ms(now) >= timeout_ms {
            self.missing = true;
            self.reset_timers(now);
            return Some(self.restart());
        }

        // Snapshots may take long, so only a missing response is retried.
        let is_lost =
            !self.promised && !self.missing && transit.must_send(node, lane, self.retry, now);
        is_lost.then(|| {
            self.retry.restart(now);
            self.next_attempt()
        })
    }

    /// Returns the number of the next attempt, if it has promised, but its vote is overdue.
    pub(super) fn check_vote(&mut self, now: Millis) -> Option<u32> {
        let is_overdue = self.lacks_vote
            && self.is_done()
            && now.since(self.timer.started_at()) >= RETRY_MISSING_MS;
        is_overdue.then(|| {
            self.reset_timers(now);
            self.next_attempt()
        })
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
