//! Votes that wait for this node's disk. A *vote* is a promise to a claimant, or the registration of a replica set.
//! With `partition = "majority"`, a node sends a vote only once its disk has it, whatever `data_sync` is. So it counts
//! towards a majority at once after a restart. Otherwise votes are written with the next batch.
use super::output::Output;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::membership::Predecessor;
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_protocol::time::Millis;

/// The maximum number of votes that wait. Above it, the oldest are dropped: they are asked for again.
const HELD_MAX: usize = 4_096;

/// A frame that waits for the disk.
#[derive(Debug)]
struct HeldVote {
    /// The batch that has the vote; `None` until that is taken.
    batch: Option<u64>,
    to: Incarnation,
    frame: PeerFrame,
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
    /// The earlier runs whose data this node has restored.
    pub(crate) predecessors: Vec<Predecessor>,
    /// When it did so. Those runs may have granted read leases until then.
    pub(crate) restored_at: Option<Millis>,
    /// Whether this node has stopped handling events.
    pub(crate) is_closed: bool,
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

    /// Sends a `Promise` or a `Registered`: at once, or when the disk has this node's current votes.
    pub(crate) fn send(&mut self, to: Incarnation, frame: PeerFrame, out: &mut Output) {
        self.record_change();
        let vote = HeldVote { batch: None, to, frame };
        if !self.must_sync {
            return vote.send(out);
        }
        if self.held.len() == HELD_MAX {
            self.held.remove(0);
        }
        self.held.push(vote);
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
    pub(crate) fn record_synced(&mut self, number: u64, out: &mut Output) {
        let synced = self.held.extract_if(.., |vote| vote.batch.is_some_and(|it| it <= number));
        synced.for_each(|vote| vote.send(out));
    }

    /// Records that a write has failed.
    pub(crate) fn record_failure(&mut self) {
        self.has_changed = true;
        for vote in &mut self.held {
            vote.batch = None;
        }
    }
}

impl HeldVote {
    fn send(self, out: &mut Output) {
        // The extra part of a promise must not overtake the others.
        let lane = if let PeerFrame::Promise(_) = self.frame { Lane::Data } else { Lane::Control };
        out.send(self.to, lane, self.frame);
    }
}
