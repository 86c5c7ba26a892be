//! The changes that a follower has applied and has yet to commit, and the parts of a large change that it collects.
use std::collections::VecDeque;
use std::sync::Arc;

use crate::data::slot_data::{ChangeSource, Committed, SlotData};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{Change, ChangeLink, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_values::table::{StagedTable, ValueTable};

/// The maximum number of changes per slot that are tracked until their commit is known. Above it, the oldest are
/// dropped from the list. If this node then claims the slot, it treats them as uncommitted, and commits them again
/// before it serves them.
const PENDING_MAX: usize = 16_384;
/// The size of the changes that may always wait for a snapshot.
pub(super) const BUFFERED_BYTES_MAX: usize = 32 << 20;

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

    /// The changes after an index.
    pub(super) fn after(&self, index: u64) -> impl Iterator<Item = &(u64, Arc<Change>)> + Clone {
        self.pending.iter().filter(move |(it, _)| *it > index)
    }

    /// Keeps only the changes whose index satisfies the predicate.
    pub(super) fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        self.pending.retain(|(index, _)| is_kept(*index));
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
    pub(super) fn commit(
        &mut self,
        committed: u64,
        mut commit: impl FnMut(u64, &Change) -> Committed,
    ) {
        self.pending.retain(|(index, change)| {
            *index > committed || matches!(commit(*index, change), Committed::Detached)
        });
        let excess = self.pending.len().saturating_sub(PENDING_MAX);
        self.pending.drain(..excess);
    }
}
