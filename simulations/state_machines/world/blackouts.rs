//! Blackouts: all nodes lose power at once, and restart from their disks. One disk may be lost, corrupted, full or
//! outdated, or come back late. By default, everything that was acknowledged must survive. If a disk is destroyed in the
//! same moment, all values must, and everything else that was acknowledged before the last sync of the other disks.
use std::collections::BTreeMap;
use std::ops::Range;

use rand::Rng;

use orbweb_members::quorum::Quorum;
use orbweb_members::restart::{PeerReport, RecoveryStep, next_step};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;
use orbweb_slots::disk::SyncPolicy;
use orbweb_wal::DataDirContents;

use super::disks::{SYNC_DURATION_MS_MAX, SYNC_INTERVAL_MS};
use super::membership::{State, node_id};
use super::{Node, SimEvent, World};
use crate::checkers::epochs::EpochChecker;
use crate::checkers::{disks, durability};
use simulator::disk::Disk;

/// Interval between two blackouts.
const BLACKOUT_INTERVAL_MS: Range<u64> = 1_500..4_000;
/// The nodes are ready within this time after a blackout.
const RECOVERY_MS: u64 = 5_000;
/// How long restarting nodes wait for each other.
const PEER_WAIT_MS: u64 = 1_500;
/// A disk that comes back late does so within this time.
const LATE_MS: Range<u64> = 6_000..9_000;
/// Interval at which a waiting node checks for the others.
const POLL_INTERVAL_MS: u64 = 50;

/// The fault of one disk in a blackout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DiskFault {
    Healthy,
    Wiped,
    Corrupted,
    Outdated,
    Full,
    Late,
}

/// A node that has power again, and waits for the others.
pub(super) struct RecoveringNode {
    pub(super) quorum: Quorum,
    since: u64,
    contents: DataDirContents,
}

/// The state of the blackouts of a run.
#[derive(Default)]
pub(super) struct Power {
    pub(super) waiting: BTreeMap<usize, RecoveringNode>,
    /// An earlier state of a disk.
    old_disk: Option<(usize, Disk)>,
    /// Whether a node came back after the others had continued without it. Publications may then be duplicated.
    pub(super) was_late: bool,
    /// Whether a disk was destroyed while no other one was complete. Its slots then wait for an operator.
    pub(super) needs_operator: bool,
    /// The intervals in which all nodes were down or waiting for each other. The last one may still be open.
    outages: Vec<Range<u64>>,
    epochs: EpochChecker,
    /// When the values of each node were to expire before it lost power.
    deadlines: BTreeMap<usize, disks::Deadlines>,
}

impl Power {
    /// The cluster's total uptime at time `at`.
    pub(super) fn uptime_ms(&self, at: u64) -> u64 {
        let before = self.outages.iter().filter(|outage| outage.start < at);
        at - before.map(|outage| outage.end.min(at) - outage.start).sum::<u64>()
    }

    /// Whether some nodes still wait for others before they restore their disks. Nodes that have already started hold
    /// back meanwhile, as `ClusterStateBuilder` makes them do. Otherwise they
    /// would claim slots whose latest data is only on such a disk.
    pub(super) fn is_recovering(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether there has been a blackout.
    pub(super) fn had_outage(&self) -> bool {
        !self.outages.is_empty()
    }
}

impl World {
    /// Schedules a power loss of all nodes, once the cluster is fully replicated.
    pub(super) fn blackout(&mut self) -> anyhow::Result<()> {
        if self.now + RECOVERY_MS > self.config.fault_phase_ms {
            return Ok(());
        }
        if !self.is_healthy() || self.nodes.len() < self.config.nodes {
            self.schedule(SimEvent::Blackout, POLL_INTERVAL_MS);
            return Ok(());
        }
        let all: Vec<usize> = self.nodes.values().map(|node| node.number).collect();
        let chosen = all[self.rng.random_range(0..all.len())];
        let disk_faults = [
            DiskFault::Healthy,
            DiskFault::Wiped,
            DiskFault::Corrupted,
            DiskFault::Outdated,
            DiskFault::Full,
            DiskFault::Late,
        ];
        let mut disk_fault = disk_faults[self.rng.random_range(0..disk_faults.len())];
        if disk_fault == DiskFault::Late
            && self.now + LATE_MS.end + RECOVERY_MS > self.config.fault_phase_ms
        {
            disk_fault = DiskFault::Wiped;
        }
        self.power.was_late |= disk_fault == DiskFault::Late;
        if disk_fault == DiskFault::Full {
            self.disks.by_node[&chosen].set_free_bytes(Some(self.rng.random_range(0..2_000)));
            self.disks.full = Some(chosen);
        }
        // The newest replicas must be synced, too. Nodes that sync before they acknowledge report a replica only after
        // the sync.
        let sync_delay_ms = match self.config.sync_policy {
            SyncPolicy::Periodic => SYNC_INTERVAL_MS + SYNC_DURATION_MS_MAX,
            SyncPolicy::BeforeAcknowledgement | SyncPolicy::BeforeCommit => 0,
        };
        let delay_ms = sync_delay_ms + self.rng.random_range(0..500);
        self.schedule(SimEvent::PowerLoss(chosen, disk_fault as u8), delay_ms);
        Ok(())
    }

    /// All nodes lose power now. `chosen` is the node whose disk gets the fault.
    pub(super) fn lose_power(&mut self, chosen: usize, disk_fault: u8) -> anyhow::Result<()> {
        let is = |one: DiskFault| one as u8 == disk_fault;
        self.log(format_args!("all nodes lose power; n{chosen} has disk fault {disk_fault}"));
        self.outcome.mark("blackout", 1);
        self.excuse_unsynced(
            [DiskFault::Wiped, DiskFault::Corrupted, DiskFault::Outdated].into_iter().any(is),
        );
        let all: Vec<(Incarnation, usize)> =
            self.nodes.iter().map(|(node, n)| (*node, n.number)).collect();
        self.disks.logs.clear();
        self.disks.syncing.clear();
        self.power.outages.push(self.now..u64::MAX);
        self.power.epochs.check(&self.clients.channels, self.config.slots, self.now)?;
        self.disks.full = None;
        let outage_ms = self.rng.random_range(50..1_000);
        for (node, number) in all {
            let deadlines =
                disks::Deadlines::of(&self.nodes[&node].machine, self.config.slots, self.now);
            self.power.deadlines.insert(number, deadlines);
            self.remove_node(node);
            self.power_off_disk(number);
            let mut delay_ms = outage_ms + self.rng.random_range(0..1_000);
            if number == chosen {
                let old = self.power.old_disk.take().filter(|(owner, _)| *owner == number);
                if is(DiskFault::Corrupted) {
                    self.damage_disk(number)?;
                } else if is(DiskFault::Wiped) {
                    self.disks.by_node.insert(number, Disk::default());
                } else if is(DiskFault::Outdated) {
                    let old = old.map(|(_, disk)| disk).unwrap_or_default();
                    self.disks.by_node.insert(number, old);
                } else if is(DiskFault::Late) {
                    delay_ms = self.rng.random_range(LATE_MS);
                }
            }
            self.schedule(SimEvent::PowerOn(number), delay_ms);
        }
        let snapshot_node = self.rng.random_range(0..self.config.nodes);
        self.power.old_disk =
            self.disks.by_node.get(&snapshot_node).map(|disk| (snapshot_node, disk.snapshot()));
        let delay_ms = self.rng.random_range(BLACKOUT_INTERVAL_MS) + RECOVERY_MS;
        self.schedule(SimEvent::Blackout, delay_ms);
        Ok(())
    }

    /// Informs the checkers of the data that a power loss may destroy. `destroys_disk`: one disk loses synced data, too.
    fn excuse_unsynced(&mut self, destroys_disk: bool) {
        match self.config.sync_policy {
            SyncPolicy::Periodic => {
                let synced_at = self.now.saturating_sub(SYNC_INTERVAL_MS + SYNC_DURATION_MS_MAX);
                self.clients.channels.record_unsynced_since(synced_at);
                self.clients.unacknowledge_messages_since(synced_at);
                self.clients.unacknowledge_values_since(synced_at);
                self.observe_unsynced_loss();
                self.power.needs_operator |= destroys_disk;
            }
            SyncPolicy::BeforeAcknowledgement => {
                let complete_at = |node: &Node| self.disks.complete_at.get(&node.number).copied();
                let synced_at = self.nodes.values().map(complete_at).min().flatten().unwrap_or(0);
                self.clients.channels.record_unsynced_since(synced_at);
                if destroys_disk {
                    self.clients.unacknowledge_messages_since(synced_at);
                } else {
                    self.outcome.mark("blackout without an excuse", 1);
                }
            }
            SyncPolicy::BeforeCommit => {}
        }
    }

    /// One node has lost power, whether it was running or still waiting for others.
    pub(super) fn power_off(&mut self, number: usize) {
        self.power.waiting.remove(&number);
        self.power_off_disk(number);
    }

    /// A node has power again, and reads its disk.
    pub(super) fn power_on(&mut self, number: usize) -> anyhow::Result<()> {
        let mut contents = DataDirContents::read(self.disks.by_node.entry(number).or_default())?;
        let DataDirContents { on_disk: recovered, corrupt: damaged, .. } = &mut contents;
        recovered.require_membership_for_votes();
        self.outcome.mark("damaged file", damaged.len() as u64);
        if self.disks.originals.contains_key(&number) {
            recovered.mark_runs_incomplete();
        }
        let quorum = self.new_quorum(number, Some(recovered));
        self.power.waiting.insert(number, RecoveringNode { quorum, since: self.now, contents });
        self.recover(number)
    }

    /// Starts a node that has read its disk, when the production recovery rule allows it.
    pub(super) fn recover(&mut self, number: usize) -> anyhow::Result<()> {
        let Some(RecoveringNode { since, contents, .. }) = self.power.waiting.get(&number) else {
            return Ok(());
        };
        let recovered = &contents.on_disk;
        let peer = |number: usize, is_running: bool, uptime_ms: u64| PeerReport {
            name: node_id(number, 0).name,
            is_running,
            cluster_time_ms: Some(uptime_ms),
        };
        let uptime_ms = self.power.uptime_ms(self.now);
        let is_same_side = |other: usize| self.sides.side_of(other) == self.sides.side_of(number);
        let waiting = self.power.waiting.iter().filter(|(other, _)| is_same_side(**other));
        let waiting = waiting.map(|(n, it)| peer(*n, false, it.contents.on_disk.cluster_time_ms));
        let is_unreachable = |node: &Node| self.config.partitions && node.paused.is_some();
        let running =
            self.nodes.values().filter(|node| is_same_side(node.number) && !is_unreachable(node));
        let running =
            running.map(|node| peer(node.number, node.state != State::Joining, uptime_ms));
        let (name, may_wait) = (node_id(number, 0).name, self.now < since + PEER_WAIT_MS);
        let peers: Vec<_> = waiting.chain(running).filter(|peer| peer.name != name).collect();
        let awaited = if may_wait { &recovered.members.last_known[..] } else { &[] };
        match next_step(recovered.cluster_time_ms, awaited, &self.verdict_at_start(number), &peers)
        {
            RecoveryStep::Wait(_) => {
                self.schedule(SimEvent::Recover(number), POLL_INTERVAL_MS);
                Ok(())
            }
            RecoveryStep::Join(elapsed_ms) | RecoveryStep::Bootstrap(elapsed_ms) => {
                let Some(mut waiting) = self.power.waiting.remove(&number) else { return Ok(()) };
                waiting.contents.on_disk.add_downtime(elapsed_ms, self.config.copies.into());
                if let Some(outage) = self.power.outages.last_mut() {
                    outage.end = outage.end.min(self.now);
                }
                self.log(format_args!("n{number} restores its disk, aged by {elapsed_ms} ms"));
                let is_alone =
                    peers.is_empty() && !waiting.contents.on_disk.members.all().is_empty();
                let node =
                    self.start_with(number, is_alone, waiting.quorum, Some(waiting.contents))?;
                if let Some(before) = self.power.deadlines.remove(&number) {
                    before.check(
                        &disks::Deadlines::of(
                            &self.nodes[&node].machine,
                            self.config.slots,
                            self.now,
                        ),
                        self.now,
                    )?;
                }
                let uptime_ms = |at| self.power.uptime_ms(at);
                let started = &self.nodes[&node].machine;
                disks::check_restored(
                    started,
                    &self.clients.channels,
                    self.config.slots,
                    self.now,
                    uptime_ms,
                )
            }
        }
    }

    /// Checks the durability guarantees of disks at the end of a run.
    pub(super) fn check_blackouts(
        &mut self,
        streams: &BTreeMap<Channel, Vec<u64>>,
    ) -> anyhow::Result<()> {
        self.power.epochs.check(&self.clients.channels, self.config.slots, self.now)?;
        if !self.power.was_late {
            durability::check_no_duplicates(&self.clients.channels)?;
            durability::check_loss_announced(streams, &self.clients.channels)?;
        }
        // Without a sync before each commit, a client may have received something that was on no disk yet.
        if self.config.sync_policy == SyncPolicy::BeforeCommit && !self.power.was_late {
            let unrecovered = self.clients.unrecovered;
            anyhow::ensure!(unrecovered == 0, "I14: {unrecovered} positions were not recovered");
        }
        Ok(())
    }
}
