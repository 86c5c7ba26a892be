//! Crashes of nodes: when a node may die, during what, and what is lost with it.
use std::collections::BTreeMap;

use rand::Rng;

use orbweb::delivery::event::TICK_MS;
use orbweb::protocol::ids::Incarnation;
use orbweb::protocol::peer::{Lane, PeerFrame};

use super::{Due, Node, World};
use crate::checkers::kept;
use crate::membership::{State, copies};
use crate::scenario::Scenario;

/// A node that died is back within this time.
pub(super) const RESTART_MS: u64 = 3_000;

/// How often to look whether the next node may die.
const BORNE_LOOK_MS: u64 = 100;

/// For how long others are confused after a death: until they have taken over what the dead node owned.
const CONFUSED_MS: u64 = 1_500;

/// The work of a second node that dies while a copy is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Amid {
    /// It claims slots.
    Claim,
    /// It is sent a copy, or sends one.
    Copy,
}

impl Amid {
    fn mark(self) -> &'static str {
        match self {
            Self::Claim => "crash amid a claim",
            Self::Copy => "crash amid a copy",
        }
    }
}

impl World {
    /// Kills a node as soon as the others can bear it. An operator restarts nodes one after the other, and
    /// only deaths that copies protect against may happen.
    pub(super) fn crash(&mut self) -> anyhow::Result<()> {
        // A node that was taken for dead lately is chosen as often as all others together.
        let doubted = self.doubted.filter(|node| self.up().contains(node));
        let doubted = doubted.filter(|_| self.random.random_bool(0.5));
        let node = doubted.or_else(|| self.any_up());
        let node =
            node.filter(|_| self.up().len() > 2 && self.is_whole() && self.tick_ms == TICK_MS);
        let wait = if node.is_some() { self.swarm.crash_every_ms } else { BORNE_LOOK_MS };
        self.plan_fault(wait, Due::Crash);
        let Some(node) = node else { return Ok(()) };
        self.missing = 0;
        // With three copies, two may be lost.
        let spared = copies(&self.truth()) > 2;
        self.worst = match self.random.random_range(0..4) {
            0 if spared => Some(Amid::Claim),
            1 if spared => Some(Amid::Copy),
            _ => None,
        };
        self.die(node)
    }

    /// Called when a node claims: it may be the one to die during that.
    pub(super) fn claims(&mut self, node: Incarnation) {
        if self.worst.take_if(|amid| *amid == Amid::Claim).is_some() {
            // As long as a question and its answer may take.
            let wait = self.random.random_range(0..=2 * self.swarm.latency_ms);
            self.plan(Due::CrashAmid(Amid::Claim, node), wait);
        }
    }

    /// Called when a part of a copy is sent, which arrives at `until`: one of both nodes may die before that.
    pub(super) fn copies(&mut self, from: Incarnation, to: Incarnation, until: u64) {
        if self.worst.take_if(|amid| *amid == Amid::Copy).is_some() {
            let node = if self.random.random_bool(0.5) { from } else { to };
            let wait = self.random.random_range(0..=until - self.now);
            self.plan(Due::CrashAmid(Amid::Copy, node), wait);
        }
    }

    /// Kills a second node before others hold what the first one held, if it is still doing that.
    pub(super) fn crash_amid(&mut self, amid: Amid, node: Incarnation) -> anyhow::Result<()> {
        let up = self.up();
        if self.missing != 1 || self.is_whole() {
            return Ok(());
        }
        if up.len() < 3 || !up.contains(&node) || !self.is_amid(amid, node) {
            self.worst = Some(amid);
            return Ok(());
        }
        self.outcome.mark(amid.mark(), 1);
        self.log(amid.mark());
        self.die(node)
    }

    fn is_amid(&self, amid: Amid, node: Incarnation) -> bool {
        match amid {
            Amid::Claim => {
                self.nodes.get(&node).is_some_and(|n| n.core.status().slots_claiming > 0)
            }
            Amid::Copy => self.what.values().any(|due| {
                let Due::Arrive(flight) = due else { return false };
                flight.lane == Lane::Bulk && [flight.from, flight.to].contains(&node)
            }),
        }
    }

    fn die(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let Some(number) = self.nodes.get(&node).map(|n| n.number) else { return Ok(()) };
        self.log(format_args!("{node:?} crashes"));
        self.outcome.mark("crash", 1);
        self.missing += 1;
        self.confuse();
        self.cut_short(node)?;
        self.remove(node);
        let wait = self.random.random_range(50..RESTART_MS);
        self.plan(Due::Restart(number), wait);
        let living: Vec<_> = self.nodes.iter().map(|(node, n)| (*node, &n.core)).collect();
        kept::check_held(&living, &self.clients, self.swarm.slots)
    }

    /// The cause of a death may disturb others, too: some nodes take further ones for dead, while slots are
    /// claimed or a little before or after.
    fn confuse(&mut self) {
        if self.swarm.suspect_every_ms > 0 && self.random.random_bool(0.5) {
            for _ in 0..self.random.random_range(0..2 * self.nodes.len()) {
                let wait = self.random.random_range(0..CONFUSED_MS);
                self.plan(Due::SuspectMore, wait);
            }
        }
    }

    /// On each lane of each link, what a dying node sent after some point is lost.
    fn cut_short(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let mut lanes: BTreeMap<(Incarnation, Lane), Vec<(u64, u64)>> = BTreeMap::new();
        for (key, due) in &self.what {
            if let Due::Arrive(flight) = due
                && flight.from == node
            {
                lanes.entry((flight.to, flight.lane)).or_default().push(*key);
            }
        }
        for mut keys in lanes.into_values() {
            let arrive = self.random.random_range(0..=keys.len());
            let lost = keys.split_off(arrive);
            self.network.lose(lost.len());
            for key in lost {
                let Some(Due::Arrive(flight)) = self.what.remove(&key) else { continue };
                if let PeerFrame::Replicate { tails } = flight.frame()?
                    && tails.iter().any(|tail| !tail.changes.is_empty())
                {
                    self.outcome.mark("crash before replicate", 1);
                }
            }
        }
        Ok(())
    }

    /// Whether every node knows all others, and says that nothing is under way and all copies are there.
    pub(super) fn is_whole(&self) -> bool {
        let known = |node: &Node| {
            let living = self.nodes.values().all(|other| {
                node.seen.get(&other.id.incarnation).is_some_and(|seen| seen.state == other.state)
            });
            let dead = node
                .seen
                .iter()
                .all(|(other, seen)| seen.state == State::Dead || self.nodes.contains_key(other));
            living && dead
        };
        // Two nodes that are out of order at once may be the only holders of something.
        let strict = self.swarm.scenario == Scenario::Crashes;
        self.alone.is_empty()
            && self.nodes.values().all(|node| {
                let status = node.core.status();
                let idle = status.slots_claiming == 0 && status.parked == 0;
                let whole = idle && status.copies.is_whole() && node.state == State::Up;
                // A paused node shows only its last status.
                whole && if node.paused.is_some() { !strict } else { known(node) }
            })
    }
}
