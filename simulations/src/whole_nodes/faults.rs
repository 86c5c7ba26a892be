//! Fault injection for scenarios: the network, clocks, disks, processes and client connections.
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use rand::Rng;
use rand::seq::SliceRandom as _;
use tokio::time::sleep;

use super::Cluster;
use super::disks::DiskDamage;
use super::pause_switch::PauseSwitch;
use crate::harness::clock;
use crate::harness::conditions::{Conditions, Direction, NetworkQuality};
use crate::harness::event_log::RunEvent;
use crate::harness::setup::node_name;
use simulator::disk::Fault;

/// The maximum drift of a monotonic clock, in parts per thousand.
const DRIFT_PER_MILLE_MAX: i64 = 100;
/// The maximum offset of a wall clock, in milliseconds.
const WALL_OFFSET_MS_MAX: i64 = 3_600_000;

impl Cluster {
    /// Severs all client connections at once. With `half_open`, the nodes don't notice.
    pub(crate) fn sever_clients(&self, half_open: bool) {
        self.endpoints.sever_connections(half_open);
        self.trace.log(format_args!("all client connections severed, half-open: {half_open}"));
        self.event_log.record(RunEvent::ClientsSevered);
    }

    /// Stalls some clients: they stop reading and sending, but keep their connections.
    pub(crate) fn stall_clients(&mut self) {
        let mut clients: Vec<usize> = (0..self.setup.clients).collect();
        clients.shuffle(&mut self.rng);
        clients.truncate(self.rng.random_range(1..=self.setup.clients / 2));
        self.trace.log(format_args!("clients {clients:?} stalled"));
        self.stalled_clients.send_replace(clients.into_iter().collect());
    }

    /// Resumes all stalled clients.
    pub(crate) fn resume_clients(&self) {
        self.trace.log("all clients resumed");
        self.stalled_clients.send_replace(BTreeSet::new());
    }

    /// Gives each machine a random clock drift and offset. Must be called before any node starts.
    pub(super) fn skew_clocks(&mut self) {
        for machine in 0..clock::MACHINES {
            clock::set_drift(
                machine,
                self.rng.random_range(-DRIFT_PER_MILLE_MAX..=DRIFT_PER_MILLE_MAX),
            );
            self.randomize_wall_clock(machine);
        }
    }

    /// Gives a machine's wall clock a new random offset.
    pub(crate) fn randomize_wall_clock(&mut self, machine: usize) {
        let offset_ms = self.rng.random_range(-WALL_OFFSET_MS_MAX..=WALL_OFFSET_MS_MAX);
        clock::set_wall_offset(machine, offset_ms);
        self.trace
            .log(format_args!("the clock of {} is offset by {offset_ms} ms", node_name(machine)));
    }

    /// Pauses a node's process.
    pub(crate) fn pause(&self, node: usize) {
        self.update_conditions(|conditions| _ = conditions.paused.insert(node));
        self.trace.log(format_args!("{} paused", node_name(node)));
    }

    /// Resumes a paused node.
    pub(crate) fn resume(&self, node: usize) {
        self.update_conditions(|conditions| _ = conditions.paused.remove(&node));
        self.trace.log(format_args!("{} resumed", node_name(node)));
    }

    /// Damages the disk of a machine that is off.
    pub(crate) fn damage_disk(&self, node: usize, damage: DiskDamage) {
        self.disks.borrow_mut().damage(node, damage);
        self.note(format_args!("{} {damage}", node_name(node)));
    }

    /// Backs up all disks, so that one of them can be restored later.
    pub(crate) fn back_up_disks(&self) {
        self.disks.borrow_mut().back_up();
        self.note("all disks are backed up");
    }

    /// Sets or clears the fault of a machine's disk.
    pub(crate) fn set_disk_fault(&self, node: usize, fault: Option<Fault>) {
        self.disks.borrow_mut().set_fault(node, fault);
        self.note(format_args!("the disk of {} has the fault {fault:?}", node_name(node)));
    }

    /// Blocks the link between two nodes.
    pub(crate) fn block_link(&self, one: usize, other: usize) {
        self.update_conditions(|conditions| conditions.block_link(one, other));
        self.trace.log(format_args!(
            "link between {} and {} blocked",
            node_name(one),
            node_name(other)
        ));
    }

    /// Adds latency to the link between two nodes.
    pub(crate) fn slow_link(&self, one: usize, other: usize, extra_ms: u64) {
        self.update_conditions(|conditions| conditions.slow_link(one, other, extra_ms));
        let names = (node_name(one), node_name(other));
        self.trace
            .log(format_args!("{extra_ms} ms extra latency between {} and {}", names.0, names.1));
    }

    /// Limits the bandwidth of all links.
    pub(crate) fn narrow_links(&self, bytes_per_ms: u64) {
        self.update_conditions(|conditions| conditions.bytes_per_ms = Some(bytes_per_ms));
        self.trace.log(format_args!("each link carries {bytes_per_ms} kB per second"));
    }

    /// The owner of a random channel.
    pub(crate) async fn random_owner(&mut self) -> anyhow::Result<usize> {
        let number = self.rng.random_range(0..self.setup.channels);
        self.owner_of(self.setup.channel(number).as_str()).await
    }

    /// Two distinct random nodes.
    pub(crate) fn random_pair(&mut self) -> (usize, usize) {
        let mut nodes = self.running();
        nodes.shuffle(&mut self.rng);
        (nodes[0], nodes[1])
    }

    /// Partitions a set of nodes from the rest of the cluster.
    pub(crate) fn partition(&self, side: &[usize], direction: Direction) {
        self.update_conditions(|conditions| {
            conditions.partition(side, self.setup.machines(), direction)
        });
        let names: Vec<String> = side.iter().map(|node| node_name(*node)).collect();
        self.trace.log(format_args!("{names:?} partitioned: {direction:?}"));
    }

    /// Sleeps for a random number of milliseconds. The time is capped so that no client misses more publications than
    /// one recovery reply holds.
    pub(crate) async fn sleep_random_ms(&mut self, range: RangeInclusive<u64>) {
        let duration_ms = self.rng.random_range(range);
        sleep(Duration::from_millis(duration_ms.min(self.setup.outage_ms_max()))).await;
    }

    /// Clears all network faults and pauses. The network quality stays as it is.
    pub(crate) fn heal(&self) {
        self.update_conditions(|conditions| {
            *conditions = Conditions::without_faults(conditions.quality)
        });
        self.trace.log("network healed");
    }

    /// Makes work take time: each engine needs a millisecond for this many bytes that its node sends.
    pub(crate) fn slow_down(&self, bytes_per_ms: u64) {
        self.update_conditions(|conditions| conditions.work_bytes_per_ms = Some(bytes_per_ms));
        self.trace.log(format_args!("engines slowed down to {bytes_per_ms} bytes per ms"));
    }

    pub(crate) fn set_network_quality(&self, quality: NetworkQuality) {
        self.update_conditions(|conditions| conditions.quality = quality);
        self.trace.log(format_args!("{quality:?}"));
    }

    /// Replaces the network conditions, and pauses or resumes nodes accordingly.
    pub(crate) fn set_conditions(&self, conditions: Conditions) {
        let before = self.network.conditions();
        if conditions != before {
            self.network.set_conditions(conditions.clone());
            self.apply_pauses(&before.paused, &conditions.paused);
            self.trace.log_verbose(format_args!("{conditions:?}"));
            self.event_log.record(RunEvent::Conditions(conditions));
        }
    }

    fn apply_pauses(&self, before: &BTreeSet<usize>, after: &BTreeSet<usize>) {
        let switches = self.pause_switches.borrow();
        after.difference(before).filter_map(|node| switches.get(node)).for_each(PauseSwitch::pause);
        before
            .difference(after)
            .filter_map(|node| switches.get(node))
            .for_each(PauseSwitch::resume);
        self.paused_nodes.send_if_modified(|paused| {
            paused.clone_from(after);
            before != after
        });
    }

    pub(super) fn update_conditions(&self, update: impl FnOnce(&mut Conditions)) {
        let mut conditions = self.network.conditions();
        update(&mut conditions);
        self.set_conditions(conditions);
    }
}
