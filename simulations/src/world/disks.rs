//! The disks of nodes: what is written to them, and when. In some runs nodes acknowledge only what is on disks.
use std::collections::BTreeMap;

use rand::Rng;

use orbweb::data_dir::FolderContents;
use orbweb::data_dir::log::{DiskLog, Failed};
use orbweb::delivery::event::Event;
use orbweb::disk::{FORMAT, Head, Members};
use orbweb::ownership::replay::OnDisk;
use orbweb::protocol::ids::{Incarnation, NodeId};
use orbweb::protocol::time::Millis;

use super::{Due, World};
use crate::checkers::disks;
use crate::disk::{Disk, Fault};
use crate::membership::node_id;
use crate::scenario::Scenario;

/// How often nodes write, and how long a sync may take.
pub(super) const SYNC_MS: u64 = 100;
pub(super) const SYNCS_MS: u64 = 50;
/// Each so many syncs, the disk is read again and compared.
const READ_EVERY: u64 = 7;
/// Each so many syncs, the oldest file goes. Here no file gets long or old.
const TIDY_EVERY: u64 = 16;

/// One of so many syncs fails, where nodes acknowledge only what is on disks.
const FAILS_EVERY: u32 = 20;

/// The disks of a run.
#[derive(Default)]
pub(super) struct Disks {
    /// By the number of the node.
    pub(super) all: BTreeMap<usize, Disk>,
    pub(super) logs: BTreeMap<Incarnation, DiskLog<Disk>>,
    /// When each disk was last synced.
    pub(super) synced: BTreeMap<usize, u64>,
    /// Nodes that wait for their disk, and whether it must be written again then.
    pub(super) syncing: BTreeMap<Incarnation, bool>,
    /// The node whose disk is full.
    pub(super) full: Option<usize>,
    syncs: u64,
}

fn head(number: usize, slots: u16) -> Head {
    let NodeId { name: node, .. } = node_id(number, 0);
    Head { format: FORMAT, cluster: "simulated".to_owned(), slots, node, lived_ms: 0, run: 1 }
}

impl World {
    pub(super) fn has_disks(&self) -> bool {
        self.swarm.scenario == Scenario::Blackouts
    }

    /// Gives a node that starts its disk, with what was read of it.
    pub(super) fn plug_in(
        &mut self,
        node: Incarnation,
        number: usize,
        kept: OnDisk,
    ) -> anyhow::Result<()> {
        let disk = self.disks.all.entry(number).or_default().clone();
        let log = DiskLog::new(disk, head(number, self.swarm.slots), &kept)?;
        let Some(started) = self.nodes.get_mut(&node) else { return Ok(()) };
        let mut ownership = started.core.disk();
        if self.swarm.waits_for_disks {
            ownership.wait();
        }
        for (slot, kept) in kept.into_slots() {
            ownership.restore(slot, kept, Millis(self.now));
        }
        ownership.begin_journal(log.known());
        self.disks.logs.insert(node, log);
        self.plan(Due::Sync(node), SYNC_MS);
        Ok(())
    }

    /// Writes what is new to the disk of a node, as it does from time to time.
    pub(super) fn sync(&mut self, node: Incarnation) -> anyhow::Result<()> {
        if self.nodes.contains_key(&node) {
            self.plan(Due::Sync(node), SYNC_MS.max(self.tick_ms));
            self.write(node)?;
        }
        Ok(())
    }

    /// Something waits for the disk of a node.
    pub(super) fn store(&mut self, node: Incarnation) {
        match self.disks.syncing.get_mut(&node) {
            Some(again) => *again = true,
            // A node whose disk fails tries again only from time to time.
            None if self.disks.full == self.nodes.get(&node).map(|node| node.number) => {}
            None => self.plan(Due::Write(node), 1),
        }
    }

    pub(super) fn write(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let there = self.nodes.values().map(|node| node.id.name.clone()).collect();
        let stable = self.nodes.get(&node).into_iter().flat_map(|node| node.gate.stable());
        let members = Members { there, stable: stable.cloned().collect() };
        let lived_ms = self.power.lived_ms(self.now);
        let Some(written) = self.nodes.get_mut(&node) else { return Ok(()) };
        let Some(log) = self.disks.logs.get_mut(&node) else { return Ok(()) };
        if self.disks.syncing.contains_key(&node) {
            return Ok(());
        }
        let number = written.number;
        self.disks.all[&number].settle();
        self.disks.synced.insert(number, self.now);
        self.disks.syncs += 1;
        let mut ownership = written.core.disk();
        if self.disks.syncs.is_multiple_of(TIDY_EVERY) {
            ownership.write_anew(log.oldest());
        }
        let fails = self.swarm.waits_for_disks
            && self.checks_disks
            && self.disks.full != Some(number)
            && self.random.random_ratio(1, FAILS_EVERY);
        self.disks.all[&number].set_fault(fails.then_some(Fault::BrokenOnce));
        let mut awaited = None;
        loop {
            let batch = ownership.take_journal(Millis(self.now), &log.first());
            let (more, of) = (batch.more, (batch.number, batch.awaited));
            if let Err(Failed { slots, .. }) = log.write(batch.into_records(), lived_ms, &members) {
                self.outcome.mark(if fails { "failed sync" } else { "full disk" }, 1);
                ownership.note_unwritten(of.0, slots);
                break;
            }
            awaited = Some(of).filter(|(_, awaited)| *awaited).or(awaited);
            if !more {
                break;
            }
        }
        let is_sound = !fails && self.disks.full != Some(number);
        if self.disks.syncs.is_multiple_of(READ_EVERY) && is_sound && self.checks_disks {
            let FolderContents { kept, damaged, .. } =
                FolderContents::read(&self.disks.all[&number])?;
            anyhow::ensure!(damaged.is_empty() || self.power.was_off(), "damaged: {damaged:?}");
            disks::check(&kept, &written.core, self.swarm.slots)?;
            self.outcome.mark("disk read again", 1);
        }
        if let Some((batch, _)) = awaited {
            self.disks.syncing.insert(node, false);
            let wait = self.random.random_range(1..=SYNCS_MS);
            self.plan(Due::Stored(node, batch), wait);
        }
        Ok(())
    }

    /// The disk of a node has what the node waits for.
    pub(super) fn stored(&mut self, node: Incarnation, batch: u64) -> anyhow::Result<()> {
        let Some(number) = self.nodes.get(&node).map(|node| node.number) else { return Ok(()) };
        self.disks.all[&number].settle();
        self.outcome.mark("acknowledged when on disks", 1);
        if self.disks.syncing.remove(&node) == Some(true) {
            self.store(node);
        }
        self.tell(node, Event::Stored(batch))
    }

    /// All nodes have lost their power. Returns the disk of one of them as it is by now.
    pub(super) fn cut_off(&mut self, number: usize) -> Disk {
        let disk = self.disks.all.entry(number).or_default().clone();
        if self.disks.synced.get(&number).is_none_or(|at| at + SYNCS_MS <= self.now) {
            disk.settle();
        }
        disk.lose_power(&mut self.random);
        disk
    }
}
