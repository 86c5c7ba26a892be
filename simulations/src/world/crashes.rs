//! Crashes of nodes: when a node may die, during what, and what is lost with it.
use std::collections::BTreeMap;

use rand::Rng;

use orbweb::delivery::event::TICK_MS;
use orbweb::protocol::ids::Incarnation;
use orbweb::protocol::peer::{Lane, PeerFrame};

use super::{Node, SimEvent, World};
use crate::checkers::durability;
use crate::membership::{State, replication_factor};
use crate::scenario::Scenario;

/// A node that died is back within this time.
pub(super) const RESTART_MS: u64 = 3_000;

/// How often to look whether the next node may die.
const CRASH_POLL_MS: u64 = 100;

/// For how long others are confused after a death: until they have taken over what the dead node owned.
const SUSPICION_WINDOW_MS: u64 = 1_500;

/// The work of a second node that dies while a copy is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CrashPoint {
    /// It claims slots.
    Claim,
    /// It is sent a copy, or sends one.
    SnapshotTransfer,
}

impl CrashPoint {
    fn mark(self) -> &'static str {
        match self {
            Self::Claim => "crash amid a claim",
            Self::SnapshotTransfer => "crash amid a copy",
        }
    }
}

impl World {
    /// Kills a node as soon as the others can bear it. An operator restarts nodes one after the other, and
    /// only deaths that copies protect against may happen.
    pub(super) fn crash(&mut self) -> anyhow::Result<()> {
        // A node that was taken for dead lately is chosen as often as all others together.
        let suspected = self.last_suspected.filter(|node| self.up_nodes().contains(node));
        let suspected = suspected.filter(|_| self.rng.random_bool(0.5));
        let node = suspected.or_else(|| self.random_up_node());
        let node = node
            .filter(|_| self.up_nodes().len() > 2 && self.is_healthy() && self.tick_ms == TICK_MS);
        let delay_ms = if node.is_some() { self.config.crash_interval_ms } else { CRASH_POLL_MS };
        self.schedule_fault(delay_ms, SimEvent::Crash);
        let Some(node) = node else { return Ok(()) };
        self.recent_crashes = 0;
        // With three copies, two may be lost.
        let tolerates_two = replication_factor(&self.true_members()) > 2;
        self.second_crash = match self.rng.random_range(0..4) {
            0 if tolerates_two => Some(CrashPoint::Claim),
            1 if tolerates_two => Some(CrashPoint::SnapshotTransfer),
            _ => None,
        };
        self.kill_node(node)
    }

    /// Called when a node claims: it may be the one to die during that.
    pub(super) fn on_claim_started(&mut self, node: Incarnation) {
        if self.second_crash.take_if(|activity| *activity == CrashPoint::Claim).is_some() {
            // As long as a question and its answer may take.
            let delay_ms = self.rng.random_range(0..=2 * self.config.latency_ms);
            self.schedule(SimEvent::CrashDuring(CrashPoint::Claim, node), delay_ms);
        }
    }

    /// Called when a part of a copy is sent, which arrives at `until`: one of both nodes may die before that.
    pub(super) fn on_snapshot_chunk_sent(
        &mut self,
        from: Incarnation,
        to: Incarnation,
        until: u64,
    ) {
        if self.second_crash.take_if(|activity| *activity == CrashPoint::SnapshotTransfer).is_some()
        {
            let node = if self.rng.random_bool(0.5) { from } else { to };
            let delay_ms = self.rng.random_range(0..=until - self.now);
            self.schedule(SimEvent::CrashDuring(CrashPoint::SnapshotTransfer, node), delay_ms);
        }
    }

    /// Kills a second node before others hold what the first one held, if it is still doing that.
    pub(super) fn crash_during(
        &mut self,
        activity: CrashPoint,
        node: Incarnation,
    ) -> anyhow::Result<()> {
        let up = self.up_nodes();
        if self.recent_crashes != 1 || self.is_healthy() {
            return Ok(());
        }
        if up.len() < 3 || !up.contains(&node) || !self.is_in_activity(activity, node) {
            self.second_crash = Some(activity);
            return Ok(());
        }
        self.outcome.mark(activity.mark(), 1);
        self.log(activity.mark());
        self.kill_node(node)
    }

    fn is_in_activity(&self, activity: CrashPoint, node: Incarnation) -> bool {
        match activity {
            CrashPoint::Claim => {
                self.nodes.get(&node).is_some_and(|n| n.machine.status().slots_claiming > 0)
            }
            CrashPoint::SnapshotTransfer => self.events.values().any(|event| {
                let SimEvent::DeliverFrame(in_flight) = event else { return false };
                in_flight.lane == Lane::Bulk && [in_flight.from, in_flight.to].contains(&node)
            }),
        }
    }

    fn kill_node(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let Some(number) = self.nodes.get(&node).map(|n| n.number) else { return Ok(()) };
        self.log(format_args!("{node:?} crashes"));
        self.outcome.mark("crash", 1);
        self.recent_crashes += 1;
        self.schedule_false_suspicions();
        self.drop_in_flight_frames(node)?;
        self.remove_node(node);
        let delay_ms = self.rng.random_range(50..RESTART_MS);
        self.schedule(SimEvent::Restart(number), delay_ms);
        let alive: Vec<_> = self.nodes.iter().map(|(node, n)| (*node, &n.machine)).collect();
        durability::check_stored(&alive, &self.clients, self.config.slots)
    }

    /// The cause of a death may disturb others, too: some nodes take further ones for dead, while slots are
    /// claimed or a little before or after.
    fn schedule_false_suspicions(&mut self) {
        if self.config.suspect_interval_ms > 0 && self.rng.random_bool(0.5) {
            for _ in 0..self.rng.random_range(0..2 * self.nodes.len()) {
                let delay_ms = self.rng.random_range(0..SUSPICION_WINDOW_MS);
                self.schedule(SimEvent::SuspectAfterCrash, delay_ms);
            }
        }
    }

    /// On each lane of each link, what a dying node sent after some point is lost.
    fn drop_in_flight_frames(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let mut lanes: BTreeMap<(Incarnation, Lane), Vec<(u64, u64)>> = BTreeMap::new();
        for (key, event) in &self.events {
            if let SimEvent::DeliverFrame(in_flight) = event
                && in_flight.from == node
            {
                lanes.entry((in_flight.to, in_flight.lane)).or_default().push(*key);
            }
        }
        for mut keys in lanes.into_values() {
            let delivered = self.rng.random_range(0..=keys.len());
            let lost = keys.split_off(delivered);
            self.network.count_lost(lost.len());
            for key in lost {
                let Some(SimEvent::DeliverFrame(in_flight)) = self.events.remove(&key) else {
                    continue;
                };
                if let PeerFrame::Replicate { tails } = in_flight.frame()?
                    && tails.iter().any(|tail| !tail.changes.is_empty())
                {
                    self.outcome.mark("crash before replicate", 1);
                }
            }
        }
        Ok(())
    }

    /// Whether every node knows all others, and says that nothing is under way and all copies are there.
    pub(super) fn is_healthy(&self) -> bool {
        let knows_all = |node: &Node| {
            let alive = self.nodes.values().all(|other| {
                node.members
                    .get(&other.id.incarnation)
                    .is_some_and(|member| member.state == other.state)
            });
            let dead = node.members.iter().all(|(other, member)| {
                member.state == State::Dead || self.nodes.contains_key(other)
            });
            alive && dead
        };
        // Two nodes that are out of order at once may be the only holders of something.
        let strict = self.config.scenario == Scenario::Crashes;
        self.isolated.is_empty()
            && self.nodes.values().all(|node| {
                let status = node.machine.status();
                let idle = status.slots_claiming == 0 && status.parked == 0;
                let healthy =
                    idle && status.replication.is_fully_replicated() && node.state == State::Up;
                // A paused node shows only its last status.
                healthy && if node.paused.is_some() { !strict } else { knows_all(node) }
            })
    }
}
