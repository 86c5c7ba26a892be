//! Votes that wait for this node's disk. A *vote* is a promise to a claimant, or the registration of a replica set.
//! If it is set to, a node sends a vote only once its disk has it, even if changes don't wait for the disk. So it counts
//! towards a majority at once after a restart. Otherwise votes are written with the next batch.
use std::convert::Infallible;

use crate::message::Message;
use crate::mutant::{Rule, is_disabled};
use crate::replicated::Replicated;
use orbweb_primitives::frames::{ClaimResponse, Lane, SlotEpoch};
use orbweb_primitives::ids::Incarnation;

/// The maximum number of votes that wait. Above it, the oldest are dropped: they are asked for again.
const HELD_MAX: usize = 4_096;

/// A vote that waits for the disk.
#[derive(Debug)]
struct HeldVote {
    /// The batch that has the vote; `None` until that is taken.
    batch: Option<u64>,
    to: Incarnation,
    vote: Vote,
}

/// A confirmation that a restart must not forget.
#[derive(Debug)]
pub(crate) enum Vote {
    /// The part of a promise that counts towards a majority. It has no reports.
    Promise(Box<ClaimResponse<Infallible>>),
    /// The registration of the batches up to this `number`.
    Registered { number: u64, rejected: Vec<SlotEpoch> },
}

/// The state of this node's votes on its disk.
#[derive(Debug, Default)]
pub(crate) struct VoteJournal {
    must_sync: bool,
    /// Whether the disk lacks a vote that no batch has.
    has_changed: bool,
    held: Vec<HeldVote>,
    /// Whether a write was requested since the last batch was taken.
    flush_requested: bool,
}

impl VoteJournal {
    /// Makes votes wait for the disk.
    pub(crate) fn require_sync(&mut self) {
        self.must_sync = !is_disabled(Rule::StoreVotes);
    }

    /// Whether votes wait for the disk.
    pub(crate) fn must_sync(&self) -> bool {
        self.must_sync
    }

    /// Records that a promise or a replica set has changed.
    pub(crate) fn record_change(&mut self) {
        self.has_changed = true;
    }

    /// Sends a vote: at once, or when the disk has this node's current votes.
    pub(crate) fn send<A: Replicated>(&mut self, to: Incarnation, vote: Vote, out: &mut A::Output) {
        self.record_change();
        if !self.must_sync {
            return vote.send::<A>(to, out);
        }

        if self.held.len() == HELD_MAX {
            self.held.remove(0);
        }
        self.held.push(HeldVote { batch: None, to, vote });
    }

    /// Whether the disk must be written at once. Returns true once per batch.
    #[inline]
    pub(crate) fn needs_disk_write(&mut self) -> bool {
        self.held.last().is_some_and(|vote| vote.batch.is_none())
            && !std::mem::replace(&mut self.flush_requested, true)
    }

    /// Call this when a batch is taken. Returns whether it must include the votes.
    pub(crate) fn start_batch(&mut self, number: u64) -> bool {
        self.flush_requested = false;
        for vote in &mut self.held {
            vote.batch.get_or_insert(number);
        }
        std::mem::take(&mut self.has_changed)
    }

    /// Whether this node must learn when a batch is synced.
    pub(crate) fn has_waiters(&self) -> bool {
        !self.held.is_empty()
    }

    /// Sends the votes of the batches up to this one.
    pub(crate) fn record_synced<A: Replicated>(&mut self, number: u64, out: &mut A::Output) {
        for held in self.held.extract_if(.., |held| held.batch.is_some_and(|it| it <= number)) {
            held.vote.send::<A>(held.to, out);
        }
    }

    /// Records that a write has failed.
    pub(crate) fn record_failure(&mut self) {
        self.has_changed = true;
        for vote in &mut self.held {
            vote.batch = None;
        }
    }
}

impl Vote {
    fn send<A: Replicated>(self, to: Incarnation, out: &mut A::Output) {
        match self {
            // This part of a promise must not overtake the others.
            Self::Promise(part) => {
                A::send(
                    out,
                    &[to],
                    Lane::Data,
                    Message::Promise(part.map_reports(|none| match none {})),
                );
            }
            Self::Registered { number, rejected } => {
                A::send(out, &[to], Lane::Control, Message::Registered { number, rejected });
            }
        }
    }
}
