//! Measures the CPU time that a node of a large cluster needs to process a node failure: for its membership snapshots,
//! and for the cluster states that the state machines receive. Each node has a production [`MemberTracker`]. Gossip itself is
//! not simulated: in each round, a node simply learns the state of half of the others.
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use orbweb_members::stall::TICK_MS;
use orbweb_membership::liveness::MemberObservation;
use orbweb_membership::member_tracker::{Inputs, MemberTracker};
use orbweb_membership::seeds::Seeds;
use orbweb_membership::{ClusterStateBuilder, MemberState, MembershipConfig, Snapshot};
use orbweb_protocol::ids::{Incarnation, NodeId, SLOTS_DEFAULT};
use orbweb_protocol::reachability::{PortStatus, ProbeResult};
use orbweb_protocol::time::Millis;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// The gossip interval that the manual recommends for hundreds of nodes.
const GOSSIP_INTERVAL_MS: u64 = 1_000;
/// A node's state reaches all others within this time.
const PROPAGATION_MS: u64 = 4 * GOSSIP_INTERVAL_MS;
/// How long each phase lasts.
const PHASE_MS: u64 = 4 * PROPAGATION_MS;

/// The mean CPU time of a node.
#[derive(Debug)]
pub(crate) struct MembershipCost {
    idle: Duration,
    with_failure: Duration,
}

impl fmt::Display for MembershipCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let idle_ms = self.idle.as_secs_f64() * 1e6 / PHASE_MS as f64;
        let failure_ms = self.with_failure.saturating_sub(self.idle).as_secs_f64() * 1e3;
        write!(
            f,
            "membership per node: {idle_ms:.1} ms of CPU per second, and {failure_ms:.1} ms more per node failure"
        )
    }
}

struct MeasuredNode {
    roster: MemberTracker,
    state_builder: ClusterStateBuilder,
    /// One for each node, in node order.
    observations: Vec<MemberObservation>,
    probe_results: Vec<ProbeResult>,
    last_snapshot: Option<Snapshot>,
}

struct MeasuredCluster {
    nodes: Vec<MeasuredNode>,
    linked: Vec<NodeId>,
    now: Millis,
    rng: StdRng,
}

/// Measures a cluster of this many nodes.
pub(crate) fn measure(nodes: usize, seed: u64) -> anyhow::Result<MembershipCost> {
    let mut cluster = MeasuredCluster::new(nodes, seed)?;
    cluster.run_phase()?;
    let idle = cluster.run_phase()?;
    cluster.kill_last();
    Ok(MembershipCost { idle, with_failure: cluster.run_phase()? })
}

impl MeasuredCluster {
    fn new(nodes: usize, seed: u64) -> anyhow::Result<Self> {
        let (mut all, mut linked) = (Vec::new(), Vec::new());
        for number in 1..=u16::try_from(nodes)? {
            let (name, incarnation) = (format!("n{number}").parse()?, Incarnation(number.into()));
            let id = NodeId { name, incarnation };
            let address = SocketAddr::from(([10, 0, 0, 1], number));
            let mut config = MembershipConfig::new(id.clone(), 1, address);
            config.detector.gossip_interval = Duration::from_millis(GOSSIP_INTERVAL_MS);
            let state_builder = ClusterStateBuilder::new(SLOTS_DEFAULT);
            let tracker = MemberTracker::new(&config);
            all.push(MeasuredNode {
                roster: tracker,
                state_builder,
                observations: vec![],
                probe_results: vec![],
                last_snapshot: None,
            });
            linked.push(id);
        }
        Ok(Self { nodes: all, linked, now: Millis(0), rng: StdRng::seed_from_u64(seed) })
    }

    /// Kills the last node. The others detect it through their liveness connections.
    fn kill_last(&mut self) {
        self.nodes.pop();
        let Some(node) = self.linked.pop() else { return };
        for measured in &mut self.nodes {
            let (node, port) = (node.clone(), PortStatus::Refused);
            measured.probe_results.push(ProbeResult { node, port, link_responds: false });
            measured.observations.truncate(self.linked.len());
            measured.roster.mark_changed(self.now);
        }
    }

    /// Runs one phase, after which every view must contain all nodes. Returns the mean CPU time of a node.
    fn run_phase(&mut self) -> anyhow::Result<Duration> {
        let mut elapsed = Duration::ZERO;
        for _ in 0..PHASE_MS / TICK_MS {
            if self.now.0.is_multiple_of(GOSSIP_INTERVAL_MS) {
                self.gossip();
            }
            self.now = self.now + TICK_MS;
            let started_at = Instant::now();
            for measured in &mut self.nodes {
                measured.tick(&self.linked, self.now);
            }
            elapsed += started_at.elapsed();
        }
        let nodes = self.nodes.len();
        let sees_all = |it: &MeasuredNode| {
            it.last_snapshot.as_ref().is_some_and(|last| last.view.len() == nodes)
        };
        anyhow::ensure!(
            self.nodes.iter().all(sees_all),
            "some of the {nodes} nodes have an incomplete view"
        );
        Ok(elapsed / u32::try_from(nodes)?)
    }

    fn gossip(&mut self) {
        let announced = |it: &MeasuredNode| MemberObservation {
            generation: 1,
            member: Arc::new(it.roster.me().clone()),
        };
        let announced: Vec<MemberObservation> = self.nodes.iter().map(announced).collect();
        let reaches_all = self.now.0.is_multiple_of(PROPAGATION_MS);
        for measured in &mut self.nodes {
            measured.observations.extend_from_slice(&announced[measured.observations.len()..]);
            for (known, new) in measured.observations.iter_mut().zip(&announced) {
                if (reaches_all || self.rng.random_bool(0.5)) && known != new {
                    *known = new.clone();
                    measured.roster.mark_changed(self.now);
                }
            }
        }
    }
}

impl MeasuredNode {
    /// Does the work that a node's tasks do on each tick.
    fn tick(&mut self, linked: &[NodeId], now: Millis) {
        if self.roster.is_throttled(now) && self.probe_results.is_empty() {
            return;
        }
        let (probe_results, seeds) = (&std::mem::take(&mut self.probe_results), &Seeds::default());
        let (observations, state) = (&self.observations, MemberState::Up);
        let inputs = Inputs { observations, linked, probe_results, seeds, state, healthy: true };
        let snapshot = self.roster.observe(now, inputs);
        if self.last_snapshot.as_ref() != Some(&snapshot) {
            self.state_builder.observe(&snapshot, now);
            self.last_snapshot = Some(snapshot);
            self.roster.mark_changed(now);
        }
    }
}
