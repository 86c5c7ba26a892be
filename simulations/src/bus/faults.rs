//! Nodes join and die, and the ways between them fail.
use orbweb::protocol::ids::Incarnation;
use rand::Rng;
use rand::seq::IndexedRandom;

use super::processes::BusNode;
use super::weather::{CATCH_UP_MS, LATE_MS};
use super::{BusEvent, BusWorld};

/// Membership tells a node of another one within this time.
const SIGHT_MS: u64 = 500;
/// Most nodes at one time.
const NODES_MAX: usize = 5;

impl BusWorld {
    pub(super) fn cause_fault(&mut self) {
        let two: Vec<Incarnation> =
            self.ids().choose_multiple(&mut self.random, 2).copied().collect();
        let [one, other] = two[..] else { return self.join() };
        match self.random.random_range(0..10) {
            0..2 if self.nodes.len() < NODES_MAX => self.join(),
            0..3 => self.kill(one),
            3..5 => self.storm(one, other),
            _ => self.cut(one, other),
        }
    }

    pub(super) fn join(&mut self) {
        let id = Incarnation(self.random.random());
        // A node without seeds takes itself for the whole cluster, until the others dial it.
        let has_seeds = self.random.random_bool(0.5);
        self.tell(format_args!("{id:?} starts, has seeds: {has_seeds}"));
        self.outcome.mark("join", 1);
        for other in self.ids() {
            for [at, of] in [[id, other], [other, id]] {
                let when = self.now + self.random.random_range(0..SIGHT_MS);
                self.later(when, BusEvent::Sight { at, of, lives: true });
            }
        }
        let expected = self.ids().into_iter().filter(|_| has_seeds).collect();
        self.nodes.insert(id, BusNode::new(expected, self.now, self.instant()));
        self.ledger.join(id);
    }

    fn kill(&mut self, id: Incarnation) {
        self.tell(format_args!("{id:?} dies"));
        self.outcome.mark("crash", 1);
        self.nodes.remove(&id);
        self.ledger.kill(id, self.now);
        for at in self.ids() {
            let when = self.now + self.random.random_range(SIGHT_MS..5_000);
            self.later(when, BusEvent::Sight { at, of: id, lives: false });
        }
    }

    fn storm(&mut self, one: Incarnation, other: Incarnation) {
        let until = self.now + self.random.random_range(500..6_000);
        self.tell(format_args!("a storm between {one:?} and {other:?} until {until}"));
        self.weather.way(one, other).storm_until = until;
        self.weather.way(other, one).storm_until = until;
        self.trouble(one, other, until + LATE_MS);
    }

    /// Breaks a link, both ways or one. None, one or both of the nodes take the other for dead meanwhile.
    fn cut(&mut self, one: Incarnation, other: Incarnation) {
        let is_long = self.plan.has_long_faults && self.random.random_bool(0.5);
        let lasts = if is_long { 32_000..36_000 } else { 2 * SIGHT_MS..12_000 };
        let until = self.now + self.random.random_range(lasts);
        self.tell(format_args!("the link of {one:?} and {other:?} is cut until {until}"));
        self.outcome.mark("cut", 1);
        for [from, to] in [[one, other], [other, one]] {
            if from == one || self.random.random_bool(0.7) {
                let way = self.weather.way(from, to);
                way.cut_until = way.cut_until.max(until);
            }
            if self.random.random_bool(0.5) {
                self.outcome.mark("taken for dead", 1);
                self.later(self.now + SIGHT_MS, BusEvent::Sight { at: to, of: from, lives: false });
                self.later(until, BusEvent::Sight { at: to, of: from, lives: true });
            }
        }
        self.trouble(one, other, until);
    }

    fn trouble(&mut self, one: Incarnation, other: Incarnation, until: u64) {
        self.weather.trouble(one, other, until);
        // Processes go on a little longer, to see that the two nodes work together again.
        self.busy_until = self.busy_until.max(until + CATCH_UP_MS + 2_000);
    }
}
