//! Rebuilds from a disk what its node held when it was last synced. Ages count in the time that the cluster has run,
//! not by a clock.
use std::collections::BTreeMap;

use crate::disk::{Members, Record};
use crate::mutant::{Rule, without};
use crate::ownership::data::slot_data::{SlotData, SnapshotAssembler};
use crate::ownership::procedures::restore::StoredSlot;
use crate::ownership::slot::follower::FollowerState;
use crate::protocol::ids::{Epoch, Slot};
use crate::protocol::peer::SlotSnapshot;
use crate::protocol::time::Millis;

/// The moment at which the cluster began to live. Data may be older, if it came from another cluster.
const TIME_ORIGIN: Millis = Millis(1 << 48);

/// All that a disk has.
#[derive(Debug, Default)]
pub struct RecoveredState {
    /// How long the cluster had lived, in milliseconds.
    pub cluster_time_ms: u64,
    /// The nodes of the cluster.
    pub members: Members,
    /// Whether the record before named the nodes, too.
    previous_was_members: bool,
    /// Whether the node shut down cleanly, and so wrote everything.
    pub stopped_cleanly: bool,
    slots: BTreeMap<Slot, ReplayedSlot>,
    /// The length of each file that could be read.
    files: BTreeMap<u64, u64>,
    /// The first file of the present unbroken row of files.
    first_file_of_run: u64,
    /// The last damaged file; 0 = none.
    last_corrupt_file: u64,
}

/// The copy of a slot that a node held.
#[derive(Debug)]
struct ReplayedSlot {
    promised: Epoch,
    data: SlotData,
    /// The owner whose changes were read last, and how far they are committed.
    follower: (Epoch, FollowerState),
    /// The parts of a new copy that have been read.
    rewrite: Option<PartialRewrite>,
    /// Whether the copy has no hole. Only then may later changes be added.
    is_intact: bool,
    /// The first and the last file that the copy needs. `None` if it has nothing of any file.
    files: Option<(u64, u64)>,
}

#[derive(Debug, Default)]
struct PartialRewrite {
    /// The file in which it begins.
    file: u64,
    parts_read: u32,
    assembler: SnapshotAssembler,
    data: SlotData,
}

impl ReplayedSlot {
    fn new(is_intact: bool) -> Self {
        let (promised, follower) = (Epoch::NONE, (Epoch::NONE, FollowerState::new(0)));
        Self {
            promised,
            data: SlotData::default(),
            follower,
            rewrite: None,
            is_intact,
            files: None,
        }
    }

    /// Whether a change in this file counts. If so, the file is needed.
    fn extend_to_file(&mut self, file: u64) -> bool {
        if self.is_intact {
            self.files = Some((self.files.map_or(file, |(first, _)| first), file));
        }
        self.is_intact
    }

    /// Takes the next part of a copy that replaces the holding once it is complete. Parts of a copy that was never
    /// finished are forgotten.
    fn add_part(
        &mut self,
        (part, parts): (u32, u32),
        snapshot: SlotSnapshot,
        (file, now): (u64, Millis),
    ) {
        if part == 0 {
            self.rewrite = Some(PartialRewrite { file, ..PartialRewrite::default() });
        }
        let Some(mut rewrite) = self.rewrite.take().filter(|rewrite| rewrite.parts_read == part)
        else {
            return;
        };
        let Some(snapshot) = rewrite.assembler.push(snapshot) else { return };
        rewrite.data.merge_from(snapshot, false, now);
        rewrite.parts_read += 1;
        if rewrite.parts_read == parts {
            (self.data, self.is_intact) = (rewrite.data, true);
            self.files = Some((rewrite.file, file));
        } else {
            self.rewrite = Some(rewrite);
        }
    }
}

impl RecoveredState {
    /// Begins to read a file of so many bytes.
    pub fn start_file(&mut self, file: u64, bytes: u64) {
        self.files.insert(file, bytes);
    }

    /// The numbers of the files that could be read, and their length in bytes.
    pub fn files(&self) -> &BTreeMap<u64, u64> {
        &self.files
    }

    /// The first and the last file that the data of each slot needs. `None` if they have nothing of it that counts.
    pub fn required_files(&self) -> impl Iterator<Item = (Slot, Option<(u64, u64)>)> {
        self.slots.iter().map(|(slot, replayed)| (*slot, replayed.files))
    }

    /// Adds the next record.
    pub fn add(&mut self, record: Record) {
        self.stopped_cleanly = matches!(record, Record::CleanShutdown);
        let previous_was_members = std::mem::replace(
            &mut self.previous_was_members,
            matches!(record, Record::Members { .. }),
        );
        let now = self.now();
        let file = self.files.last_key_value().map_or(0, |(file, _)| *file);
        match record {
            Record::Header(head) => {
                self.cluster_time_ms = self.cluster_time_ms.max(head.cluster_time_ms);
                if head.run != self.first_file_of_run {
                    self.first_file_of_run = head.run;
                    self.mark_all_incomplete();
                }
            }
            Record::ClusterTime { ms } => self.cluster_time_ms = self.cluster_time_ms.max(ms),
            Record::Members { names } => {
                let before = std::mem::replace(&mut self.members.recent, names);
                self.members.stable = if previous_was_members { before } else { Vec::new() };
            }
            Record::Slot { promised, part, parts, snapshot } => {
                let slot = self.slot(snapshot.slot);
                slot.promised = slot.promised.max(promised);
                slot.add_part((part, parts), snapshot, (file, now));
            }
            Record::Changes { slot, epoch, after, changes, committed } => {
                let slot = self.slot(slot);
                slot.promised = slot.promised.max(epoch);
                if !slot.extend_to_file(file) {
                    return;
                }
                if slot.follower.0 != epoch {
                    slot.follower = (epoch, FollowerState::new(after));
                }
                slot.follower.1.replay(&mut slot.data, (after, &changes), committed, now);
            }
            Record::Merged { snapshot, from_owner } => {
                let slot = self.slot(snapshot.slot);
                if slot.extend_to_file(file) {
                    // The node had a hole here, too, if there is one.
                    let _is_complete = slot.data.merge_from(snapshot, from_owner, now);
                }
            }
            Record::Committed { slot } => {
                let slot = self.slot(slot);
                if slot.extend_to_file(file) {
                    slot.data.commit_all();
                }
            }
            Record::CleanShutdown => {}
        }
    }

    /// Notes that the rest of a file can't be read.
    pub fn mark_corrupt(&mut self, file: u64) {
        self.last_corrupt_file = file;
        self.mark_all_incomplete();
    }

    fn mark_all_incomplete(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.is_intact = false);
    }

    fn slot(&mut self, slot: Slot) -> &mut ReplayedSlot {
        let is_intact = self.last_corrupt_file < self.first_file_of_run;
        self.slots.entry(slot).or_insert_with(|| ReplayedSlot::new(is_intact))
    }

    fn now(&self) -> Millis {
        TIME_ORIGIN + self.cluster_time_ms
    }

    /// Makes the data older by the time that the cluster ran without this node. If there are several `copies` of users'
    /// records, this node also drops what others may have deleted meanwhile.
    pub fn add_downtime(&mut self, ms: u64, replication_factor: usize) {
        if without(Rule::DiskDataAges) {
            return;
        }
        self.cluster_time_ms += ms;
        if replication_factor > 1 {
            self.slots.values_mut().for_each(|slot| slot.data.discard_after_absence(ms));
        }
    }

    /// Whether there is no data.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// The data of each slot.
    pub fn slot_data(&self) -> impl Iterator<Item = (Slot, &SlotData)> {
        self.slots.iter().map(|(slot, replayed)| (*slot, &replayed.data))
    }

    /// Drops what has expired by now.
    pub fn expire(&mut self) {
        let now = self.now();
        for slot in self.slots.values_mut() {
            slot.data.expire(now, false);
        }
    }

    /// The slots, as they are by now.
    pub fn into_slots(mut self) -> impl Iterator<Item = (Slot, StoredSlot)> {
        self.expire();
        let now = self.now();
        self.slots.into_iter().map(move |(slot, replayed)| {
            let ReplayedSlot { promised, data, .. } = replayed;
            (slot, StoredSlot { promised, parts: data.snapshot_parts(slot, &[], now) })
        })
    }
}
