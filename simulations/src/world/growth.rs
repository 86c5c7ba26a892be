//! Measures what a cluster costs as it grows: the cores of all nodes at a ragged start, at rest, while clients
//! publish, when a node dies, when one joins, when the cluster is cut into halves, and when it is whole again. Checks
//! that everything ends where it belongs, that nothing fails, and that nodes send not much more in a larger cluster.
//!
//! Here news comes in rounds of gossip, and each node misses some rounds. So views differ for a moment, as they do in
//! real clusters.
use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use orbweb::ownership::serving::Serving;
use orbweb::protocol::ids::Incarnation;
use rand::Rng as _;

use super::timeline::Timeline;
use super::{World, all_channels};
use crate::checkers::converged;
use crate::membership::{Seen, State, outlook};
use crate::options::Swarm;
use crate::scenario::Scenario;

/// Slots of these clusters, as nodes have them by default.
const SLOTS: u16 = 16_384;
/// Milliseconds of the phases in which nothing changes.
const REST_MS: u64 = 5_000;
const PUBLISH_EVERY_MS: u64 = 5;
/// How often nodes gossip.
const ROUND_MS: u64 = 100;
/// How likely a node learns in a round what is new.
const HEARS: f64 = 0.5;
/// I16: how many frames a node may send for the start, and for any other change.
const START_FRAMES: FrameLimit = FrameLimit { base: 30, for_each_node: 3 };
const CHANGE_FRAMES: FrameLimit = FrameLimit { base: 600, for_each_node: 8 };
/// At the start, nodes come in so many groups, one in each round.
const GROUPS: usize = 15;
/// How long a change may take.
const CONVERGED_WITHIN_MS: u64 = 60_000;
/// How long it takes until both halves notice that they are cut apart.
const CUT_NOTICED_MS: u64 = 600;

/// A limit on the frames that a node sends, on average.
#[derive(Clone, Copy)]
struct FrameLimit {
    base: u64,
    for_each_node: u64,
}

/// The traffic between nodes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sent {
    pub(super) frames: u64,
    pub(super) bytes: u64,
}

/// The cost of a change, until every slot has its owner and its copies.
#[derive(Debug)]
struct Change {
    name: &'static str,
    virtual_ms: u64,
    claims: u64,
    sent: Sent,
    /// Time of this machine, including the simulation.
    took_ms: u128,
}

/// The result for one size of a cluster.
#[derive(Debug)]
pub(crate) struct Growth {
    nodes: usize,
    /// The traffic of all nodes in [`REST_MS`] at rest.
    idle: Sent,
    frames_a_publication: f64,
    changes: Vec<Change>,
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, idle, frames_a_publication, changes } = self;
        let node_seconds = *nodes as f64 * REST_MS as f64 / 1_000.0;
        let (frames, bytes) = (idle.frames as f64 / node_seconds, idle.bytes as f64 / node_seconds);
        writeln!(f, "{nodes} nodes: {frames_a_publication:.1} frames for a publication;")?;
        writeln!(f, "at rest, a node sends {frames:.1} frames and {bytes:.0} bytes a second")?;
        writeln!(f, "| change | over after | claims | frames a node | KiB a node | took |")?;
        writeln!(f, "| --- | --- | --- | --- | --- | --- |")?;
        for Change { name, virtual_ms, claims, sent, took_ms } in changes {
            let frames = sent.frames as f64 / *nodes as f64;
            let kib = sent.bytes as f64 / *nodes as f64 / 1_024.0;
            let seconds = *virtual_ms as f64 / 1_000.0;
            writeln!(
                f,
                "| {name} | {seconds:.1} s | {claims} | {frames:.0} | {kib:.0} | {took_ms} ms |"
            )?;
        }
        Ok(())
    }
}

/// A growing cluster.
struct GrowingCluster {
    world: World,
    /// Whether each half sees only itself.
    halved: bool,
}

/// Measures a cluster of so many nodes.
pub(crate) fn grow(nodes: usize, seed: u64) -> anyhow::Result<Growth> {
    let swarm = Swarm {
        nodes,
        slots: SLOTS,
        copies: 2,
        copies_vary: false,
        channels: 100,
        brief: 0,
        fleeting: 0,
        padding: 0,
        latency_ms: 2,
        bulk_ms: 0,
        ..Swarm::draw(Scenario::Moves, seed)
    };
    let world = World { checks: false, ..World::new(swarm, seed, Timeline::default()) };
    GrowingCluster { world, halved: false }.grow()
}

impl GrowingCluster {
    fn grow(mut self) -> anyhow::Result<Growth> {
        let nodes = self.world.swarm.nodes;
        let start = self.change("start in 15 groups", START_FRAMES, |cluster| {
            for number in 0..nodes {
                cluster.world.start(number, number == 0)?;
                if number * GROUPS / nodes != (number + 1) * GROUPS / nodes {
                    cluster.pass(ROUND_MS)?;
                }
            }
            Ok(())
        })?;
        for channel in all_channels(&self.world.swarm) {
            for _ in 0..2 {
                self.world.add_subscriber(&channel)?;
            }
        }
        self.pass(REST_MS)?;

        let before = self.world.sent;
        self.pass(REST_MS)?;
        let idle = self.sent_since(before);

        let before = self.world.sent;
        let publications = REST_MS / PUBLISH_EVERY_MS;
        for _ in 0..publications {
            self.world.advance(self.world.now + PUBLISH_EVERY_MS)?;
            let Some(node) = self.world.any_up() else { break };
            let channel = self.world.any_channel();
            self.world.publish_on(node, channel, false)?;
        }
        let frames = self.sent_since(before).frames.saturating_sub(idle.frames);
        let frames_a_publication = frames as f64 / publications as f64;
        self.pass(REST_MS)?;

        let dies = self.world.up()[self.world.random.random_range(0..nodes)];
        let death = self.change("death of a node", CHANGE_FRAMES, |cluster| {
            cluster.world.remove(dies);
            Ok(())
        })?;
        self.pass(REST_MS)?;
        let join = self
            .change("join of a node", CHANGE_FRAMES, |it| it.world.start(nodes, false).map(drop))?;
        self.pass(REST_MS)?;
        let cut = self.change("cut into halves", CHANGE_FRAMES, |cluster| {
            cluster.cut(true)?;
            cluster.world.advance(cluster.world.now + CUT_NOTICED_MS)?;
            cluster.halved = true;
            Ok(())
        })?;
        self.pass(REST_MS)?;
        let end = self.change("end of the cut", CHANGE_FRAMES, |cluster| {
            cluster.cut(false)?;
            // Of two halves, none is the greater one, so the nodes of neither must wait outside the view.
            cluster.halved = false;
            Ok(())
        })?;
        // Some subscribers also publish when they subscribe.
        let clients = &self.world.clients;
        let (acknowledged, failed) = (clients.acknowledged_count(), clients.failed);
        anyhow::ensure!(
            acknowledged >= publications && failed == 0,
            "{publications} and more were published, {acknowledged} acknowledged, {failed} failed"
        );
        let changes = vec![start, death, join, cut, end];
        Ok(Growth { nodes, idle, frames_a_publication, changes })
    }

    /// Does something and waits until all nodes are up and everything is where it belongs.
    fn change(
        &mut self,
        name: &'static str,
        limit: FrameLimit,
        what: impl FnOnce(&mut Self) -> anyhow::Result<()>,
    ) -> anyhow::Result<Change> {
        let (began, clock) = (self.world.now, Instant::now());
        let (sent, claims) = (self.world.sent, self.claims());
        what(self)?;
        loop {
            self.pass(ROUND_MS)?;
            let virtual_ms = self.world.now - began;
            let all_up = self.world.nodes.values().all(|node| node.state == State::Up);
            match self.check_converged() {
                Ok(()) if all_up => {
                    let claims = self.claims().saturating_sub(claims);
                    let (sent, took_ms) = (self.sent_since(sent), clock.elapsed().as_millis());
                    let nodes = self.world.nodes.len() as u64;
                    let frames = sent.frames / nodes;
                    anyhow::ensure!(
                        frames <= limit.base + nodes * limit.for_each_node,
                        "I16: the {name} cost each of {nodes} nodes {frames} frames"
                    );
                    return Ok(Change { name, virtual_ms, claims, sent, took_ms });
                }
                Err(why) if virtual_ms > CONVERGED_WITHIN_MS => return Err(why),
                _ => anyhow::ensure!(virtual_ms <= CONVERGED_WITHIN_MS, "not all are up"),
            }
        }
    }

    /// Lets time pass in which nodes gossip.
    fn pass(&mut self, ms: u64) -> anyhow::Result<()> {
        for _ in 0..ms / ROUND_MS {
            self.world.advance(self.world.now + ROUND_MS)?;
            self.gossip()?;
        }
        Ok(())
    }

    /// Nodes learn what has changed.
    fn gossip(&mut self) -> anyhow::Result<()> {
        let truth = self.world.truth();
        for by in self.world.nodes.keys().copied().collect::<Vec<_>>() {
            if !self.world.random.random_bool(HEARS) {
                continue;
            }
            let sees =
                |seen: &&Seen| !self.halved || self.half(by) == self.half(seen.id.incarnation);
            let seen = truth.iter().filter(sees).cloned();
            let seen: BTreeMap<Incarnation, Seen> =
                seen.map(|seen| (seen.id.incarnation, seen)).collect();
            let Some(node) = self.world.nodes.get_mut(&by) else { continue };
            if node.seen != seen {
                node.seen = seen;
                self.world.look(by, true)?;
            }
        }
        Ok(())
    }

    fn half(&self, node: Incarnation) -> Option<usize> {
        self.world.nodes.get(&node).map(|node| node.number % 2)
    }

    /// Cuts all links between the halves, or mends them.
    fn cut(&mut self, cut: bool) -> anyhow::Result<()> {
        let nodes: Vec<Incarnation> = self.world.nodes.keys().copied().collect();
        for (from, to) in nodes.iter().flat_map(|from| nodes.iter().map(|to| (*from, *to))) {
            if self.half(from) == self.half(to) {
                continue;
            }
            match cut {
                true => self.world.network.cut(from, to, true),
                false => self.world.mend(from, to)?,
            }
        }
        Ok(())
    }

    /// Whether every slot is where it belongs: in the whole cluster, or in each half that may serve.
    fn check_converged(&self) -> anyhow::Result<()> {
        if !self.halved {
            return self.world.check_converged();
        }
        let (truth, nodes) = (self.world.truth(), self.world.heard());
        for half in [0, 1] {
            let ours = |node: Incarnation| self.half(node) == Some(half);
            let half: Vec<Seen> =
                truth.iter().filter(|seen| ours(seen.id.incarnation)).cloned().collect();
            let cores: Vec<_> = nodes.iter().filter(|(node, _)| ours(*node)).copied().collect();
            if 2 * cores.len() >= nodes.len() {
                let last = outlook(&half, SLOTS, Serving::Full);
                converged::check(&cores, &last.placement, SLOTS, last.copies)?;
            }
        }
        Ok(())
    }

    /// How many claims the living nodes have begun.
    fn claims(&self) -> u64 {
        self.world.nodes.values().map(|node| node.core.ownership().counts().begun).sum()
    }

    fn sent_since(&self, before: Sent) -> Sent {
        let Sent { frames, bytes } = self.world.sent;
        Sent { frames: frames - before.frames, bytes: bytes - before.bytes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publication_costs_as_many_frames_among_ten_nodes_as_among_four() {
        let [four, ten] = [4, 10].map(|nodes| grow(nodes, 1).expect("it converges"));
        let [few, many] = [&four, &ten].map(|growth| growth.frames_a_publication);
        assert!(few > 1.0 && many < 2.0 * few, "{few} and {many}");
        assert!(ten.changes.iter().all(|change| change.claims > 0), "{ten:?}");
    }
}
