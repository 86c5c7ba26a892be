//! This node's replica of a slot. Only this module can modify it, and it does so in three ways:
//!
//! - It applies and commits the changes of the replication log: this file.
//! - It merges data from another node or from the disk: `replica/merge.rs` and `replica/catch_up.rs`.
//! - It drops expired data: `replica/expiry.rs`.
//!
//! Each modification updates the memory accounting. All other code only reads the data.
mod catch_up;
mod expiry;
mod merge;

use std::ops::Deref;
use std::sync::Arc;

use super::followed::FollowedSlot;
use super::memory::MemoryUsage;
use super::node_state::{NodeState, Shared, SlotContext, SlotState};
use super::owned::OwnedSlot;
use super::waiters::Waiters;
use crate::data::slot_data::{ChangeSource, Committed, DataCounts, DataSize, SlotData};
use orbweb_protocol::lazy_free::free_later;
use orbweb_protocol::peer::{Change, ChangeLink, ChannelInterest, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_replication::Replica;
use orbweb_values::table::StagedTable;

/// The data of a slot, and its share of the node's totals. It dereferences to the data, but only for reading.
#[derive(Debug, Default)]
pub(crate) struct AccountedData {
    data: SlotData,
    /// The size that the node's memory usage includes.
    size: DataSize,
    /// The counts that the node's memory usage includes.
    counts: DataCounts,
    /// Whether this node was the owner or a designated replica at the last expiry.
    was_replica: bool,
}

impl Deref for AccountedData {
    type Target = SlotData;

    fn deref(&self) -> &SlotData {
        &self.data
    }
}

/// The handle to a slot in any role.
pub(crate) struct AnySlot<'a>(pub(crate) &'a mut SlotState);

/// Modifies the data, if there is any.
fn update<T>(
    replica: &mut Replica<Shared>,
    usage: &mut MemoryUsage,
    update: impl FnOnce(&mut SlotData) -> T,
) -> Option<T> {
    replica.data_mut().map(|it| it.update(usage, update))
}

/// Makes the applied change with this index visible.
pub(super) fn commit_change(
    replica: &mut Replica<Shared>,
    index: u64,
    change: &Change,
    node: &mut NodeState,
) -> Committed {
    update(replica, &mut node.app.memory.usage, |data| data.commit(index, change))
        .unwrap_or(Committed::Nothing)
}

impl AccountedData {
    fn update<T>(&mut self, usage: &mut MemoryUsage, update: impl FnOnce(&mut SlotData) -> T) -> T {
        let result = update(&mut self.data);
        let size = self.data.size();
        usage.record_resize(std::mem::replace(&mut self.size, size), size);
        result
    }

    fn apply(&mut self, change: &Change, is_proposal: bool, now: Millis, node: &mut NodeState) {
        let source = match is_proposal {
            true => ChangeSource::Proposal(&node.app.webhook_filter),
            false => ChangeSource::Owner(&node.app.webhook_filter),
        };
        self.update(&mut node.app.memory.usage, |data| data.apply(change, source, now));
    }

    /// Applies a change that the log has in parts.
    fn apply_joined(
        &mut self,
        whole: &Arc<Change>,
        staged: Option<StagedTable>,
        is_proposal: bool,
        cx: &mut SlotContext<'_>,
    ) {
        if let Some(staged) = staged
            && let Change::Values { change, lowest_pending, link: Some(link) } = &**whole
        {
            self.data.values.apply_staged(staged, change, *lowest_pending, *link, cx.now);
        }
        self.apply(whole, is_proposal, cx.now, cx.node);
        free_later(whole.clone());
    }
}

impl OwnedSlot<'_> {
    /// Makes the slot's next change: applies it, logs it, and schedules its replication. Returns what waits for its
    /// commit, which is nothing yet.
    pub(crate) fn propose(&mut self, change: Change, cx: &mut SlotContext<'_>) -> &mut Waiters {
        self.replica.open(self.id, cx.node).apply(&change, true, cx.now, cx.node);
        self.schedule_events(cx.node);
        self.append_to_log(change, cx)
    }

    /// Like [`Self::propose`], for a change of values whose parts are in the log.
    pub(super) fn propose_joined(
        &mut self,
        change: ValuesSnapshot,
        staged: Option<StagedTable>,
        lowest_pending: u64,
        link: ChangeLink,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        debug_assert_eq!(link.index, self.next_stamp().index);
        let replies =
            ValuesSnapshot { replies: change.replies.clone(), ..ValuesSnapshot::new(change.epoch) };
        let whole =
            Arc::new(Change::Values { change: change.into(), lowest_pending, link: Some(link) });
        self.replica.open(self.id, cx.node).apply_joined(&whole, staged, true, cx);

        let (slot, stamp) = (self.id, Stamp { epoch: self.epoch, index: link.index });
        let committed = self.log_or_open(cx).committed();
        cx.node.app.journal.append_change(slot, stamp, committed, &whole, &mut cx.node.disk);

        let link = Some(ChangeLink { previous: link.index - 1, ..link });
        &mut self
            .protocol()
            .append(Change::Values { change: replies.into(), lowest_pending, link }, cx)
            .waiters
    }

    /// Returns the data, and creates it if there is none. Only slots with data are visited by expiry and replication.
    pub(crate) fn open_data(&mut self, node: &mut NodeState) -> &SlotData {
        &self.replica.open(self.id, node).data
    }

    /// Commits the publications that a requester has delivered, because an earlier owner has committed them.
    pub(super) fn commit_delivered(&mut self, channels: &[ChannelInterest], node: &mut NodeState) {
        update(self.replica, &mut node.app.memory.usage, |data| data.commit_delivered(channels));
    }

    /// Commits the values of earlier owners. All registered replicas must have them.
    pub(super) fn commit_inherited_values(&mut self, node: &mut NodeState) {
        let start = Stamp { index: 0, ..self.next_stamp() };
        update(self.replica, &mut node.app.memory.usage, |data| data.commit_values(start));
    }
}

impl FollowedSlot<'_> {
    /// Applies and journals the owner's next changes. `first` is the index of the first.
    pub(super) fn apply_replicated(
        &mut self,
        first: u64,
        changes: &[Arc<Change>],
        cx: &mut SlotContext<'_>,
    ) {
        let committed = self.follower.committed();
        for (index, change) in (first..).zip(changes) {
            self.changes.append(index, change);
            let stamp = Stamp { epoch: self.epoch, index };
            let replica = self.replica.open(self.id, cx.node);

            if let Change::ValuesPart { change, link, number } = &**change {
                self.changes.add_part(change, *link, *number, &replica.data.values, cx.now);
            } else if let Some((whole, staged)) = self.changes.join_parts(change) {
                replica.apply_joined(&whole, staged, false, cx);
                cx.node.app.journal.append_change(
                    self.id,
                    stamp,
                    committed,
                    &whole,
                    &mut cx.node.disk,
                );
            } else {
                replica.apply(change, false, cx.now, cx.node);
                cx.node.app.journal.append_change(
                    self.id,
                    stamp,
                    committed,
                    change,
                    &mut cx.node.disk,
                );
            }
        }

        if self.data().is_some_and(|data| data.values.has_buffered_changes()) {
            // Like any follower, it writes as many entries as it receives. So the steps in between shrink the buffer at
            // any rate of writes.
            let entry_count = |change: &Arc<Change>| match &**change {
                Change::Values { change, .. } | Change::ValuesPart { change, .. } => {
                    change.entry_count()
                }
                _ => 0,
            };
            self.apply_buffered(Some(changes.iter().map(entry_count).sum()), cx);

            let bytes_max = self.buffered_bytes_max(&cx.node.app.memory.usage);
            update(self.replica, &mut cx.node.app.memory.usage, |data| {
                data.values.trim_buffer(bytes_max)
            });
        }
    }

    /// Commits all data, because the owner has the same data and has committed it.
    pub(super) fn commit_all(&mut self, node: &mut NodeState) {
        update(self.replica, &mut node.app.memory.usage, |data| data.commit_all(self.epoch));
        node.app.journal.commit_all(self.id, &mut node.disk);
    }
}

impl AnySlot<'_> {
    fn data(&self) -> Option<&SlotData> {
        self.0.data().map(Deref::deref)
    }

    fn owned(&mut self) -> Option<OwnedSlot<'_>> {
        self.0.owned().map(OwnedSlot::from)
    }

    /// Updates this slot's share of the node's counts.
    pub(crate) fn measure_data(&mut self, usage: &mut MemoryUsage) {
        if let Some(AccountedData { data, counts, .. }) = self.0.replica.data_mut() {
            let before = std::mem::replace(counts, data.counts());
            usage.record_counts(&before, counts);
        }
    }
}
