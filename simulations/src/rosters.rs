//! Measures the CPU that a node of a large cluster needs to learn of a death: for its snapshots, and for the outlooks
//! that the cores get. Each node has the roster of a real one. Gossip itself is left out: in each round, a node just
//! learns what half of the others say.
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use orbweb::membership::liveness::Sighting;
use orbweb::membership::roster::{Inputs, Roster};
use orbweb::membership::seeds::Seeds;
use orbweb::membership::stall::TICK_MS;
use orbweb::membership::{Lookout, MemberState, MembershipConfig, Snapshot};
use orbweb::ownership::serving::{Degraded, ServingGate};
use orbweb::protocol::contact::{Finding, PortAnswer};
use orbweb::protocol::ids::{Incarnation, NodeId, SLOTS_DEFAULT};
use orbweb::protocol::time::Millis;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// The pause between two rounds of gossip that the manual names for hundreds of nodes.
const ROUND_MS: u64 = 1_000;
/// After this time at the latest, all have heard what a node says.
const NEWS_MS: u64 = 4 * ROUND_MS;
/// How long each phase lasts.
const PHASE_MS: u64 = 4 * NEWS_MS;

/// The mean CPU time of a node.
#[derive(Debug)]
pub(crate) struct RosterCost {
    rest: Duration,
    death: Duration,
}

impl fmt::Display for RosterCost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rest_ms = self.rest.as_secs_f64() * 1e6 / PHASE_MS as f64;
        let death_ms = self.death.saturating_sub(self.rest).as_secs_f64() * 1e3;
        write!(
            f,
            "membership of a node: {rest_ms:.1} ms of CPU a second, and {death_ms:.1} ms more for a death"
        )
    }
}

struct Watcher {
    roster: Roster,
    lookout: Lookout,
    /// Of all nodes, in their order.
    sightings: Vec<Sighting>,
    findings: Vec<Finding>,
    last: Option<Snapshot>,
}

struct Watchers {
    all: Vec<Watcher>,
    linked: Vec<NodeId>,
    now: Millis,
    random: StdRng,
}

/// Measures a cluster of so many nodes.
pub(crate) fn measure(nodes: usize, seed: u64) -> anyhow::Result<RosterCost> {
    let mut cluster = Watchers::new(nodes, seed)?;
    cluster.pass()?;
    let rest = cluster.pass()?;
    cluster.kill_last();
    Ok(RosterCost { rest, death: cluster.pass()? })
}

impl Watchers {
    fn new(nodes: usize, seed: u64) -> anyhow::Result<Self> {
        let (mut all, mut linked) = (Vec::new(), Vec::new());
        for number in 1..=u16::try_from(nodes)? {
            let (name, incarnation) = (format!("n{number}").parse()?, Incarnation(number.into()));
            let id = NodeId { name, incarnation };
            let address = SocketAddr::from(([10, 0, 0, 1], number));
            let mut config = MembershipConfig::new(id.clone(), 1, address);
            config.detector.gossip_interval = Duration::from_millis(ROUND_MS);
            let lookout = Lookout::new(SLOTS_DEFAULT, ServingGate::new(Degraded::Half));
            let roster = Roster::new(&config);
            all.push(Watcher { roster, lookout, sightings: vec![], findings: vec![], last: None });
            linked.push(id);
        }
        Ok(Self { all, linked, now: Millis(0), random: StdRng::seed_from_u64(seed) })
    }

    /// The others notice it by their lifelines.
    fn kill_last(&mut self) {
        self.all.pop();
        let Some(node) = self.linked.pop() else { return };
        for watcher in &mut self.all {
            let (node, port) = (node.clone(), PortAnswer::Refused);
            watcher.findings.push(Finding { node, port, link_answers: false });
            watcher.sightings.truncate(self.linked.len());
            watcher.roster.stir(self.now);
        }
    }

    /// Lets a phase pass, after which all must have all in their views. Returns the mean CPU time of a node.
    fn pass(&mut self) -> anyhow::Result<Duration> {
        let mut took = Duration::ZERO;
        for _ in 0..PHASE_MS / TICK_MS {
            if self.now.0.is_multiple_of(ROUND_MS) {
                self.gossip();
            }
            self.now = self.now + TICK_MS;
            let began = Instant::now();
            self.all.iter_mut().for_each(|watcher| watcher.tick(&self.linked, self.now));
            took += began.elapsed();
        }
        let nodes = self.all.len();
        let sees_all = |it: &Watcher| it.last.as_ref().is_some_and(|last| last.view.len() == nodes);
        anyhow::ensure!(self.all.iter().all(sees_all), "not all of {nodes} nodes see all");
        Ok(took / u32::try_from(nodes)?)
    }

    fn gossip(&mut self) {
        let said =
            |it: &Watcher| Sighting { generation: 1, member: Arc::new(it.roster.me().clone()) };
        let said: Vec<Sighting> = self.all.iter().map(said).collect();
        let all_hear = self.now.0.is_multiple_of(NEWS_MS);
        for watcher in &mut self.all {
            watcher.sightings.extend_from_slice(&said[watcher.sightings.len()..]);
            for (known, new) in watcher.sightings.iter_mut().zip(&said) {
                if (all_hear || self.random.random_bool(0.5)) && known != new {
                    *known = new.clone();
                    watcher.roster.stir(self.now);
                }
            }
        }
    }
}

impl Watcher {
    /// Does what the tasks of a node do at a tick.
    fn tick(&mut self, linked: &[NodeId], now: Millis) {
        if self.roster.rests(now) && self.findings.is_empty() {
            return;
        }
        let (findings, seeds) = (&std::mem::take(&mut self.findings), &Seeds::default());
        let (sightings, state) = (&self.sightings, MemberState::Up);
        let inputs = Inputs { sightings, linked, findings, seeds, state, healthy: true };
        let snapshot = self.roster.observe(now, inputs);
        if self.last.as_ref() != Some(&snapshot) {
            self.lookout.observe(&snapshot, true, now);
            self.last = Some(snapshot);
            self.roster.stir(now);
        }
    }
}
