//! All nodes lose their power at once, and come back, each with what its disk has. One of the disks may be lost, damaged,
//! full or old, or come back late. What was acknowledged before the last sync must be there again.
use std::collections::BTreeMap;
use std::ops::Range;

use rand::Rng;

use orbweb::api::{NodeReport, NodeState};
use orbweb::config::{Config, Partition};
use orbweb::data_dir::FolderContents;
use orbweb::ownership::replay::OnDisk;
use orbweb::protocol::channel::Channel;
use orbweb::protocol::ids::Incarnation;
use orbweb::upkeep::enough::Enough;
use orbweb::upkeep::recovery::{RecoveryStep, step};

use super::disks::{SYNC_MS, SYNCS_MS};
use super::{Due, Node, World};
use crate::checkers::epochs::Epochs;
use crate::checkers::{disks, kept};
use crate::disk::Disk;
use crate::membership::{State, node_id};

/// Between two blackouts.
const BLACKOUT_EVERY_MS: Range<u64> = 1_500..4_000;
/// The nodes are ready within this time after a blackout.
const BACK_MS: u64 = 5_000;
/// How long nodes wait for each other.
const WAIT_MS: u64 = 1_500;
/// A disk that comes back late does so within this time.
const LATE_MS: Range<u64> = 6_000..9_000;
/// How often a waiting node looks for the others.
const LOOK_MS: u64 = 50;

/// The fate of one disk when all lose their power.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fate {
    Fine,
    Wiped,
    Flipped,
    Old,
    Full,
    Late,
}

/// A node that is on again, and waits for the others.
struct Waiting {
    since: u64,
    kept: OnDisk,
}

/// The power supply of a run.
#[derive(Default)]
pub(super) struct Power {
    waiting: BTreeMap<usize, Waiting>,
    /// An earlier state of a disk.
    old: Option<(usize, Disk)>,
    /// Whether a node came back after others had gone on without it. Then publications may come twice.
    pub(super) was_late: bool,
    /// The times when all nodes were down, or waited for each other. The last one may not be over.
    outages: Vec<Range<u64>>,
    epochs: Epochs,
}

impl Power {
    /// How long the cluster had lived at some time.
    pub(super) fn lived_ms(&self, at: u64) -> u64 {
        let before = self.outages.iter().filter(|off| off.start < at);
        at - before.map(|off| off.end.min(at) - off.start).sum::<u64>()
    }

    /// Whether nodes still wait for others before they use their disks. Those that have begun hold back meanwhile, as
    /// `Lookout` has them do: otherwise they'd take slots whose latest data only such a disk has.
    pub(super) fn holds_back(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether all nodes were down before.
    pub(super) fn was_off(&self) -> bool {
        !self.outages.is_empty()
    }
}

impl World {
    /// Lets all nodes lose their power soon, if all copies are there by now.
    pub(super) fn blackout(&mut self) -> anyhow::Result<()> {
        if self.now + BACK_MS > self.swarm.faulty_ms {
            return Ok(());
        }
        if !self.is_whole() || self.nodes.len() < self.swarm.nodes {
            self.plan(Due::Blackout, LOOK_MS);
            return Ok(());
        }
        let all: Vec<usize> = self.nodes.values().map(|node| node.number).collect();
        let chosen = all[self.random.random_range(0..all.len())];
        let fates = [Fate::Fine, Fate::Wiped, Fate::Flipped, Fate::Old, Fate::Full, Fate::Late];
        let mut fate = fates[self.random.random_range(0..fates.len())];
        if fate == Fate::Late && self.now + LATE_MS.end + BACK_MS > self.swarm.faulty_ms {
            fate = Fate::Wiped;
        }
        self.power.was_late |= fate == Fate::Late;
        if fate == Fate::Full {
            self.disks.all[&chosen].set_room(Some(self.random.random_range(0..2_000)));
            self.disks.full = Some(chosen);
        }
        // The copies that were made last must be synced, too. Nodes that wait for their disks tell of them only then.
        let synced = if self.swarm.waits_for_disks { 0 } else { SYNC_MS + SYNCS_MS };
        let wait = synced + self.random.random_range(0..500);
        self.plan(Due::PowerLoss(chosen, fate as u8), wait);
        Ok(())
    }

    /// All nodes lose their power now. `chosen` is the node whose disk has a fate.
    pub(super) fn lose_power(&mut self, chosen: usize, fate: u8) -> anyhow::Result<()> {
        let is = |one: Fate| one as u8 == fate;
        self.log(format_args!("all lose their power; n{chosen} has fate {fate}"));
        self.outcome.mark("blackout", 1);
        if !self.swarm.waits_for_disks {
            self.clients.forget_since(self.now.saturating_sub(SYNC_MS + SYNCS_MS));
        }
        let all: Vec<(Incarnation, usize)> =
            self.nodes.iter().map(|(node, n)| (*node, n.number)).collect();
        self.disks.logs.clear();
        self.disks.syncing.clear();
        self.power.outages.push(self.now..u64::MAX);
        self.power.epochs.check(&self.clients, self.swarm.slots, self.now)?;
        self.disks.full = None;
        let off_ms = self.random.random_range(50..1_000);
        for (node, number) in all {
            self.remove(node);
            let disk = self.cut_off(number);
            let mut wait = off_ms + self.random.random_range(0..1_000);
            if number == chosen {
                let old = self.power.old.take().filter(|(of, _)| *of == number);
                if is(Fate::Flipped) {
                    disk.flip(&mut self.random);
                } else if is(Fate::Wiped) {
                    self.disks.all.insert(number, Disk::default());
                } else if is(Fate::Old) {
                    let old = old.map(|(_, disk)| disk).unwrap_or_default();
                    self.disks.all.insert(number, old);
                } else if is(Fate::Late) {
                    wait = self.random.random_range(LATE_MS);
                }
            }
            self.plan(Due::PowerOn(number), wait);
        }
        let keeps = self.random.random_range(0..self.swarm.nodes);
        self.power.old = self.disks.all.get(&keeps).map(|disk| (keeps, disk.copy()));
        let wait = self.random.random_range(BLACKOUT_EVERY_MS) + BACK_MS;
        self.plan(Due::Blackout, wait);
        Ok(())
    }

    /// One node has lost its power, whether it ran or still waited for others.
    pub(super) fn power_off(&mut self, number: usize) {
        self.power.waiting.remove(&number);
        self.cut_off(number);
    }

    /// A node has power again, and reads its disk.
    pub(super) fn power_on(&mut self, number: usize) -> anyhow::Result<()> {
        let FolderContents { kept, damaged, .. } =
            FolderContents::read(self.disks.all.entry(number).or_default())?;
        self.outcome.mark("damaged file", damaged.len() as u64);
        self.power.waiting.insert(number, Waiting { since: self.now, kept });
        self.recover(number)
    }

    /// Lets a node that has read its disk start, by the rule that nodes ship with.
    pub(super) fn recover(&mut self, number: usize) -> anyhow::Result<()> {
        let Some(Waiting { since, kept }) = self.power.waiting.get(&number) else { return Ok(()) };
        let report = |number: usize, state: NodeState, lived_ms: u64| {
            let silent = NodeReport::silent(node_id(number, 0), String::new(), None);
            NodeReport { state, lived_ms: Some(lived_ms), ..silent }
        };
        let lived_ms = self.power.lived_ms(self.now);
        let is_near = |other: usize| self.parts.of(other) == self.parts.of(number);
        let waiting = self.power.waiting.iter().filter(|(other, _)| is_near(**other));
        let waiting = waiting.map(|(n, it)| report(*n, NodeState::Joining, it.kept.lived_ms));
        let is_silent = |node: &Node| self.swarm.splits && node.paused.is_some();
        let running = self.nodes.values().filter(|node| is_near(node.number) && !is_silent(node));
        let running = running.map(|node| match node.state {
            State::Joining => report(node.number, NodeState::Joining, lived_ms),
            _ => report(node.number, NodeState::Up, lived_ms),
        });
        let reports: Vec<NodeReport> = waiting.chain(running).collect();
        let (name, patient) = (node_id(number, 0).name, self.now < since + WAIT_MS);
        let partition = if self.swarm.majority { Partition::Majority } else { Partition::Serve };
        let enough =
            Enough::of(&Config { copies: self.swarm.copies, partition, ..Config::default() });
        match step(&name, (kept.lived_ms, &kept.members), &reports, (patient, enough)) {
            RecoveryStep::Wait(_) => {
                self.plan(Due::Recover(number), LOOK_MS);
                Ok(())
            }
            RecoveryStep::Join(passed) | RecoveryStep::Begin(passed) => {
                let Some(mut waiting) = self.power.waiting.remove(&number) else { return Ok(()) };
                waiting.kept.age(passed, self.swarm.copies.into());
                if let Some(off) = self.power.outages.last_mut() {
                    off.end = off.end.min(self.now);
                }
                self.log(format_args!("n{number} uses its disk, which is {passed} ms older"));
                let node = self.start_with(number, false, Some(waiting.kept))?;
                let lived_ms = |at| self.power.lived_ms(at);
                let started = &self.nodes[&node].core;
                disks::check_fresh(started, &self.clients, self.swarm.slots, self.now, lived_ms)
            }
        }
    }

    /// Checks the promises of disks at the end of a run.
    pub(super) fn check_power(
        &mut self,
        streams: &BTreeMap<Channel, Vec<u64>>,
    ) -> anyhow::Result<()> {
        self.power.epochs.check(&self.clients, self.swarm.slots, self.now)?;
        if !self.power.was_late {
            kept::check_once(&self.clients)?;
            kept::check_loss_told(streams, &self.clients)?;
        }
        // Otherwise a client may have seen what no disk had yet.
        if self.swarm.waits_for_disks && !self.power.was_late {
            let unrecovered = self.clients.unrecovered;
            anyhow::ensure!(unrecovered == 0, "I14: {unrecovered} positions were not recovered");
        }
        Ok(())
    }
}
