//! Replays the records of a disk, to rebuild the data that its node had at the last sync. Ages are measured in cluster
//! time (how long the cluster has run), and only for values also in wall-clock time.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::restore::StoredSlot;
use crate::data::slot_data::{SlotData, SnapshotAssembler};
use crate::mutant::{Rule, is_disabled};
use crate::slot::pending_changes::PendingChanges;
use orbweb_members::quorum::Membership;
use orbweb_protocol::disk::{Members, Record};
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::membership::{StoredLosses, Votes};
use orbweb_protocol::peer::SlotSnapshot;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;

/// The time at which the cluster first started. It isn't 0, because data from another cluster may be older.
const TIME_ORIGIN: Millis = Millis(1 << 48);

/// The state that is recovered from a disk.
#[derive(Debug, Default)]
pub struct RecoveredState {
    /// How long the cluster had run, in milliseconds.
    pub cluster_time_ms: u64,
    /// The nodes of the cluster.
    pub members: Members,
    /// The promises and replica sets. `None` if the disk may lack some.
    pub votes: Option<Arc<Votes>>,
    /// Whether the current file has yet to repeat the membership.
    awaits_membership: bool,
    /// The same for the votes.
    awaits_votes: bool,
    /// Whether the previous record also listed the members.
    previous_was_members: bool,
    /// Whether the node shut down cleanly, and so wrote everything.
    pub stopped_cleanly: bool,
    slots: BTreeMap<Slot, ReplayedSlot>,
    /// The large slot whose rewrite lies between other records, if one is unfinished.
    interleaved: Option<Box<InterleavedRewrite>>,
    /// The number of such rewrites so far.
    rewrites: u64,
    /// Those that have replaced the data of their slot, and lack their last part.
    unfinished_rewrites: BTreeSet<u64>,
    /// Those that an earlier attempt has found unfinished.
    ignored_rewrites: BTreeSet<u64>,
    /// The length of each file that could be read.
    files: BTreeMap<u64, u64>,
    /// The first file of the current run: the files that the node wrote without a restart or a failure in between.
    first_file_of_run: u64,
    /// The latest [`Record::WallClock`] of each run, by its first file. Runs up to release 0.5 have none.
    wall_origins: BTreeMap<u64, Option<i64>>,
    /// The last corrupt file; 0 = none.
    last_corrupt_file: u64,
}

/// The recovered replica of a slot.
#[derive(Debug)]
struct ReplayedSlot {
    promised: Epoch,
    data: SlotData,
    follower: ReplayedFollower,
    /// The parts of a rewrite that have been read so far.
    rewrite: Option<PartialRewrite>,
    /// Whether no record of the replica is missing. Only then may later changes be applied.
    is_intact: bool,
    /// The first and the last file that the replica needs. `None` if it has no data from any file.
    files: Option<(u64, u64)>,
}

/// The changes of one owner that were read last.
#[derive(Clone, Debug)]
struct ReplayedFollower {
    epoch: Epoch,
    committed: u64,
    changes: PendingChanges,
}

impl ReplayedFollower {
    fn new(epoch: Epoch) -> Self {
        Self { epoch, committed: 0, changes: PendingChanges::default() }
    }
}

/// A full snapshot of a slot, of which only some parts have been read.
#[derive(Debug, Default)]
struct PartialRewrite {
    /// The file in which the rewrite starts.
    file: u64,
    parts_read: u32,
    assembler: SnapshotAssembler,
    data: SlotData,
}

/// A rewrite in [`Record::SlotPart`]s, of which only some have been read.
#[derive(Debug)]
struct InterleavedRewrite {
    slot: Slot,
    /// The replica that the parts build.
    replica: ReplayedSlot,
    /// The slot's records since the first part, with their times.
    later: Vec<(Record, Millis)>,
}

/// The number of a part of a rewrite, counted from 0, and how many parts there are.
struct PartNumber {
    part: u32,
    parts: u32,
}

impl ReplayedSlot {
    fn new(is_intact: bool) -> Self {
        let (promised, follower) = (Epoch::NONE, ReplayedFollower::new(Epoch::NONE));
        Self {
            promised,
            data: SlotData::default(),
            follower,
            rewrite: None,
            is_intact,
            files: None,
        }
    }

    /// Returns whether a change in this file may be applied. If so, adds the file to those that the replica needs.
    fn extend_to_file(&mut self, file: u64) -> bool {
        if self.is_intact {
            self.files = Some((self.files.map_or(file, |(first, _)| first), file));
        }
        self.is_intact
    }

    /// Applies a record in this file that continues the replica.
    fn apply(&mut self, record: Record, file: u64, now: Millis) {
        if let Record::Changes { epoch, .. } = record {
            self.promised = self.promised.max(epoch);
        }
        match record {
            _ if !self.extend_to_file(file) => {}
            Record::Changes { epoch, after, changes, committed, .. } => {
                if self.follower.epoch != epoch {
                    self.follower = ReplayedFollower::new(epoch);
                }
                // The last change of values may be in a snapshot that was written before it was committed.
                let last = self.data.values.last_index(epoch);
                if (1..=committed).contains(&last) {
                    self.data.commit_values(Stamp { epoch, index: last });
                }
                let follower = &mut self.follower;
                follower.committed = follower.committed.max(committed);
                follower.changes.replay(&mut self.data, after, &changes, follower.committed, now);
            }
            Record::MergedSnapshot { snapshot, from_owner } => {
                // If this leaves a hole in a stream, the node had the same hole in memory.
                let _is_complete = self.data.merge_from(snapshot, from_owner, now);
            }
            Record::Committed { .. } => self.data.commit_all(self.promised),
            other => unreachable!("no record of one slot: {other:?}"),
        }
    }

    /// Adds the next part of a snapshot that replaces the data once it is complete. The parts of an unfinished snapshot
    /// are dropped.
    fn add_part(
        &mut self,
        PartNumber { part, parts }: PartNumber,
        snapshot: SlotSnapshot,
        file: u64,
        now: Millis,
    ) {
        if part == 0 {
            self.rewrite = Some(PartialRewrite { file, ..PartialRewrite::default() });
        }
        let Some(mut rewrite) = self.rewrite.take().filter(|rewrite| rewrite.parts_read == part)
        else {
            return;
        };
        let Some(snapshot) = rewrite.assembler.push(snapshot, now) else { return };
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
    /// The rewrite of a large slot frees its old data at once, so that the memory is needed only once. If a crash has left
    /// one unfinished, this returns an empty state that ignores it, and into which all files must be read again.
    pub fn for_second_attempt(&self) -> Option<Self> {
        let ignored_rewrites = &self.ignored_rewrites | &self.unfinished_rewrites;
        (!self.unfinished_rewrites.is_empty()).then(|| Self { ignored_rewrites, ..Self::default() })
    }

    /// Starts to read a file with a length of `bytes`.
    pub fn start_file(&mut self, file: u64, bytes: u64) {
        self.files.insert(file, bytes);
    }

    /// The numbers of the files that could be read, and their length in bytes.
    pub fn files(&self) -> &BTreeMap<u64, u64> {
        &self.files
    }

    /// The first and the last file that the data of each slot needs. `None` if no file has valid data for it.
    pub fn required_files(&self) -> impl Iterator<Item = (Slot, Option<(u64, u64)>)> {
        self.slots.iter().map(|(slot, replayed)| (*slot, replayed.files))
    }

    /// Applies the next record.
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
                (self.awaits_membership, self.awaits_votes) = (true, true);
                if head.first_file_of_run != self.first_file_of_run {
                    self.first_file_of_run = head.first_file_of_run;
                    self.wall_origins.insert(head.first_file_of_run, None);
                    self.mark_all_incomplete();
                }
            }
            Record::ClusterTime { ms } => {
                self.cluster_time_ms = self.cluster_time_ms.max(ms);
                if std::mem::take(&mut self.awaits_membership) {
                    self.members.membership = Membership::default();
                }
                if std::mem::take(&mut self.awaits_votes) {
                    self.votes = None;
                }
            }
            Record::Membership { membership, addresses, layout } => {
                self.members.membership = membership;
                self.members.addresses = addresses;
                self.members.layout = layout;
                self.awaits_membership = false;
            }
            Record::Votes(mut votes) => {
                // A power loss may have cut off the record that repeats this.
                if let Some(before) = self.votes.as_ref().filter(|it| it.tracks_losses) {
                    let votes = Arc::make_mut(&mut votes);
                    votes.tracks_losses = true;
                    votes.loss_tracking =
                        votes.loss_tracking.take().or(before.loss_tracking.clone());
                }
                (self.votes, self.awaits_votes) = (Some(votes), false);
            }
            Record::HasRevocations => self.set_revocations(None),
            Record::Revocations(stored) => self.set_revocations(Some(stored)),
            Record::Members { names } => {
                let before = std::mem::replace(&mut self.members.last_known, names);
                self.members.stable = if previous_was_members { before } else { Vec::new() };
            }
            Record::Slot { promised, part, parts, snapshot } => {
                self.interleaved.take_if(|it| it.slot == snapshot.slot);
                let slot = self.slot(snapshot.slot);
                slot.promised = slot.promised.max(promised);
                slot.add_part(PartNumber { part, parts }, snapshot, file, now);
            }
            Record::SlotPart { promised, part, is_last, is_compaction, snapshot } => {
                let slot = self.slot(snapshot.slot);
                slot.promised = slot.promised.max(promised);
                slot.is_intact &= is_compaction;
                let parts = if is_last { part.saturating_add(1) } else { u32::MAX };
                self.add_interleaved_part(PartNumber { part, parts }, snapshot, file);
            }
            Record::Changes { slot, .. }
            | Record::Committed { slot }
            | Record::MergedSnapshot { snapshot: SlotSnapshot { slot, .. }, .. } => {
                if let Some(rewrite) = self.interleaved.as_mut().filter(|it| it.slot == slot) {
                    rewrite.later.push((record.clone(), now));
                }
                self.slot(slot).apply(record, file, now);
            }
            Record::WallClock { origin_ms } => {
                self.wall_origins.insert(self.first_file_of_run, Some(origin_ms));
            }
            Record::Identity(identity) => self.members.identity = identity,
            Record::CleanShutdown => {}
        }
    }

    /// Records that the cluster has revocations, with the details that release 0.6 doesn't store.
    fn set_revocations(&mut self, stored: Option<StoredLosses>) {
        if let Some(votes) = self.votes.as_mut().map(Arc::make_mut) {
            votes.tracks_losses = true;
            votes.loss_tracking = stored;
        }
    }

    /// Adds the next part of a large slot. After the last one, the records since the first are applied to the result.
    fn add_interleaved_part(&mut self, number: PartNumber, snapshot: SlotSnapshot, file: u64) {
        let (slot, now) = (snapshot.slot, self.now());
        if number.part == 0 {
            self.rewrites += 1;
            self.interleaved = None;
            if self.ignored_rewrites.contains(&self.rewrites) {
                return;
            }
            self.unfinished_rewrites.insert(self.rewrites);

            let ReplayedSlot { promised, follower, data, is_intact, .. } = self.slot(slot);
            *data = SlotData::default();
            *is_intact = false;
            let replica = ReplayedSlot {
                promised: *promised,
                follower: follower.clone(),
                ..ReplayedSlot::new(false)
            };
            self.interleaved =
                Some(Box::new(InterleavedRewrite { slot, replica, later: Vec::new() }));
        }
        if let Some(rewrite) = self.interleaved.as_mut().filter(|it| it.slot == slot) {
            rewrite.replica.add_part(number, snapshot, file, now);
        }
        if let Some(mut rewrite) = self.interleaved.take_if(|it| it.replica.is_intact) {
            for (record, at) in
                rewrite.later.into_iter().filter(|_| !is_disabled(Rule::ReplayDuringRewrite))
            {
                rewrite.replica.apply(record, file, at);
            }
            *self.slot(slot) = rewrite.replica;
            self.unfinished_rewrites.remove(&self.rewrites);
        }
    }

    /// Records that the rest of a file can't be read.
    pub fn mark_corrupt(&mut self, file: u64) {
        self.last_corrupt_file = file;
        self.mark_all_incomplete();
    }

    /// Records that the node may have confirmed more than it remembers. It still waits for the members that it knows.
    pub fn drop_votes(&mut self) {
        self.votes = None;
        let names = self.members.name_hashes();
        if names.len() > 1 {
            self.members.membership = self.members.membership.with_local_names(names);
        } else {
            // Other nodes may have joined since.
            self.members = self.members.without_names();
        }
    }

    /// Records that the disk may lack changes which its runs have acknowledged: it is damaged, or it may be a copy.
    pub fn mark_runs_incomplete(&mut self) {
        if let Some(votes) = &mut self.votes {
            for run in &mut Arc::make_mut(votes).runs {
                run.is_complete = false;
            }
        }
    }

    /// Drops the replica sets of a run without an agreed membership, such as one of release 0.7 with
    /// `partition = "serve"`. No majority has registered them.
    pub fn require_membership_for_votes(&mut self) {
        if let Some(votes) = self.votes.as_mut().filter(|_| !self.members.membership.is_agreed()) {
            let votes = Arc::make_mut(votes);
            votes.runs.clear();
            votes.replica_sets.clear();
        }
    }

    fn mark_all_incomplete(&mut self) {
        self.slots.values_mut().for_each(|slot| slot.is_intact = false);
        self.interleaved = None;
    }

    fn slot(&mut self, slot: Slot) -> &mut ReplayedSlot {
        let is_intact = self.last_corrupt_file < self.first_file_of_run;
        self.slots.entry(slot).or_insert_with(|| ReplayedSlot::new(is_intact))
    }

    /// The time of the last record, on the clock of the recovered data.
    pub fn now(&self) -> Millis {
        TIME_ORIGIN + self.cluster_time_ms
    }

    /// Ages the data by the time that the cluster ran without this node. With a replication factor above 1, this node
    /// also drops the parts of user records that other nodes may have deleted in the meantime.
    pub fn add_downtime(&mut self, ms: u64, replication_factor: usize) {
        if is_disabled(Rule::DiskDataAges) {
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

    /// Whether the node must restore anything before it joins a cluster.
    pub fn has_state(&self) -> bool {
        !self.is_empty()
            || self.votes.as_ref().is_some_and(|votes| !votes.promises.is_empty())
            || !self.members.membership.sets.is_empty()
    }

    /// The data of each slot.
    pub fn slot_data(&self) -> impl Iterator<Item = (Slot, &SlotData)> {
        self.slots.iter().map(|(slot, replayed)| (*slot, &replayed.data))
    }

    /// Drops the expired data.
    pub fn expire(&mut self) {
        let now = self.now();
        for slot in self.slots.values_mut() {
            if let Some(values) = slot.data.values.existing_mut() {
                values.expire_replies(|_| false, now);
            }
            slot.data.expire(now, false);
        }
    }

    /// The slots, without their expired data.
    pub fn into_slots(mut self) -> impl Iterator<Item = (Slot, StoredSlot)> {
        self.expire();
        let now = self.now();
        self.slots.into_iter().map(move |(slot, replayed)| {
            let ReplayedSlot { promised, data, files, .. } = replayed;
            // A slot may be from an earlier run than the last one, and so have had more outages.
            let origin_ms =
                files.and_then(|(_, last)| *self.wall_origins.range(..=last).next_back()?.1);
            let unix_ms =
                origin_ms.map(|origin_ms| self.cluster_time_ms.saturating_add_signed(origin_ms));
            (slot, StoredSlot::new(slot, promised, data, now, unix_ms))
        })
    }
}

#[cfg(test)]
mod format_tests;
