//! The journal: a buffer of what must be written to this node's disk, so that the disk matches the data in memory. The
//! node takes batches from it periodically, and writes and syncs them outside the state machines. `orbweb_replication::Disk`
//! has the acknowledgements that wait for the sync, if any do.
//!
//! The disk is updated like a follower: with the owner's changes one by one, and with snapshots as they arrive. After
//! any other change of the data, or if a slow disk lets the buffer overflow, the whole slot is rewritten.
//!
//! A large slot is rewritten over many batches, from a snapshot of one moment. Its changes are written between the parts.
//! So while the rewrite only compacts the files, nothing waits for it.
use std::collections::BTreeSet;
use std::ops::{Deref, RangeInclusive};
use std::sync::Arc;

use crate::data::slot_data::{SlotData, SnapshotParts, change_bytes, snapshot_bytes};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::disk::Record;
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::membership::Votes;
use orbweb_protocol::peer::{Change, SlotSnapshot};
use orbweb_protocol::slot_set::SlotSet;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_replication::{Application, Disk, DiskBatch, Replication, SlotState};

/// The maximum bytes of changes that wait for the disk. Above it, they are dropped, and their slots are rewritten. Most
/// of these bytes are shared with the slot data.
pub const BUFFER_BYTES_MAX: usize = 32 << 20;
/// The maximum number of changes and snapshots that wait for the disk.
pub const BUFFER_ENTRIES_MAX: usize = 1 << 17;
/// The bytes of rewritten slots in one batch. The state machines are blocked while the batch is built.
const REWRITE_BYTES_PER_BATCH: usize = 4 << 20;
/// A larger snapshot isn't buffered. Its slot is rewritten instead, which happens in parts.
const SNAPSHOT_BYTES_MAX: usize = 4 << 20;
/// The bytes counted for each slot in addition to its data.
const SLOT_OVERHEAD_BYTES: usize = 4 << 10;
/// The maximum bytes of changes in one record, so that corruption loses little.
const RECORD_BYTES: usize = 256 << 10;

/// The application whose slots are written. It contains the journal, so the journal doesn't name it.
pub(crate) trait HasSlotData: Application<Data: Deref<Target = SlotData>> {}

impl<A: Application<Data: Deref<Target = SlotData>>> HasSlotData for A {}

/// A change or a snapshot that isn't on the disk yet.
#[derive(Clone, Debug)]
enum Entry {
    /// Without a change, it only has a new commit index, and `index` is that of the last change.
    Change {
        epoch: Epoch,
        index: u64,
        committed: u64,
        change: Option<Arc<Change>>,
    },
    Record(Box<Record>),
}

/// The rewrite of a large slot.
#[derive(Debug)]
struct Rewrite {
    slot: Slot,
    promised: Epoch,
    /// Whether the disk has the slot's data already.
    is_compaction: bool,
    parts: SnapshotParts,
    next_part: u32,
    step_bytes: RangeInclusive<usize>,
}

impl Rewrite {
    /// The records for a batch with this many bytes of changes. Reading them blocks the state machine, so the step
    /// is small. It grows with the changes, so that compaction keeps up with them.
    fn next_records(&mut self, change_bytes: usize, now: Millis) -> Vec<Record> {
        let step_bytes = (2 * change_bytes).clamp(*self.step_bytes.start(), *self.step_bytes.end());
        let (mut records, mut bytes) = (Vec::new(), 0);
        while bytes < step_bytes
            && let Some(snapshot) = self.parts.next(now)
        {
            bytes += snapshot_bytes(&snapshot);
            let Self { promised, is_compaction, next_part: part, .. } = *self;
            records.push(Record::SlotPart {
                promised,
                part,
                is_last: self.parts.is_empty(),
                is_compaction,
                snapshot,
            });
            self.next_part += 1;
        }
        records
    }
}

/// The buffer of pending disk writes. Without a disk, it stays empty.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) enabled: bool,
    entries: Vec<(Slot, Entry)>,
    bytes: usize,
    /// Slots that must be rewritten in full. Their changes aren't buffered until then.
    to_rewrite: BTreeSet<Slot>,
    /// Large slots to rewrite, although the disk has their data.
    to_compact: BTreeSet<Slot>,
    /// The one large slot that is being rewritten.
    running: Option<Rewrite>,
}

impl Journal {
    /// Appends an owner's change that this node has just applied. `committed`: changes up to this index are committed.
    pub(crate) fn append_change(
        &mut self,
        slot: Slot,
        Stamp { epoch, index }: Stamp,
        committed: u64,
        change: &Arc<Change>,
        disk: &mut Disk,
    ) {
        if matches!(**change, Change::Gaps { .. }) {
            // Disks have gaps only in snapshots.
            self.mark_for_rewrite(slot);
        }
        if self.enabled && !change.is_reply_only() {
            let entry = Entry::Change { epoch, index, committed, change: Some(change.clone()) };
            // One large change must not make the buffer overflow.
            self.add(slot, entry, change_bytes(change).min(BUFFER_BYTES_MAX / 4), disk);
        }
    }

    /// Records that changes of values are committed up to an index. `last` is the last change that this node has.
    ///
    /// The other replica's disk may be restored from a snapshot, and its node serve before this one is back. A write
    /// that this disk doesn't know to be committed would then be discarded. That needs a disk that counts as complete
    /// after a crash.
    pub(crate) fn append_commit(
        &mut self,
        slot: Slot,
        last: Stamp,
        committed: u64,
        disk: &mut Disk,
    ) {
        if self.enabled && disk.is_always_complete() && !is_disabled(Rule::StoreCommits) {
            let Stamp { epoch, index } = last;
            self.add(slot, Entry::Change { epoch, index, committed, change: None }, 0, disk);
        }
    }

    /// Appends a snapshot that is being merged.
    pub(crate) fn append_snapshot(
        &mut self,
        snapshot: &SlotSnapshot,
        from_owner: bool,
        disk: &mut Disk,
    ) {
        if !self.enabled {
            return;
        }
        let bytes = snapshot_bytes(snapshot);
        if bytes > SNAPSHOT_BYTES_MAX {
            self.to_rewrite.insert(snapshot.slot);
        }
        if self.to_rewrite.contains(&snapshot.slot) {
            disk.record_write(snapshot.slot);
        } else {
            let record = Record::MergedSnapshot { snapshot: snapshot.clone(), from_owner };
            self.add(snapshot.slot, Entry::Record(Box::new(record)), bytes, disk);
        }
    }

    /// Records that all data of a slot is known to be committed.
    pub(crate) fn commit_all(&mut self, slot: Slot, disk: &mut Disk) {
        if self.enabled {
            self.add(
                slot,
                Entry::Record(Box::new(Record::Committed { slot })),
                SLOT_OVERHEAD_BYTES,
                disk,
            );
        }
    }

    /// Marks a slot to be rewritten in full, after a change that no journal entry can express.
    pub(crate) fn mark_for_rewrite(&mut self, slot: Slot) {
        if self.enabled {
            self.to_rewrite.insert(slot);
        }
    }

    /// Marks a slot to be rewritten, so that its old files can be deleted.
    pub(crate) fn mark_for_compaction(&mut self, state: &SlotState<impl HasSlotData>) {
        if !is_rewritten_in_steps(state) {
            self.mark_for_rewrite(state.id);
        } else if self.enabled && self.running.as_ref().is_none_or(|it| it.slot != state.id) {
            self.to_compact.insert(state.id);
        }
    }

    /// Takes the next batch to write. Among the slots to rewrite, those in `priority` come first.
    pub(crate) fn take_batch(
        &mut self,
        priority: &SlotSet,
        replication: &Replication<impl HasSlotData>,
        disk: &mut Disk,
        now: Millis,
    ) -> (Batch, DiskBatch) {
        let state_of = |slot| &replication.slots[slot];
        let mut entries = std::mem::take(&mut self.entries);
        let change_bytes = std::mem::take(&mut self.bytes);
        self.running.take_if(|it| self.to_rewrite.contains(&it.slot));
        let (mut bytes, mut priority, mut large) = (0, priority.iter(), Vec::new());
        let mut next = || {
            if self.to_rewrite.is_empty() {
                return None;
            }
            let next = priority.find(|slot| self.to_rewrite.remove(slot));
            next.or_else(|| self.to_rewrite.pop_first())
        };
        let to_entry = |slot| move |record| (slot, Entry::Record(Box::new(record)));
        while bytes < REWRITE_BYTES_PER_BATCH
            && let Some(slot) = next()
        {
            self.to_compact.remove(&slot);
            if is_rewritten_in_steps(state_of(slot)) {
                large.push(slot);
                continue;
            }
            let (slot_bytes, records) = to_records(state_of(slot), now);
            bytes += slot_bytes + SLOT_OVERHEAD_BYTES;
            entries.extend(records.into_iter().map(to_entry(slot)));
        }
        // A slot that the disk lacks comes before any compaction.
        if !large.is_empty() && self.running.as_ref().is_none_or(|it| it.is_compaction) {
            self.running = start_rewrite(state_of(large.remove(0)), false, now);
        }
        self.to_rewrite.extend(large);
        if self.running.is_none() && self.to_rewrite.is_empty() {
            self.running =
                self.to_compact.pop_first().and_then(|it| start_rewrite(state_of(it), true, now));
        }
        if let Some(rewrite) = &mut self.running {
            let records = rewrite.next_records(change_bytes, now);
            entries.extend(records.into_iter().map(to_entry(rewrite.slot)));
        }
        self.running.take_if(|it| it.parts.is_empty());
        let unwritten = self.running.as_ref().filter(|it| !it.is_compaction).map(|it| it.slot);
        let is_unwritten = |slot: &Slot| unwritten == Some(*slot) || self.to_rewrite.contains(slot);
        let started @ DiskBatch { number, has_waiters, is_relied_on, .. } =
            replication.start_batch(is_unwritten, disk);
        let batch = Batch {
            entries,
            votes: None,
            number,
            has_waiters,
            is_relied_on,
            has_more: unwritten.is_some() || !self.to_rewrite.is_empty(),
            is_compacting: self.running.is_some() || !self.to_compact.is_empty(),
            large_slots: Vec::new(),
        };
        (batch, started)
    }

    fn add(&mut self, slot: Slot, entry: Entry, bytes: usize, disk: &mut Disk) {
        disk.record_write(slot);
        if !self.to_rewrite.is_empty() && self.to_rewrite.contains(&slot) {
            return;
        }
        self.bytes += bytes;
        self.entries.push((slot, entry));
        if self.bytes > BUFFER_BYTES_MAX || self.entries.len() > BUFFER_ENTRIES_MAX {
            self.bytes = 0;
            self.to_rewrite.extend(self.entries.drain(..).map(|(slot, _)| slot));
        }
    }
}

/// The next writes for the disk.
#[derive(Debug, Default)]
pub struct Batch {
    entries: Vec<(Slot, Entry)>,
    /// All promises and replica sets, if they have changed.
    pub(crate) votes: Option<Votes>,
    /// Later batches have higher numbers.
    pub number: u64,
    /// Whether something waits until this batch is synced. If so, the state machines must be notified: see
    /// `Event::JournalSynced`.
    pub has_waiters: bool,
    /// Whether a later run must notice if the disk has lost this batch. Otherwise it has nothing but publications and
    /// changes of users that anything waits for, and the next owner merges those from any disk.
    pub is_relied_on: bool,
    /// Whether more writes are already pending.
    pub has_more: bool,
    /// Whether a large slot is being rewritten. The next batch should then be taken at once, too.
    pub is_compacting: bool,
    /// The large slots, with their sizes in memory.
    pub large_slots: Vec<(Slot, u64)>,
}

impl Batch {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.votes.is_none()
    }

    /// The slots that the batch writes to.
    pub fn slots(&self) -> BTreeSet<Slot> {
        self.entries.iter().map(|(slot, _)| *slot).collect()
    }

    /// The records to write, in order for each slot.
    pub fn into_records(mut self) -> Vec<Record> {
        self.entries.sort_by_key(|(slot, _)| *slot);
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (entry_slot, entry) in self.entries {
            let (entry_epoch, index, entry_committed, change) = match entry {
                Entry::Record(record) => {
                    records.push(*record);
                    continue;
                }
                Entry::Change { epoch, index, committed, change } => {
                    (epoch, index, committed, change)
                }
            };
            let previous = index - u64::from(change.is_some());
            let added_bytes = change.as_deref().map_or(0, change_bytes);

            if let Some(Record::Changes { slot, epoch, after, changes, committed }) =
                records.last_mut()
                && (*slot, *epoch, *after + changes.len() as u64)
                    == (entry_slot, entry_epoch, previous)
                && bytes < RECORD_BYTES
            {
                bytes += added_bytes;
                changes.extend(change);
                *committed = entry_committed;
            } else {
                bytes = added_bytes;
                let (slot, epoch, after, changes) =
                    (entry_slot, entry_epoch, previous, Vec::from_iter(change));
                records.push(Record::Changes {
                    slot,
                    epoch,
                    after,
                    changes,
                    committed: entry_committed,
                });
            }
        }
        // They come last, because they may say that the disk has all data.
        records.extend(self.votes.map(|votes| Record::Votes(Arc::new(votes))));
        records
    }
}

fn is_rewritten_in_steps(state: &SlotState<impl HasSlotData>) -> bool {
    state.data().is_some_and(|data| {
        data.values.is_large() && data.values.bytes() > 2 * data.values.step_bytes().end()
    })
}

fn start_rewrite(
    state: &SlotState<impl HasSlotData>,
    is_compaction: bool,
    now: Millis,
) -> Option<Rewrite> {
    let (slot, promised, data) = (state.id, state.promised(), state.data()?);
    let (parts, step_bytes) = (data.start_snapshot(slot, &[], None, now), data.values.step_bytes());
    Some(Rewrite { slot, promised, is_compaction, parts, next_part: 0, step_bytes })
}

/// The size of the data in bytes, and the disk records for all of it.
fn to_records(state: &SlotState<impl HasSlotData>, now: Millis) -> (usize, Vec<Record>) {
    let empty = SlotData::default();
    let snapshots = state.data().map_or(&empty, Deref::deref).snapshot_parts(state.id, &[], now);
    let (promised, parts) = (state.promised(), snapshots.len() as u32);
    let record = |(part, snapshot)| Record::Slot { promised, part, parts, snapshot };
    (state.data().map_or(0, |data| data.bytes()), (0..).zip(snapshots).map(record).collect())
}
