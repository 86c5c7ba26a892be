//! The follower role: a node replicates a slot that another node owns. It applies the owner's changes as they arrive,
//! and acknowledges them. The data from before these changes arrives as a snapshot (`procedures/snapshot_transfer.rs`). A promise to
//! another node ends the role: the follower then accepts nothing more from the old owner.
//!
//! Until the snapshot arrives, a follower also acknowledges changes that it can only buffer. So each acknowledgement
//! says whether the replica is complete. If it isn't, the follower revokes its last snapshot and acknowledges no new one.
//! The owner then doesn't count it as a full replica.
use std::collections::VecDeque;
use std::sync::Arc;

use super::node_state::{NodeState, SlotContext};
use super::replica::Replica;
use super::requests::delivery_frame;
use super::state::SlotState;
use crate::data::slot_data::{ChangeSource, Committed, CommittedPublication, SlotData};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Position, Slot};
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{
    Change, ChangeLink, FollowAck, Lane, Outcome, PeerFrame, SlotTail, TailAck, ValuesSnapshot,
};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_values::table::{StagedTable, ValueTable};

/// The maximum number of changes per slot that are tracked until their commit is known. Above it, the oldest are
/// dropped from the list. If this node then claims the slot, it treats them as uncommitted, and commits them again
/// before it serves them.
const PENDING_MAX: usize = 16_384;
/// The maximum size of the changes that wait for a snapshot, unless that of a large slot is being transferred.
const BUFFERED_BYTES_MAX: usize = 32 << 20;
/// With this replication factor, one follower is enough to commit a change: the owner is the other replica.
pub(crate) const EARLY_DELIVERY_REPLICAS: u8 = 2;

/// A follower's progress in the owner's replication log.
#[derive(Clone, Debug, Default)]
pub(crate) struct FollowerState {
    /// This node has the changes after the index `from`, up to and including `index`.
    from: u64,
    index: u64,
    committed: u64,
    /// The publications after this index, up to `index`, were delivered to this node's clients before the owner got the
    /// acknowledgement.
    delivered_after: u64,
    /// The changes that this node has yet to commit, by index: uncommitted ones, and detached publications.
    pending: VecDeque<(u64, Arc<Change>)>,
    /// The last change of values that this node has received. Its table is complete if it has applied this one.
    last_value_change: Option<Stamp>,
    /// Whether this node has dropped data since it last started to pull a snapshot.
    has_dropped: bool,
    /// The number of the last snapshot that it has acknowledged; 0 = none.
    snapshot_id: u64,
    /// During the transfer of a large slot, the size of the changes that may wait for it.
    transfer_bytes_max: usize,
    /// The parts of a large change so far.
    partial: Option<Box<PartialChange>>,
}

/// The first parts of a large change of values.
#[derive(Clone, Debug)]
struct PartialChange {
    link: ChangeLink,
    parts: u32,
    change: ValuesSnapshot,
    staged: Option<StagedTable>,
}

impl FollowerState {
    /// Starts with the changes after index `from`.
    pub(crate) fn new(from: u64) -> Self {
        Self { from, index: from, delivered_after: from, ..Self::default() }
    }

    /// This node has the changes after the first index, up to and including the second.
    pub(crate) fn range(&self) -> (u64, u64) {
        (self.from, self.index)
    }

    /// Changes up to this index are committed.
    pub(crate) fn committed(&self) -> u64 {
        self.committed
    }

    /// Publications from the owner that may not be attached to this node's stream yet.
    pub(crate) fn pending_publications(&self) -> impl Iterator<Item = (&Channel, Position)> {
        self.pending.iter().filter_map(|(_, change)| match &**change {
            Change::Publish { channel, entry, .. } => Some((channel, entry.publication.position())),
            _ => None,
        })
    }

    /// Whether the data has applied all changes that this node has received, and nothing was dropped.
    fn is_complete(&self, data: Option<&SlotData>) -> bool {
        let has_values = self
            .last_value_change
            .is_none_or(|last| data.is_some_and(|data| data.values.has_applied(last)));
        let has_detached = data.filter(|data| data.has_detached()).is_some_and(|data| {
            self.pending_publications().any(|(channel, at)| data.is_detached(channel, at))
        });
        has_values && !has_detached && !self.has_dropped || is_disabled(Rule::RevokeSnapshot)
    }

    /// Records that this node starts to pull a snapshot, or has the same data as the owner.
    pub(crate) fn start_snapshot(&mut self) {
        self.has_dropped = false;
    }

    /// Lets this many bytes of changes wait for the snapshot that is being transferred.
    pub(crate) fn set_transfer_bytes_max(&mut self, bytes: usize) {
        self.transfer_bytes_max = bytes;
    }

    pub(super) fn buffered_bytes_max(&self) -> usize {
        self.transfer_bytes_max.max(BUFFERED_BYTES_MAX)
    }

    /// Adds the next part of a large change to the earlier ones.
    pub(super) fn add_part(
        &mut self,
        part: &ValuesSnapshot,
        link: ChangeLink,
        number: u32,
        table: &ValueTable,
        now: Millis,
    ) {
        if number == 0 {
            let staged =
                Some(StagedTable::new(table, Stamp { epoch: part.epoch, index: link.index }, now));
            let change = ValuesSnapshot::new(part.epoch);
            self.partial = Some(Box::new(PartialChange { link, parts: 0, change, staged }));
        }
        self.partial.take_if(|partial| (partial.link, partial.parts) != (link, number));

        if let Some(partial) = &mut self.partial {
            partial.staged = partial.staged.take().and_then(|staged| staged.with_part(part, table));
            partial.change.append(part);
            partial.parts += 1;
        }
    }

    /// Returns the whole change, if the next one of the log completes its parts.
    pub(super) fn join_parts(
        &mut self,
        next: &Change,
    ) -> Option<(Arc<Change>, Option<StagedTable>)> {
        let Change::Values { change, lowest_pending, link: Some(last) } = next else { return None };
        let PartialChange { link, change: parts, staged, .. } = *self.partial.take()?;
        // If the owner has abandoned the parts, an ordinary change may get their index.
        if last.index != link.index || last.previous == link.previous {
            return None;
        }

        let change = ValuesSnapshot { replies: change.replies.clone(), ..parts }.into();
        Some((
            Change::Values { change, lowest_pending: *lowest_pending, link: Some(link) }.into(),
            staged,
        ))
    }

    /// Releases unused capacity, and the payloads of pending changes, which a commit doesn't need. They stay pending for
    /// ever if the owner has removed this follower, and the memory accounting has only the data.
    pub(crate) fn shrink(&mut self) {
        if self.pending.is_empty() {
            self.pending = VecDeque::new();
            return;
        }
        let empty = Arc::<Message>::default();
        for (_, change) in &mut self.pending {
            match Arc::make_mut(change) {
                Change::Publish { entry, .. } => entry.publication.message = empty.clone(),
                Change::Values { change, .. } => *change = ValuesSnapshot::new(change.epoch).into(),
                _ => {}
            }
        }
    }

    /// Records that the next change is stored, and returns its index.
    pub(super) fn append(&mut self, change: &Arc<Change>) -> u64 {
        self.index += 1;
        match &**change {
            Change::TakeOverValues { epoch, .. } => {
                self.last_value_change = Some(Stamp { epoch: *epoch, index: 0 })
            }
            Change::Values { change, link, .. } => {
                self.last_value_change =
                    link.map(|it| Stamp { epoch: change.epoch, index: it.index });
            }
            _ => {}
        }
        if matches!(**change, Change::Publish { .. } | Change::User { .. } | Change::Values { .. })
        {
            if self.pending.capacity() == 0 {
                self.pending.reserve_exact(1);
            }
            self.pending.push_back((self.index, change.clone()));
        }
        self.index
    }

    /// Replays changes from the disk, starting after the index `after`.
    pub(crate) fn replay(
        &mut self,
        data: &mut SlotData,
        after: u64,
        changes: &[Arc<Change>],
        committed: u64,
        now: Millis,
    ) {
        self.index = after;
        for change in changes {
            data.apply(change, ChangeSource::Disk, now);
            self.append(change);
        }
        if let Some(table) = data.values.existing_mut() {
            table.trim_buffer(BUFFERED_BYTES_MAX);
        }
        self.commit(committed, |index, change| data.commit(index, change));
    }

    /// Records that the changes up to `index` are committed, and passes them to `commit`. Publications that aren't
    /// attached to their stream yet stay pending.
    fn commit(&mut self, index: u64, mut commit: impl FnMut(u64, &Change) -> Committed) {
        self.committed = self.committed.max(index);
        self.pending.retain(|(index, change)| {
            *index > self.committed || matches!(commit(*index, change), Committed::Detached)
        });
        let excess = self.pending.len().saturating_sub(PENDING_MAX);
        self.pending.drain(..excess);
    }

    /// Early delivery: delivers new publications to this node's clients without waiting for the owner, if they are
    /// committed as soon as this node stores them (`commit_on_receipt`). It also responds to publishers among its
    /// clients. The frames are those that the owner would send, and the owner then omits them. If this node can't
    /// deliver all of the publications, it delivers none, and the owner delivers them.
    fn deliver_early(
        &mut self,
        slot: Slot,
        replica: &mut Replica,
        commit_on_receipt: bool,
        awaits_position: &impl Fn(Slot, &Channel) -> bool,
        cx: &mut SlotContext<'_>,
    ) {
        let (me, out) = (cx.node.me, &mut *cx.out);
        let (committed, index) = (self.committed, self.index);
        let mut new = self.pending.iter().filter(|(index, _)| *index > committed);
        // Only the owner knows what to send for changes of users and values.
        let is_deliverable = |(_, change): &(u64, Arc<Change>)| match &**change {
            Change::Publish { channel, .. } => !awaits_position(slot, channel),
            _ => false,
        };
        let before = out.frames.len();
        let mut deliver = |(index, change): &(u64, Arc<Change>)| {
            let (Change::Publish { channel, .. }, Committed::Publication(committed)) =
                (&**change, replica.commit(*index, change, cx.node))
            else {
                return false;
            };
            let CommittedPublication { previous, publication, operation } = committed;
            let position = Some(publication.position());
            out.send(me, Lane::Data, delivery_frame(slot, channel, previous, publication));
            if operation.requester == me {
                let outcome = Outcome::Published { position, replicas: EARLY_DELIVERY_REPLICAS };
                let number = operation.number;
                out.send(me, Lane::Data, PeerFrame::Result { slot, number, outcome });
            }
            true
        };
        let can_deliver = commit_on_receipt && index > committed;
        if !(can_deliver && new.clone().all(is_deliverable) && new.all(&mut deliver)) {
            out.frames.truncate(before);
            self.delivered_after = index;
            return;
        }
        self.delivered_after = self.delivered_after.min(committed);
        self.committed = index;
        self.pending.retain(|(index, _)| *index <= committed);
    }
}

impl SlotState {
    /// Applies a *tail*: the newest changes from the owner to which the slot is promised. `awaits_position` returns
    /// whether this node waits for the owner's response about a channel's position. If it does for a channel with a new
    /// publication, the owner delivers all of the slot's new publications instead.
    pub(crate) fn apply_tail(
        &mut self,
        tail: SlotTail,
        awaits_position: &impl Fn(Slot, &Channel) -> bool,
        cx: &mut SlotContext<'_>,
    ) {
        let SlotTail { slot, from, after, changes, committed, commit_on_receipt, .. } = tail;
        let owner = self.promised().owner;
        if !changes.is_empty() {
            self.record_source(owner, self.has_data(), cx.now, cx.node);
        }
        let (follower, _) = self.follow(from);
        if from < follower.from {
            // This tail is from before the owner restarted replication to this node: `from` never decreases.
            return;
        }
        if from > follower.from {
            (follower.from, follower.index, follower.partial) = (from, from, None);
            (follower.committed, follower.delivered_after) = (0, from);
        }
        let behind = after > follower.index;
        if !behind {
            let duplicates = (follower.index - after) as usize;
            self.apply_replicated(from, changes.get(duplicates..).unwrap_or_default(), cx);
        }
        let waits_for_disk = cx.node.journal.unsynced.is_enabled();
        let commit_on_receipt =
            commit_on_receipt && !waits_for_disk && !cx.node.recently_stalled(cx.now);
        let epoch = self.promised();
        let (follower, replica) = self.follow(from);
        let mut commits_values = false;
        follower.commit(committed, |index, change| {
            commits_values |= matches!(change, Change::Values { .. });
            replica.commit(index, change, cx.node)
        });
        if commits_values {
            let last = Stamp { epoch, index: follower.index };
            cx.node.journal.append_commit(slot, last, follower.committed);
        }
        if replica.data().is_some() {
            follower.deliver_early(slot, replica, commit_on_receipt, awaits_position, cx);
        }
        let FollowerState { index, delivered_after, .. } = *follower;
        debug_assert!(from <= index && delivered_after <= index, "{slot:?}: {follower:?}");
        if waits_for_disk && !changes.is_empty() {
            cx.node.journal.unsynced.add(slot);
        }
        // A tail that only carries the commit index is acknowledged only if changes are missing.
        if behind || !changes.is_empty() && !waits_for_disk {
            // With a disk, the changes are acknowledged once they are on it.
            let index = if waits_for_disk { from } else { index };
            let ack = TailAck { index, has_gap: behind, delivered_after, ..self.empty_ack(from) };
            cx.node.replies.ack(owner, ack);
        }
    }

    /// An acknowledgement of no change after `from`. It revokes the last snapshot if the replica isn't complete.
    pub(super) fn empty_ack(&self, from: u64) -> TailAck {
        let incomplete = self.follower().filter(|it| !it.is_complete(self.data()));
        let (slot, term) = (self.id, self.promised().term);
        let revoked_snapshot = incomplete.map(|follower| follower.snapshot_id);
        TailAck {
            slot,
            term,
            from,
            index: from,
            has_gap: false,
            delivered_after: from,
            revoked_snapshot,
        }
    }

    /// Records that this node has dropped data, and notifies the owner that it follows.
    pub(super) fn report_dropped_data(&mut self, node: &mut NodeState) {
        let Some((follower, _)) = self.follower_mut() else { return };
        follower.has_dropped = true;
        let from = follower.from;
        let ack = self.empty_ack(from);
        node.replies.ack(self.promised().owner, ack);
    }

    /// Returns the acknowledgement of a snapshot, unless the replica is incomplete despite it. The owner then asks
    /// again.
    pub(crate) fn acknowledge_snapshot(&mut self, number: u64) -> Option<FollowAck> {
        let (slot, term) = (self.id, self.promised().term);
        let (follower, replica) = self.follow(0);
        follower.is_complete(replica.data()).then(|| {
            (follower.snapshot_id, follower.transfer_bytes_max) =
                (follower.snapshot_id.max(number), 0);
            FollowAck { slot, term, number }
        })
    }

    /// Records that a snapshot that the owner asked this node to pull is complete. It includes all changes up to
    /// `snapshot_index`. `owner_has_data`: the owner had all of this node's data when it asked.
    pub(crate) fn complete_snapshot(
        &mut self,
        snapshot_index: u64,
        owner_has_data: bool,
        cx: &mut SlotContext<'_>,
    ) {
        if let Some((follower, replica)) = self.follower_mut() {
            follower.commit(0, |index, change| replica.commit(index, change, cx.node));
            follower.pending.retain(|(index, _)| *index > snapshot_index);
        }
        self.drop_redundant_detached(cx.now, cx.node);
        if owner_has_data && self.handoff().owner_has_data() {
            self.drop_reappended(cx.node);
        }
    }
}
