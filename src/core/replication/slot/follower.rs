//! A follower's state for a slot: its progress in the owner's log, and whether it is a full replica.
//!
//! Until its snapshot arrives, a follower also acknowledges changes that it can only buffer. So each acknowledgement
//! says whether the replica is complete. If it isn't, the follower *revokes* its last snapshot and acknowledges no new
//! one. Otherwise the owner would count a replica that lacks committed changes.
use super::replica::Replica;
use super::{Role, SlotState};
use crate::disk::StoredIndex;
use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::replicated::Replicated;
use orbweb_primitives::frames::{FollowAck, TailAck};
use orbweb_primitives::ids::{Epoch, Slot};

/// A follower's progress in the owner's log.
#[derive(Clone, Debug, Default)]
pub struct FollowerState {
    /// This node has the changes after the index `from`, up to and including `last`.
    from: u64,
    last: u64,
    committed: u64,
    /// Up to where it may acknowledge them.
    pub(crate) stored: StoredIndex,
    /// The changes after this index, up to `last`, were delivered here before the owner got the acknowledgement.
    delivered_after: u64,
    /// Whether this node has dropped data since it last started to pull a snapshot.
    has_dropped: bool,
    /// The number of the last snapshot that it has acknowledged; 0 = none.
    snapshot_id: u64,
    is_pulling: bool,
}

/// The follower's handle to a slot.
pub struct FollowedSlot<'a, A: Replicated> {
    /// The slot's number.
    pub id: Slot,
    /// The epoch of its owner.
    pub epoch: Epoch,
    /// The protocol's state.
    pub follower: &'a FollowerState,
    /// The application's state.
    pub app: &'a mut A::Follower,
    /// The data.
    pub replica: &'a mut Replica<A>,
}

impl FollowerState {
    /// Starts with the changes after the index `from`.
    pub(super) fn new(from: u64) -> Self {
        Self { from, last: from, delivered_after: from, ..Self::default() }
    }

    pub(crate) fn from(&self) -> u64 {
        self.from
    }

    /// The index of the last change that this node has.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Changes up to this index are committed. This node may not have all of them yet.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// The index of the last change that this node may acknowledge.
    pub(crate) fn last_stored(&self) -> u64 {
        self.stored.get(self.last).unwrap_or(self.from)
    }

    /// Whether this node has started to pull a snapshot, and hasn't acknowledged one since.
    pub fn is_pulling(&self) -> bool {
        self.is_pulling
    }

    pub(crate) fn has_dropped(&self) -> bool {
        self.has_dropped
    }

    /// Skips to the changes after a later index. A snapshot must bring those in between.
    pub(crate) fn restart(&mut self, from: u64) {
        assert!(from > self.from, "{self:?} goes back to {from}");
        self.from = from;
        self.last = from;
        self.delivered_after = from;
        self.committed = 0;
        self.stored = StoredIndex::default();
    }

    /// Records that the next changes are stored. Returns the index of the first.
    pub(crate) fn append(&mut self, count: usize) -> u64 {
        let first = self.last + 1;
        self.last += count as u64;
        first
    }

    pub(crate) fn record_committed(&mut self, index: u64) {
        self.committed = self.committed.max(index);
    }

    /// Records whether all changes that weren't committed yet were delivered early, which commits them here.
    pub(crate) fn record_delivery(&mut self, is_delivered: bool) {
        if is_delivered {
            assert!(self.committed < self.last, "{self:?} had nothing to deliver");
            self.delivered_after = self.delivered_after.min(self.committed);
            self.committed = self.last;
        } else {
            self.delivered_after = self.last;
        }
    }

    /// Records that this node has the same data as the owner, whatever it has dropped before.
    pub(crate) fn record_equal(&mut self) {
        self.has_dropped = false;
    }

    /// Records that this node starts to pull a snapshot, which brings back what it has dropped.
    pub(crate) fn start_pull(&mut self) {
        self.has_dropped = false;
        self.is_pulling = true;
    }

    pub(super) fn assert_invariants(&self) {
        assert!(self.from <= self.last, "{self:?} ends before it starts");
        assert!(self.delivered_after <= self.last, "{self:?} has delivered what it lacks");
    }
}

impl<A: Replicated> SlotState<A> {
    /// Records that this node has dropped data. If it follows the slot, it revokes its snapshot.
    pub fn report_dropped_data(&mut self, node: &mut Node<A>) {
        if let Role::Follower(role) = &mut self.role {
            role.0.has_dropped = true;
            node.pending.dropped.insert(self.id);
            self.revoke_snapshot(node);
        }
    }

    /// Notifies the owner that this follower has dropped data.
    pub(crate) fn revoke_snapshot(&self, node: &mut Node<A>) {
        let follower = self.follower().expect("only a follower has a snapshot");
        node.replies.ack(self.promised.owner, self.empty_ack(follower.from));
    }

    /// The acknowledgement of all changes that this follower counts as stored.
    pub(crate) fn ack(&self) -> TailAck {
        let follower = self.follower().expect("only a follower acknowledges changes");
        let index = follower.last_stored();
        let delivered_after = follower.delivered_after.min(index);
        TailAck { index, delivered_after, ..self.empty_ack(follower.from) }
    }

    /// An acknowledgement of no change after `from`. It revokes the last snapshot if the replica isn't complete.
    fn empty_ack(&self, from: u64) -> TailAck {
        let follower = self.follower().expect("only a follower acknowledges changes");
        TailAck {
            slot: self.id,
            term: self.promised.term,
            from,
            index: from,
            has_gap: false,
            delivered_after: from,
            revoked_snapshot: (!self.is_complete()).then_some(follower.snapshot_id),
        }
    }

    /// Returns the acknowledgement of a snapshot, unless the replica is incomplete despite it. The owner then asks
    /// again.
    pub(crate) fn acknowledge_snapshot(&mut self, number: u64) -> Option<FollowAck> {
        if !self.is_complete() {
            return None;
        }

        let follower = self.follow(0);
        follower.snapshot_id = follower.snapshot_id.max(number);
        follower.is_pulling = false;
        Some(FollowAck { slot: self.id, term: self.promised.term, number })
    }

    /// Whether a follower has applied all changes that it has received, and has dropped nothing.
    fn is_complete(&self) -> bool {
        let Role::Follower(role) = &self.role else { unreachable!("{:?} isn't followed", self.id) };
        let (follower, app) = &**role;
        !follower.has_dropped && A::is_complete(self.data(), app)
            || is_disabled(Rule::RevokeSnapshot)
    }
}
