//! What a follower does with the changes that it has applied: it commits them, and may deliver them early.
use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use super::headroom::MemoryUsage;
use super::node_state::{Shared, SlotContext, SlotState};
use super::replica::commit_change;
use super::requests::delivery_frame;
use crate::data::slot_data::{ChangeSource, Committed, CommittedPublication, SlotData};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Position, Slot};
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{Change, ChangeLink, Lane, Outcome, PeerFrame, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_replication::{EARLY_DELIVERY_REPLICAS, FollowerState, Replica};
use orbweb_values::table::{StagedTable, ValueTable};

/// The maximum number of changes per slot that are tracked until their commit is known. Above it, the oldest are
/// dropped from the list. If this node then claims the slot, it treats them as uncommitted, and commits them again
/// before it serves them.
const PENDING_MAX: usize = 16_384;
/// The size of the changes that may always wait for a snapshot.
const BUFFERED_BYTES_MAX: usize = 32 << 20;
/// While a snapshot is pulled, they may use this fraction of the memory for data.
const BUFFER_DIVISOR: u64 = 4;

/// A follower's changes that need more than being applied.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingChanges {
    /// The changes that this node has yet to commit, by index: uncommitted ones, and detached publications.
    pending: VecDeque<(u64, Arc<Change>)>,
    /// The last change of values that this node has received. Its table is complete if it has applied this one.
    last_value_change: Option<Stamp>,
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

impl PendingChanges {
    /// Publications from the owner that may not be attached to this node's stream yet.
    pub(crate) fn pending_publications(&self) -> impl Iterator<Item = (&Channel, Position)> {
        self.pending.iter().filter_map(|(_, change)| match &**change {
            Change::Publish { channel, entry, .. } => Some((channel, entry.publication.position())),
            _ => None,
        })
    }

    /// Whether the data has applied all changes that this node has received.
    pub(super) fn are_applied(&self, data: Option<&SlotData>) -> bool {
        let has_values = self
            .last_value_change
            .is_none_or(|last| data.is_some_and(|data| data.values.has_applied(last)));
        let has_detached = data.filter(|data| data.has_detached()).is_some_and(|data| {
            self.pending_publications().any(|(channel, at)| data.is_detached(channel, at))
        });
        has_values && !has_detached
    }

    /// Drops the parts of a large change, because the next change doesn't follow them.
    pub(super) fn drop_parts(&mut self) {
        self.partial = None;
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

    /// Records that the change with this index is stored.
    pub(super) fn append(&mut self, index: u64, change: &Arc<Change>) {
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
            self.pending.push_back((index, change.clone()));
        }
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
        for (index, change) in (after + 1..).zip(changes) {
            data.apply(change, ChangeSource::Disk, now);
            self.append(index, change);
        }
        if let Some(table) = data.values.existing_mut() {
            table.trim_buffer(BUFFERED_BYTES_MAX);
        }
        self.commit(committed, |index, change| data.commit(index, change));
    }

    /// Passes the changes up to the index `committed` to `commit`. Publications that aren't attached to their stream yet
    /// stay pending.
    fn commit(&mut self, committed: u64, mut commit: impl FnMut(u64, &Change) -> Committed) {
        self.pending.retain(|(index, change)| {
            *index > committed || matches!(commit(*index, change), Committed::Detached)
        });
        let excess = self.pending.len().saturating_sub(PENDING_MAX);
        self.pending.drain(..excess);
    }
}

/// The follower's handle to a slot.
pub(crate) struct FollowedSlot<'a> {
    pub(super) id: Slot,
    /// The epoch of the owner.
    pub(super) epoch: Epoch,
    pub(super) follower: &'a FollowerState,
    pub(super) changes: &'a mut PendingChanges,
    pub(super) replica: &'a mut Replica<Shared>,
}

impl<'a> FollowedSlot<'a> {
    /// The handle to a slot that this node is known to follow.
    pub(super) fn of(state: &'a mut SlotState) -> Self {
        let slot = state.followed().expect("the event is one of a follower");
        Self {
            id: slot.id,
            epoch: slot.epoch,
            follower: slot.follower,
            changes: slot.app,
            replica: slot.replica,
        }
    }

    pub(crate) fn borrowed(slot: &'a mut orbweb_replication::FollowedSlot<'_, Shared>) -> Self {
        Self {
            id: slot.id,
            epoch: slot.epoch,
            follower: slot.follower,
            changes: slot.app,
            replica: slot.replica,
        }
    }

    pub(super) fn data(&self) -> Option<&SlotData> {
        self.replica.data().map(Deref::deref)
    }

    /// The size of the changes that may wait for a snapshot.
    pub(super) fn buffered_bytes_max(&self, usage: &MemoryUsage) -> usize {
        let while_pulling = usize::try_from(usage.max_bytes / BUFFER_DIVISOR).unwrap_or(usize::MAX);
        if self.follower.is_pulling() {
            while_pulling.max(BUFFERED_BYTES_MAX)
        } else {
            BUFFERED_BYTES_MAX
        }
    }

    /// Commits the pending changes up to the follower's commit index.
    pub(super) fn handle_commit(&mut self, cx: &mut SlotContext<'_>) {
        let committed = self.follower.committed();
        let mut commits_values = false;
        self.changes.commit(committed, |index, change| {
            commits_values |= matches!(change, Change::Values { .. });
            commit_change(self.replica, index, change, cx.node)
        });

        if commits_values {
            let last = Stamp { epoch: self.epoch, index: self.follower.last() };
            cx.node.app.journal.append_commit(self.id, last, committed, &mut cx.node.disk);
        }
    }

    /// Early delivery: delivers the new publications to this node's clients without waiting for the owner, and responds
    /// to the publishers among them. The frames are those that the owner would send. Returns false, and delivers nothing,
    /// if this node can't deliver all new changes.
    pub(crate) fn deliver_early(
        &mut self,
        awaits_position: impl Fn(Slot, &Channel) -> bool,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let (slot, me, committed) = (self.id, cx.node.me, self.follower.committed());
        let new = self.changes.pending.iter().filter(|(index, _)| *index > committed);

        // Only the owner knows what to send for changes of users and values.
        let is_deliverable = |(_, change): &(u64, Arc<Change>)| match &**change {
            Change::Publish { channel, .. } => !awaits_position(slot, channel),
            _ => false,
        };
        if !new.clone().all(is_deliverable) {
            return false;
        }

        let frames_before = cx.out.frames.len();
        for (index, change) in new {
            let (Change::Publish { channel, .. }, Committed::Publication(published)) =
                (&**change, commit_change(self.replica, *index, change, cx.node))
            else {
                cx.out.frames.truncate(frames_before);
                return false;
            };

            let CommittedPublication { previous, publication, operation } = published;
            let position = Some(publication.position());
            cx.out.send(me, Lane::Data, delivery_frame(slot, channel, previous, publication));
            if operation.requester == me {
                let outcome = Outcome::Published { position, replicas: EARLY_DELIVERY_REPLICAS };
                cx.out.send(
                    me,
                    Lane::Data,
                    PeerFrame::Result { slot, number: operation.number, outcome },
                );
            }
        }

        self.changes.pending.retain(|(index, _)| *index <= committed);
        true
    }

    /// Handles a snapshot from the owner that includes all changes up to an index.
    pub(super) fn complete_snapshot(&mut self, snapshot_index: u64, cx: &mut SlotContext<'_>) {
        self.changes.commit(self.follower.committed(), |index, change| {
            commit_change(self.replica, index, change, cx.node)
        });
        self.changes.pending.retain(|(index, _)| *index > snapshot_index);
        self.drop_redundant_detached(cx.now, cx.node);
    }
}
