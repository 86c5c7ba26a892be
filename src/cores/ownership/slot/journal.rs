//! Notes what this node's disk must be told, so that the disk has what the node holds. The node takes the notes from
//! time to time, and writes and syncs them elsewhere. `unsynced.rs` has what waits for that, if anything does.
//!
//! The disk is told as a follower is: the owner's changes one by one, and copies as they came. After any other change
//! of what is held, and if too much waits for a slow disk, it is told the whole slot anew.
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::disk::Record;
use crate::ownership::data::slot_data::{SlotData, snapshot_bytes};
use crate::ownership::slot::log::change_bytes;
use crate::ownership::slot::state::SlotState;
use crate::ownership::slot::unsynced::{AppliedRange, UnsyncedAcks};
use crate::protocol::ids::{Epoch, Slot};
use crate::protocol::peer::{Change, SlotSnapshot};
use crate::protocol::time::Millis;

/// Most bytes of changes that wait for the disk. Above it, they are forgotten, and their slots written anew. The
/// holdings have most of them, too.
pub const BUFFER_BYTES_MAX: usize = 32 << 20;
/// Most changes and copies that wait for the disk.
pub const BUFFER_ENTRIES_MAX: usize = 1 << 17;
/// Bytes of whole slots that are taken at once: the cores do nothing else meanwhile.
const REWRITE_BYTES_PER_BATCH: usize = 4 << 20;
/// A longer copy isn't noted. Its slot is written whole, and so in parts.
const SNAPSHOT_BYTES_MAX: usize = 4 << 20;
/// Counted for each slot beside its data.
const SLOT_OVERHEAD_BYTES: usize = 4 << 10;
/// Most bytes of changes in one record, so that damage costs little.
const RECORD_BYTES: usize = 256 << 10;

/// A change or a copy that the disk lacks.
#[derive(Clone, Debug)]
enum Entry {
    Change { epoch: Epoch, index: u64, committed: u64, change: Arc<Change> },
    Record(Box<Record>),
}

/// See the module. Without a disk, it stays empty.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    pub(crate) enabled: bool,
    entries: Vec<(Slot, Entry)>,
    bytes: usize,
    /// Slots that are to be written anew. No change of them is noted until then.
    to_rewrite: BTreeSet<Slot>,
    /// Acknowledgements that wait for the disk.
    pub(crate) unsynced: UnsyncedAcks,
}

impl Journal {
    /// Notes a change of an owner, which is held now. `committed`: changes up to this index are committed.
    pub(crate) fn append_change(
        &mut self,
        slot: Slot,
        (epoch, index): (Epoch, u64),
        committed: u64,
        change: &Arc<Change>,
    ) {
        if self.enabled {
            let entry = Entry::Change { epoch, index, committed, change: change.clone() };
            self.add(slot, entry, change_bytes(change));
        }
    }

    /// Notes a copy that is merged now.
    pub(crate) fn append_snapshot(&mut self, snapshot: &SlotSnapshot, from_owner: bool) {
        if !self.enabled {
            return;
        }
        let bytes = snapshot_bytes(snapshot);
        if bytes > SNAPSHOT_BYTES_MAX {
            self.to_rewrite.insert(snapshot.slot);
        }
        if self.to_rewrite.contains(&snapshot.slot) {
            self.unsynced.add(snapshot.slot);
        } else {
            let record = Record::Merged { snapshot: snapshot.clone(), from_owner };
            self.add(snapshot.slot, Entry::Record(Box::new(record)), bytes);
        }
    }

    /// Notes that all that is held of a slot is known to be committed.
    pub(crate) fn commit_all(&mut self, slot: Slot) {
        if self.enabled {
            self.add(
                slot,
                Entry::Record(Box::new(Record::Committed { slot })),
                SLOT_OVERHEAD_BYTES,
            );
        }
    }

    /// Notes that a slot has changed in a way that only all of it can tell.
    pub(crate) fn mark_for_rewrite(&mut self, slot: Slot) {
        if self.enabled {
            self.to_rewrite.insert(slot);
        }
    }

    /// Takes what the disk is to be told next. If whole slots are to be written, these come `priority`. `whole`: the bytes
    /// of a slot's data, and the records of all of it. `applied_range`: how far this node holds the changes of a slot.
    pub(crate) fn take_batch(
        &mut self,
        priority: &[Slot],
        slot_records: impl Fn(Slot) -> (usize, Vec<Record>),
        applied_range: impl Fn(Slot) -> Option<AppliedRange>,
    ) -> Batch {
        let mut state = std::mem::take(&mut self.entries);
        self.bytes = 0;
        let (mut bytes, mut priority) = (0, priority.iter());
        let mut next = || {
            let next = priority.find(|slot| self.to_rewrite.remove(slot)).copied();
            next.or_else(|| self.to_rewrite.pop_first())
        };
        while bytes < REWRITE_BYTES_PER_BATCH
            && let Some(slot) = next()
        {
            let (slot_bytes, records) = slot_records(slot);
            bytes += slot_bytes + SLOT_OVERHEAD_BYTES;
            let records = records.into_iter();
            state.extend(records.map(|record| (slot, Entry::Record(Box::new(record)))));
        }
        let (number, has_waiters) = self.unsynced.start_batch(&self.to_rewrite, applied_range);
        Batch { entries: state, number, has_waiters, has_more: !self.to_rewrite.is_empty() }
    }

    fn add(&mut self, slot: Slot, entry: Entry, bytes: usize) {
        self.unsynced.add(slot);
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

/// The changes that the disk is to be told next.
#[derive(Debug, Default)]
pub struct Batch {
    entries: Vec<(Slot, Entry)>,
    /// Later batches have higher numbers.
    pub number: u64,
    /// Whether something waits until this batch is synced. Then the cores must be told: see
    /// [`Event::JournalSynced`](crate::delivery::event::Event::JournalSynced).
    pub has_waiters: bool,
    /// Whether there is more to write already.
    pub has_more: bool,
}

impl Batch {
    /// Whether there is nothing to write.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The slots of which it has something.
    pub fn slots(&self) -> BTreeSet<Slot> {
        self.entries.iter().map(|(slot, _)| *slot).collect()
    }

    /// The records to write, those of each slot in order.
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
            if let Some(Record::Changes { slot, epoch, after, changes, committed }) =
                records.last_mut()
                && (*slot, *epoch, *after + changes.len() as u64 + 1)
                    == (entry_slot, entry_epoch, index)
                && bytes < RECORD_BYTES
            {
                bytes += change_bytes(&change);
                changes.push(change);
                *committed = entry_committed;
            } else {
                bytes = change_bytes(&change);
                let (slot, epoch, after, changes) =
                    (entry_slot, entry_epoch, index - 1, vec![change]);
                records.push(Record::Changes {
                    slot,
                    epoch,
                    after,
                    changes,
                    committed: entry_committed,
                });
            }
        }
        records
    }
}

impl SlotState {
    /// The bytes of the data, and the records of all that is held, for a disk.
    pub(crate) fn to_records(&self, now: Millis) -> (usize, Vec<Record>) {
        let empty = SlotData::default();
        let snapshots = self.data().unwrap_or(&empty).snapshot_parts(self.id, &[], now);
        let (promised, parts) = (self.promised(), snapshots.len() as u32);
        let record = |(part, snapshot)| Record::Slot { promised, part, parts, snapshot };
        (self.data().map_or(0, SlotData::bytes), (0..).zip(snapshots).map(record).collect())
    }
}
