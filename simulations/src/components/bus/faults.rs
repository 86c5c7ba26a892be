//! Fault injection for the bus: nodes join and crash, and links fail.
use orbweb_protocol::ids::Incarnation;
use rand::Rng;
use rand::seq::IndexedRandom;

use super::network::{CATCH_UP_MS, DELAY_MS_MAX};
use super::processes::BusNode;
use super::{BusEvent, BusWorld, EXIT_DETECTION_MS};

/// Membership reports a new node within this time.
const DISCOVERY_MS: u64 = 500;
/// Maximum number of nodes at a time.
const NODES_MAX: usize = 5;

impl BusWorld {
    pub(super) fn inject_fault(&mut self) {
        let pair: Vec<Incarnation> =
            self.node_ids().choose_multiple(&mut self.rng, 2).copied().collect();
        let [one, other] = pair[..] else { return self.join() };
        match self.rng.random_range(0..10) {
            0..2 if self.nodes.len() < NODES_MAX => self.join(),
            0..3 => self.kill(one),
            3..5 => self.degrade_link(one, other),
            _ => self.cut_link(one, other),
        }
    }

    pub(super) fn join(&mut self) {
        let id = Incarnation(self.rng.random());
        // A node without seeds assumes that it is the whole cluster until the others dial it.
        let has_seeds = self.rng.random_bool(0.5);
        self.log(format_args!("{id:?} starts, has seeds: {has_seeds}"));
        self.outcome.mark("join", 1);
        for other in self.node_ids() {
            for [at, peer] in [[id, other], [other, id]] {
                let when = self.now + self.rng.random_range(0..DISCOVERY_MS);
                self.schedule(when, BusEvent::MembershipChange { at, peer, is_alive: true });
            }
        }
        let expected = self.node_ids().into_iter().filter(|_| has_seeds).collect();
        self.nodes.insert(id, BusNode::new(expected, self.now, self.instant()));
        self.checker.join(id);
    }

    fn kill(&mut self, id: Incarnation) {
        self.log(format_args!("{id:?} crashes"));
        self.outcome.mark("crash", 1);
        self.nodes.remove(&id);
        self.checker.kill(id, self.now);
        for at in self.node_ids() {
            let when = self.now + self.rng.random_range(DISCOVERY_MS..EXIT_DETECTION_MS);
            self.schedule(when, BusEvent::MembershipChange { at, peer: id, is_alive: false });
        }
    }

    fn degrade_link(&mut self, one: Incarnation, other: Incarnation) {
        let until = self.now + self.rng.random_range(500..6_000);
        self.log(format_args!("the link between {one:?} and {other:?} is lossy until {until}"));
        self.network.link(one, other).lossy_until = until;
        self.network.link(other, one).lossy_until = until;
        self.record_fault(one, other, until + DELAY_MS_MAX);
    }

    /// Cuts a link in one or both directions. Meanwhile each of the two nodes may declare the other dead.
    fn cut_link(&mut self, one: Incarnation, other: Incarnation) {
        let is_long = self.config.has_long_faults && self.rng.random_bool(0.5);
        let duration_ms = if is_long { 32_000..36_000 } else { 2 * DISCOVERY_MS..12_000 };
        let until = self.now + self.rng.random_range(duration_ms);
        self.log(format_args!("the link between {one:?} and {other:?} is cut until {until}"));
        self.outcome.mark("link cut", 1);
        for [from, to] in [[one, other], [other, one]] {
            if from == one || self.rng.random_bool(0.7) {
                let link = self.network.link(from, to);
                link.cut_until = link.cut_until.max(until);
            }
            if self.rng.random_bool(0.5) {
                self.outcome.mark("falsely declared dead", 1);
                self.schedule(
                    self.now + DISCOVERY_MS,
                    BusEvent::MembershipChange { at: to, peer: from, is_alive: false },
                );
                self.schedule(
                    until,
                    BusEvent::MembershipChange { at: to, peer: from, is_alive: true },
                );
            }
        }
        self.record_fault(one, other, until);
    }

    fn record_fault(&mut self, one: Incarnation, other: Incarnation, until: u64) {
        self.network.record_fault(one, other, until);
        // Processes keep working a little longer, to verify that the two nodes recover.
        self.busy_until = self.busy_until.max(until + CATCH_UP_MS + 2_000);
    }
}
