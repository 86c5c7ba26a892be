//! Node crashes: when a node may crash, during which activity, and what is lost with it.
use std::collections::BTreeMap;

use rand::Rng;

use orbweb_delivery::event::TICK_MS;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};

use super::membership::{State, replication_factor};
use super::{Node, SimEvent, World};
use crate::checkers::durability;
use crate::scenario::Scenario;

/// A crashed node restarts within this time.
pub(super) const RESTART_MS: u64 = 3_000;

/// Interval of the checks whether the next node may crash.
const CRASH_POLL_MS: u64 = 100;

/// How long a crash may cause false suspicions: until the others have taken over the dead node's slots.
const SUSPICION_WINDOW_MS: u64 = 1_500;

/// The activity during which a second node crashes while a replica is missing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CrashPoint {
    /// It claims slots.
    Claim,
    /// It sends or receives a snapshot.
    SnapshotTransfer,
}

impl CrashPoint {
    fn mark(self) -> &'static str {
        match self {
            Self::Claim => "crash during a claim",
            Self::SnapshotTransfer => "crash during a snapshot transfer",
        }
    }
}

impl World {
    /// Kills a node as soon as the cluster can tolerate it. An operator restarts nodes one at a time, and only crashes
    /// that replication protects against may happen.
    pub(super) fn crash(&mut self) -> anyhow::Result<()> {
        // A node that was recently declared dead is chosen as often as all others together.
        let suspected = self.last_suspected.filter(|node| self.up_nodes().contains(node));
        let suspected = suspected.filter(|_| self.rng.random_bool(0.5));
        let node = suspected.or_else(|| self.random_up_node());
        let node = node
            .filter(|_| self.up_nodes().len() > 2 && self.is_healthy() && self.tick_ms == TICK_MS);
        let delay_ms = if node.is_some() { self.config.crash_interval_ms } else { CRASH_POLL_MS };
        self.schedule_fault(delay_ms, SimEvent::Crash);
        let Some(node) = node else { return Ok(()) };
        self.recent_crashes = 0;
        // With three replicas, two may be lost.
        let tolerates_two = replication_factor(&self.true_members()) > 2;
        self.second_crash = match self.rng.random_range(0..4) {
            0 if tolerates_two => Some(CrashPoint::Claim),
            1 if tolerates_two => Some(CrashPoint::SnapshotTransfer),
            _ => None,
        };
        self.kill_node(node)
    }

    /// Called when a node starts a claim. It may be chosen to crash during it.
    pub(super) fn on_claim_started(&mut self, node: Incarnation) {
        if self.second_crash.take_if(|activity| *activity == CrashPoint::Claim).is_some() {
            // At most one round trip.
            let delay_ms = self.rng.random_range(0..=2 * self.config.latency_ms);
            self.schedule(SimEvent::CrashDuring(CrashPoint::Claim, node), delay_ms);
        }
    }

    /// Called when a snapshot chunk is sent that arrives at `until`. The sender or the receiver may crash before that.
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

    /// Kills a second node before the first one's data is replicated again, if the node is still in that activity.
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
        durability::check_stored(&alive, &self.clients.channels, self.config.slots)
    }

    /// The cause of a crash may disturb other nodes, too: some falsely declare further nodes dead, around the time at
    /// which slots are claimed.
    fn schedule_false_suspicions(&mut self) {
        if self.config.suspect_interval_ms > 0 && self.rng.random_bool(0.5) {
            for _ in 0..self.rng.random_range(0..2 * self.nodes.len()) {
                let delay_ms = self.rng.random_range(0..SUSPICION_WINDOW_MS);
                self.schedule(SimEvent::SuspectAfterCrash, delay_ms);
            }
        }
    }

    /// Drops the frames that a crashing node sent after a random point, on each lane of each link.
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

    /// Whether every node knows all others, has no work in progress, and reports full replication.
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
        // Two nodes that are faulty at once may have the only replicas of some data.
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
