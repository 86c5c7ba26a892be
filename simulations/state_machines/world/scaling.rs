//! Measures the cost of the state machines as a cluster grows: in a staggered start, while idle, while clients publish,
//! when a node dies or joins, when the cluster is partitioned into halves, and when it heals. Checks that the cluster
//! converges, that nothing fails, and that nodes don't send much more in a larger cluster.
//!
//! Membership changes spread in gossip rounds here, and each node misses some rounds. So views differ for a moment, as
//! they do in real clusters.
use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use orbweb_members::serving::Serving;
use orbweb_protocol::ids::Incarnation;
use rand::Rng as _;

use super::config::RunConfig;
use super::membership::{MemberInfo, State, cluster_state};
use super::{World, all_channels};
use crate::checkers::convergence;
use crate::scenario::Scenario;
use simulator::timeline::Timeline;

/// The default number of slots.
const SLOTS: u16 = 16_384;
/// Duration of the phases without membership changes.
const IDLE_MS: u64 = 5_000;
const PUBLISH_INTERVAL_MS: u64 = 5;
/// The gossip interval.
const GOSSIP_INTERVAL_MS: u64 = 100;
/// The probability that a node learns the latest changes in a round.
const GOSSIP_PROBABILITY: f64 = 0.5;
/// I16: the cost of the start, and of any other change.
const START: CostLimit = CostLimit { frames: 60, frames_per_peer: 7, claims: 3 };
const CHANGE: CostLimit = CostLimit { frames: 600, frames_per_peer: 8, claims: 3 };
/// After a partition, an owner also claims the slots again that have diverged.
const HEAL: CostLimit = CostLimit { claims: CHANGE.claims + 1, ..CHANGE };
/// Nodes start in this many groups, one per round.
const GROUPS: usize = 15;
/// How long a change may take.
const CONVERGED_WITHIN_MS: u64 = 60_000;
/// How long both halves take to detect the partition.
const PARTITION_DETECTION_MS: u64 = 600;

/// Limits on the average cost of a membership change per node.
#[derive(Clone, Copy)]
struct CostLimit {
    frames: u64,
    frames_per_peer: u64,
    /// More claims mean that slots move back and forth.
    claims: u64,
}

/// The traffic between nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TrafficStats {
    pub(super) frames: u64,
    pub(super) bytes: u64,
}

/// The cost of a membership change, until every slot has its owner and its replicas.
#[derive(Debug)]
struct ChangeCost {
    name: &'static str,
    virtual_ms: u64,
    claims: u64,
    sent: TrafficStats,
    /// Wall-clock time, including the simulator's overhead.
    wall_ms: u128,
}

/// The result for one cluster size.
#[derive(Debug)]
pub(crate) struct ScalingReport {
    nodes: usize,
    /// The traffic of all nodes during [`IDLE_MS`] of idle time.
    idle: TrafficStats,
    frames_per_publication: f64,
    changes: Vec<ChangeCost>,
}

impl fmt::Display for ScalingReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, idle, frames_per_publication, changes } = self;
        let node_seconds = *nodes as f64 * IDLE_MS as f64 / 1_000.0;
        let (frames, bytes) = (idle.frames as f64 / node_seconds, idle.bytes as f64 / node_seconds);
        writeln!(f, "{nodes} nodes: {frames_per_publication:.1} frames per publication;")?;
        writeln!(f, "an idle node sends {frames:.1} frames and {bytes:.0} bytes per second")?;
        writeln!(
            f,
            "| change | converged after | claims | frames per node | KiB per node | wall time |"
        )?;
        writeln!(f, "| --- | --- | --- | --- | --- | --- |")?;
        for ChangeCost { name, virtual_ms, claims, sent, wall_ms } in changes {
            let frames = sent.frames as f64 / *nodes as f64;
            let kib = sent.bytes as f64 / *nodes as f64 / 1_024.0;
            let seconds = *virtual_ms as f64 / 1_000.0;
            writeln!(
                f,
                "| {name} | {seconds:.1} s | {claims} | {frames:.0} | {kib:.0} | {wall_ms} ms |"
            )?;
        }
        Ok(())
    }
}

/// A cluster that is being measured.
struct MeasuredCluster {
    world: World,
    /// Whether each half sees only itself.
    is_partitioned: bool,
}

/// Measures a cluster of this many nodes.
pub(crate) fn measure(nodes: usize, seed: u64) -> anyhow::Result<ScalingReport> {
    let config = RunConfig {
        nodes,
        slots: SLOTS,
        copies: 2,
        copies_vary: false,
        zones: 0,
        channels: 100,
        capped_channels: 0,
        expiring_channels: 0,
        padding_bytes: 0,
        latency_ms: 2,
        bulk_delay_ms: 0,
        ..RunConfig::from_seed(Scenario::Moves, seed)
    };
    let world = World { checks_enabled: false, ..World::new(config, seed, Timeline::default()) };
    MeasuredCluster { world, is_partitioned: false }.measure()
}

impl MeasuredCluster {
    fn measure(mut self) -> anyhow::Result<ScalingReport> {
        let nodes = self.world.config.nodes;
        let start = self.measure_change("start in 15 groups", START, |cluster| {
            for number in 0..nodes {
                cluster.world.start(number, number == 0)?;
                if number * GROUPS / nodes != (number + 1) * GROUPS / nodes {
                    cluster.run_for(GOSSIP_INTERVAL_MS)?;
                }
            }
            Ok(())
        })?;
        for channel in all_channels(&self.world.config) {
            for _ in 0..2 {
                self.world.add_subscriber(&channel)?;
            }
        }
        self.run_for(IDLE_MS)?;

        let before = self.world.traffic;
        self.run_for(IDLE_MS)?;
        let idle = self.sent_since(before);

        let before = self.world.traffic;
        let publications = IDLE_MS / PUBLISH_INTERVAL_MS;
        for _ in 0..publications {
            self.world.advance(self.world.now + PUBLISH_INTERVAL_MS)?;
            let Some(node) = self.world.random_up_node() else { break };
            let channel = self.world.random_channel();
            self.world.publish_on(node, channel, false)?;
        }
        let frames = self.sent_since(before).frames.saturating_sub(idle.frames);
        let frames_per_publication = frames as f64 / publications as f64;
        self.run_for(IDLE_MS)?;

        let victim = self.world.up_nodes()[self.world.rng.random_range(0..nodes)];
        let death = self.measure_change("death of a node", CHANGE, |cluster| {
            cluster.world.remove_node(victim);
            Ok(())
        })?;
        self.run_for(IDLE_MS)?;
        let join = self.measure_change("join of a node", CHANGE, |it| {
            it.world.start(nodes, false).map(drop)
        })?;
        self.run_for(IDLE_MS)?;
        let partition = self.measure_change("partition into halves", CHANGE, |cluster| {
            cluster.set_partitioned(true)?;
            cluster.world.advance(cluster.world.now + PARTITION_DETECTION_MS)?;
            cluster.is_partitioned = true;
            Ok(())
        })?;
        self.run_for(IDLE_MS)?;
        let heal = self.measure_change("end of the partition", HEAL, |cluster| {
            cluster.set_partitioned(false)?;
            // Neither half is a majority, so no node has to wait outside the view.
            cluster.is_partitioned = false;
            Ok(())
        })?;
        // Some subscribers also publish when they subscribe.
        let clients = &self.world.clients;
        let (acknowledged, failed) = (clients.channels.acknowledged_count(), clients.failed);
        anyhow::ensure!(
            acknowledged >= publications && failed == 0,
            "at least {publications} were published, {acknowledged} acknowledged, {failed} failed"
        );
        let changes = vec![start, death, join, partition, heal];
        Ok(ScalingReport { nodes, idle, frames_per_publication, changes })
    }

    /// Applies a change, and waits until all nodes are up and the cluster has converged.
    fn measure_change(
        &mut self,
        name: &'static str,
        limit: CostLimit,
        apply: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<ChangeCost> {
        let (started_at, clock) = (self.world.now, Instant::now());
        let (sent, claims) = (self.world.traffic, self.claims());
        apply(self)?;
        loop {
            self.run_for(GOSSIP_INTERVAL_MS)?;
            let virtual_ms = self.world.now - started_at;
            let all_up = self.world.nodes.values().all(|node| node.state == State::Up);
            match self.check_converged() {
                Ok(()) if all_up => {
                    let claims = self.claims().saturating_sub(claims);
                    let (sent, wall_ms) = (self.sent_since(sent), clock.elapsed().as_millis());
                    let nodes = self.world.nodes.len() as u64;
                    let frames = sent.frames / nodes;
                    anyhow::ensure!(
                        frames <= limit.frames + nodes * limit.frames_per_peer,
                        "I16: the {name} cost each of {nodes} nodes {frames} frames"
                    );
                    anyhow::ensure!(
                        claims <= nodes * limit.claims,
                        "I16: the {name} took {claims} claims among {nodes} nodes"
                    );
                    return Ok(ChangeCost { name, virtual_ms, claims, sent, wall_ms });
                }
                Err(error) if virtual_ms > CONVERGED_WITHIN_MS => return Err(error),
                _ => anyhow::ensure!(virtual_ms <= CONVERGED_WITHIN_MS, "not all nodes are up"),
            }
        }
    }

    /// Advances the time while nodes gossip.
    fn run_for(&mut self, ms: u64) -> anyhow::Result<()> {
        for _ in 0..ms / GOSSIP_INTERVAL_MS {
            self.world.advance(self.world.now + GOSSIP_INTERVAL_MS)?;
            self.gossip()?;
        }
        Ok(())
    }

    /// Runs one gossip round.
    fn gossip(&mut self) -> anyhow::Result<()> {
        let actual = self.world.true_members();
        for observer in self.world.nodes.keys().copied().collect::<Vec<_>>() {
            if !self.world.rng.random_bool(GOSSIP_PROBABILITY) {
                continue;
            }
            let sees = |members: &&MemberInfo| {
                !self.is_partitioned || self.half(observer) == self.half(members.id.incarnation)
            };
            let members = actual.iter().filter(sees).cloned();
            let members: BTreeMap<Incarnation, MemberInfo> =
                members.map(|members| (members.id.incarnation, members)).collect();
            let Some(node) = self.world.nodes.get_mut(&observer) else { continue };
            if node.members != members {
                node.members = members;
                self.world.refresh_cluster_state(observer, true)?;
            }
        }
        Ok(())
    }

    fn half(&self, node: Incarnation) -> Option<usize> {
        self.world.nodes.get(&node).map(|node| node.number % 2)
    }

    /// Cuts or restores all links between the halves.
    fn set_partitioned(&mut self, partitioned: bool) -> anyhow::Result<()> {
        let nodes: Vec<Incarnation> = self.world.nodes.keys().copied().collect();
        for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(|to| (*from, *to))) {
            if self.half(from) == self.half(to) {
                continue;
            }
            match partitioned {
                true => self.world.network.set_cut(from, to, true),
                false => self.world.restore_link(from, to)?,
            }
        }
        Ok(())
    }

    /// Checks convergence: of the whole cluster, or of each half that may serve.
    fn check_converged(&self) -> anyhow::Result<()> {
        if !self.is_partitioned {
            return self.world.check_converged();
        }
        let (members, nodes) = (self.world.true_members(), self.world.reachable_nodes());
        for half in [0, 1] {
            let ours = |node: Incarnation| self.half(node) == Some(half);
            let half: Vec<MemberInfo> =
                members.iter().filter(|members| ours(members.id.incarnation)).cloned().collect();
            let machines: Vec<_> = nodes.iter().filter(|(node, _)| ours(*node)).copied().collect();
            if 2 * machines.len() >= nodes.len() {
                let last = cluster_state(&half, SLOTS, Serving::Full);
                convergence::check(&machines, &last.placement, SLOTS, last.copies)?;
            }
        }
        Ok(())
    }

    /// How many claims the live nodes have started.
    fn claims(&self) -> u64 {
        self.world
            .nodes
            .values()
            .map(|node| node.machine.ownership().counters().replication.claims_started)
            .sum()
    }

    fn sent_since(&self, before: TrafficStats) -> TrafficStats {
        let TrafficStats { frames, bytes } = self.world.traffic;
        TrafficStats { frames: frames - before.frames, bytes: bytes - before.bytes }
    }
}

/// Checks that a publication costs about as many frames with ten nodes as with four.
pub(crate) fn check_frames_per_publication() -> anyhow::Result<()> {
    let four = measure(4, 1)?;
    let ten = measure(10, 1)?;
    let [few, many] = [&four, &ten].map(|report| report.frames_per_publication);
    anyhow::ensure!(
        few > 1.0 && many < 2.0 * few,
        "frames per publication: {few} with four nodes, {many} with ten"
    );
    anyhow::ensure!(
        ten.changes.iter().all(|change| change.claims > 0),
        "a change without a claim: {ten:?}"
    );
    Ok(())
}
