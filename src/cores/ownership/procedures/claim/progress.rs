//! A claimant's notes on one node that it has asked: how often it asked, which parts of the answer have come,
//! and which copies are still being pulled from the node. This is only bookkeeping, and sends nothing.
use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::time::Millis;

/// Incomplete answers of one node that are kept. Above it, the oldest is given up.
const PARTIAL_RESPONSES_MAX: usize = 8;

/// The parts of an answer that have come, and how many it has.
#[derive(Clone, Debug, Default)]
struct PartialResponse {
    received: BTreeSet<u32>,
    total: Option<u32>,
}

/// A node that was asked, and how far its answer has come.
#[derive(Clone, Debug)]
pub(super) struct AcceptorProgress {
    /// When it was first asked.
    pub(super) first_asked_at: Millis,
    pub(super) last_heard_at: Millis,
    /// How often it was found to be silent since it was last heard.
    pub(super) timeouts: u64,
    /// The number of the last question.
    pub(super) attempt: u32,
    /// Incomplete answers, by the number of their question. Over a slow link, an answer may come after the
    /// next question was sent.
    responses: BTreeMap<u32, PartialResponse>,
    pub(super) promised: bool,
    pub(super) pulls: BTreeSet<u64>,
    pub(super) missing: bool,
    /// Whether its last answer says that it needn't hear when the slots are won.
    pub(super) skips_announcement: bool,
}

impl AcceptorProgress {
    /// A node that is asked for the first time.
    pub(super) fn new(now: Millis) -> Self {
        Self {
            first_asked_at: now,
            last_heard_at: now,
            timeouts: 0,
            attempt: 0,
            responses: BTreeMap::new(),
            promised: false,
            pulls: BTreeSet::new(),
            missing: false,
            skips_announcement: false,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.promised && self.pulls.is_empty()
    }

    /// Counts one more question and returns its number. The last question or its answer may be lost.
    pub(super) fn next_attempt(&mut self) -> u32 {
        self.attempt += 1;
        self.attempt
    }

    /// Begins anew with the node, because copies that were pulled for its answer may be lost. Forgets all
    /// parts that have come, counts one more question, and returns its number.
    pub(super) fn restart(&mut self) -> u32 {
        self.pulls.clear();
        self.promised = false;
        self.responses.clear();
        self.next_attempt()
    }

    /// Notes a part of an answer. The node has promised once all parts of one answer are here, whichever of
    /// the questions it answers.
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
        assert!(!acceptor.promised, "nothing was asked for a second time");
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
        assert!(!acceptor.promised, "what the first part lacked was pulled, and lost");
        acceptor.record_part(0, 0, false);
        assert!(acceptor.promised, "it came twice");
    }
}
