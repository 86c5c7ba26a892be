//! The disks of simulated nodes: what is written to them, and when. A power loss takes what isn't synced.
use std::collections::BTreeMap;

use rand::Rng;

use orbweb_delivery::event::Event;
use orbweb_protocol::disk::{FORMAT, Members, SegmentHeader, WriteTime};
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::time::Millis;
use orbweb_slots::disk::SyncPolicy;
use orbweb_wal::DataDirContents;
use orbweb_wal::{DiskLog, WriteError};

use super::membership::node_id;
use super::{SimEvent, World};
use crate::checkers::disks;
use crate::scenario::Scenario;
use simulator::disk::{Disk, Fault};

/// The interval of periodic writes, and the maximum duration of a sync.
pub(super) const SYNC_INTERVAL_MS: u64 = 100;
pub(super) const SYNC_DURATION_MS_MAX: u64 = 50;
/// Once in this many syncs, the disk is reread and compared with memory.
const REREAD_EVERY: u64 = 7;
/// Once in this many syncs, the oldest file is compacted. Here no file gets large or old enough to trigger that.
const COMPACT_EVERY: u64 = 16;

/// One in this many syncs fails, in runs in which nodes sync before they acknowledge.
const FAILS_EVERY: u32 = 20;

/// The disks of a run.
#[derive(Default)]
pub(super) struct Disks {
    /// By node number.
    pub(super) by_node: BTreeMap<usize, Disk>,
    pub(super) logs: BTreeMap<Incarnation, DiskLog<Disk>>,
    /// When each disk was last synced.
    pub(super) synced_at: BTreeMap<usize, u64>,
    /// When the last write to each disk began, if it has succeeded. Its sync may be in progress.
    written_at: BTreeMap<usize, u64>,
    /// Until when each disk is known to have all that its node had.
    pub(super) complete_at: BTreeMap<usize, u64>,
    /// The cluster time of the last batch on each disk that other nodes may rely on.
    relied_on_until_ms: BTreeMap<usize, u64>,
    /// Nodes with a sync in progress, and whether another write must follow it.
    pub(super) syncing: BTreeMap<Incarnation, bool>,
    /// The node whose disk is full.
    pub(super) full: Option<usize>,
    /// For each node that has booted from a copy, the node whose disk that was.
    pub(super) originals: BTreeMap<usize, usize>,
    syncs: u64,
}

fn segment_header(number: usize, slots: u16) -> SegmentHeader {
    let NodeId { name: node, .. } = node_id(number, 0);
    SegmentHeader {
        format: FORMAT,
        cluster: "simulated".to_owned(),
        slots,
        node,
        cluster_time_ms: 0,
        first_file_of_run: 1,
    }
}

impl World {
    /// Whether nodes keep their disks when they restart.
    pub(super) fn has_disks(&self) -> bool {
        self.config.scenario == Scenario::Blackouts
    }

    /// Gives a node an empty disk that it will lose when it stops, if the run lets anything wait for disks.
    pub(super) fn attach_new_disk(
        &mut self,
        node: Incarnation,
        number: usize,
    ) -> anyhow::Result<()> {
        if self.config.sync_policy == SyncPolicy::Periodic {
            return Ok(());
        }
        self.disks.by_node.insert(number, Disk::default());
        self.attach_disk(node, number, DataDirContents::default())
    }

    /// Attaches a disk to a starting node, and restores the data that was read from it.
    pub(super) fn attach_disk(
        &mut self,
        node: Incarnation,
        number: usize,
        contents: DataDirContents,
    ) -> anyhow::Result<()> {
        let disk = self.disks.by_node.entry(number).or_default().clone();
        let log = DiskLog::new(disk, segment_header(number, self.config.slots), &contents)?;
        let recovered = contents.on_disk;
        let has_durable_votes = self.has_disks();
        let Some(started) = self.nodes.get_mut(&node) else { return Ok(()) };
        let mut ownership = started.machine.disk();
        ownership.set_sync_policy(self.config.sync_policy);
        if has_durable_votes {
            ownership.require_synced_votes();
        }
        if let Some(votes) = &recovered.votes {
            ownership.restore_votes(votes, recovered.stopped_cleanly, Millis(self.now));
        }
        for (slot, recovered) in recovered.into_slots() {
            ownership.restore(slot, recovered, Millis(self.now), self.now);
        }
        ownership.enable_journal(log.slots());
        self.disks.logs.insert(node, log);
        self.schedule(SimEvent::PeriodicWrite(node), SYNC_INTERVAL_MS);
        Ok(())
    }

    /// Runs the periodic disk write of a node.
    pub(super) fn periodic_write(&mut self, node: Incarnation) -> anyhow::Result<()> {
        if self.nodes.contains_key(&node) {
            self.schedule(SimEvent::PeriodicWrite(node), SYNC_INTERVAL_MS.max(self.tick_ms));
            self.write_disk(node)?;
        }
        Ok(())
    }

    /// Schedules a disk write that something waits for.
    pub(super) fn request_write(&mut self, node: Incarnation) {
        match self.disks.syncing.get_mut(&node) {
            Some(write_again) => *write_again = true,
            // A node whose disk fails retries only periodically.
            None if self.disks.full == self.nodes.get(&node).map(|node| node.number) => {}
            None => self.schedule(SimEvent::WriteDisk(node), 1),
        }
    }

    pub(super) fn write_disk(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let present = self.nodes.values().map(|node| node.id.name.clone()).collect();
        let known = self.disks.by_node.keys().map(|number| node_id(*number, 0).name);
        let stable = known.filter(|name| {
            self.nodes.get(&node).is_some_and(|it| it.membership.verdict.counts(name))
        });
        let mut members =
            Members { last_known: present, stable: stable.collect(), ..Members::default() };
        let time = WriteTime { cluster_time_ms: self.power.uptime_ms(self.now), unix_ms: self.now };
        let is_checked = self.disk_checks_enabled && self.has_disks();
        let Some(writer) = self.nodes.get_mut(&node) else { return Ok(()) };
        let Some(log) = self.disks.logs.get_mut(&node) else { return Ok(()) };
        if self.disks.syncing.contains_key(&node) {
            return Ok(());
        }
        let number = writer.number;
        self.disks.by_node[&number].complete_sync();
        self.disks.synced_at.insert(number, self.now);
        self.disks.complete_at.extend(self.disks.written_at.remove_entry(&number));
        self.disks.syncs += 1;
        if let Some(membership) = writer.membership.written.take() {
            writer.membership.quorum.record_saved(membership);
        }
        members.membership = writer.membership.quorum.to_save();
        let mut ownership = writer.machine.disk();
        // A compaction also writes what is committed, which a real node may not do for an hour.
        if self.disks.syncs.is_multiple_of(COMPACT_EVERY) && self.disk_checks_enabled {
            ownership.compact(log.force_compaction());
        }
        let fails = self.config.sync_policy != SyncPolicy::Periodic
            && is_checked
            && self.disks.full != Some(number)
            && self.rng.random_ratio(1, FAILS_EVERY);
        self.disks.by_node[&number].set_fault(fails.then_some(Fault::BrokenOnce));
        let mut awaited = None;
        let mut is_written = true;
        loop {
            let batch = ownership.take_batch(Millis(self.now), &log.priority_slots());
            let (more, batch_info) = (batch.has_more, (batch.number, batch.has_waiters));
            log.set_large_slots(&batch.large_slots);
            let is_relied_on = batch.is_relied_on;
            let written = match is_relied_on {
                true => log.write(batch.into_records(), time, &members),
                false => log.write_unlisted(batch.into_records(), time, &members),
            };
            if is_relied_on && written.is_ok() {
                self.disks.relied_on_until_ms.insert(number, time.cluster_time_ms);
            }
            if let Err(WriteError { slots, .. }) = written {
                self.outcome.mark(if fails { "failed sync" } else { "full disk" }, 1);
                ownership.record_write_failure(batch_info.0, slots);
                is_written = false;
                break;
            }
            writer.membership.written = Some(members.membership.clone());
            awaited = Some(batch_info).filter(|(_, awaited)| *awaited).or(awaited);
            if !more {
                break;
            }
        }
        if is_written {
            self.disks.written_at.insert(number, self.now);
        }
        let is_healthy = is_written && self.disks.full != Some(number);
        if self.disks.syncs.is_multiple_of(REREAD_EVERY) && is_healthy && is_checked {
            let DataDirContents { on_disk: recovered, corrupt: damaged, .. } =
                DataDirContents::read(&self.disks.by_node[&number])?;
            anyhow::ensure!(
                damaged.is_empty() || self.power.had_outage(),
                "I14: a disk that counts as healthy is damaged: {damaged:?}"
            );
            disks::check(&recovered, &writer.machine, self.config.slots)?;
            self.outcome.mark("disk reread", 1);
        }
        if let Some((batch, _)) = awaited {
            self.disks.syncing.insert(node, false);
            let delay_ms = self.rng.random_range(1..=SYNC_DURATION_MS_MAX);
            self.schedule(SimEvent::Synced(node, batch), delay_ms);
        }
        Ok(())
    }

    /// Completes the sync of a batch that the node waits for.
    pub(super) fn handle_synced(&mut self, node: Incarnation, batch: u64) -> anyhow::Result<()> {
        let Some(number) = self.nodes.get(&node).map(|node| node.number) else { return Ok(()) };
        self.disks.by_node[&number].complete_sync();
        self.outcome.mark("acknowledged after fsync", 1);
        if self.disks.syncing.remove(&node) == Some(true) {
            self.request_write(node);
        }
        self.dispatch(node, Event::JournalSynced(batch))
    }

    /// Deletes the files of a running node in some runs, as a clean-up job would.
    pub(super) fn empty_disk(&mut self) {
        if let Some(node) = self.random_up_node()
            && self.rng.random_bool(0.3)
        {
            self.log(format_args!("the files of {node:?} are deleted"));
            self.outcome.mark("files deleted", 1);
            self.disks.by_node[&self.nodes[&node].number].delete_all();
        }
    }

    /// Flips a bit on the disk of a node that is off, or cuts a file short.
    pub(super) fn damage_disk(&mut self, number: usize) -> anyhow::Result<()> {
        let disk = &self.disks.by_node[&number];
        let synced = DataDirContents::read(&disk.without_unsynced())?.on_disk;
        match self.rng.random_bool(0.5) {
            true => disk.flip_bit(&mut self.rng),
            false => disk.cut_file(&mut self.rng),
        }
        let relied_on_until_ms = self.disks.relied_on_until_ms.get(&number).copied().unwrap_or(0);
        disks::check_damaged(
            synced.cluster_time_ms.min(relied_on_until_ms),
            &DataDirContents::read(disk)?.on_disk,
        )
    }

    /// Boots a node from a copy of the disk of a running one.
    pub(super) fn boot_clone(&mut self, original: usize, clone: usize) -> anyhow::Result<()> {
        self.disks.by_node.insert(clone, self.disks.by_node[&original].snapshot());
        self.disks.originals.insert(clone, original);
        self.power_on(clone)
    }

    /// Applies a power loss to the disk of a node.
    pub(super) fn power_off_disk(&mut self, number: usize) {
        let disk = self.disks.by_node.entry(number).or_default().clone();
        if self.disks.synced_at.get(&number).is_none_or(|at| at + SYNC_DURATION_MS_MAX <= self.now)
        {
            disk.complete_sync();
        }
        disk.lose_power(&mut self.rng);
    }
}
