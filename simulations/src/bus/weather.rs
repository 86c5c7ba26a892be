//! The way between each two nodes: what becomes of a letter, and whether the bus can be expected to get through.
use std::collections::BTreeMap;

use orbweb::protocol::ids::Incarnation;
use rand::Rng;
use rand::rngs::StdRng;

/// After a fault, two nodes have caught up within this time.
pub(super) const CATCH_UP_MS: u64 = 6_000;
/// Even a calm way loses a letter, but not more often than this.
const CALM_LOSS_EVERY_MS: u64 = 3_000;
/// The longest delay of a letter in a storm.
pub(super) const LATE_MS: u64 = 2_000;

/// What is wrong with the way from one node to another.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LetterWay {
    /// All letters get lost.
    pub(super) cut_until: u64,
    /// Letters get lost, are late, and come twice.
    pub(super) storm_until: u64,
    /// The end of the last fault, in either direction.
    troubled_until: Option<u64>,
    lost_at: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct BusWeather(BTreeMap<[Incarnation; 2], LetterWay>);

impl BusWeather {
    pub(super) fn way(&mut self, from: Incarnation, to: Incarnation) -> &mut LetterWay {
        self.0.entry([from, to]).or_default()
    }

    /// Notes that a fault between two nodes lasts until then.
    pub(super) fn trouble(&mut self, one: Incarnation, other: Incarnation, until: u64) {
        for [from, to] in [[one, other], [other, one]] {
            let way = self.way(from, to);
            way.troubled_until = way.troubled_until.max(Some(until));
        }
    }

    /// Whether two nodes had caught up at that time, and have had no fault since.
    pub(super) fn is_calm(&self, one: Incarnation, other: Incarnation, since: u64) -> bool {
        let troubled_until = self.0.get(&[one, other]).and_then(|way| way.troubled_until);
        troubled_until.is_none_or(|until| until + CATCH_UP_MS <= since)
    }

    /// When a letter arrives that would do so `at` that time without faults.
    pub(super) fn arrivals(
        &mut self,
        from: Incarnation,
        to: Incarnation,
        at: u64,
        random: &mut StdRng,
    ) -> Vec<u64> {
        if at < self.way(from, to).cut_until {
            return Vec::new();
        }
        if at < self.way(from, to).storm_until {
            let copies = [0, 1, 1, 2][random.random_range(0..4)];
            let delay =
                |_| if random.random_bool(0.3) { random.random_range(0..LATE_MS) } else { 0 };
            return (0..copies).map(delay).map(|delay| at + delay).collect();
        }
        let both = self.way(from.min(to), from.max(to));
        if at >= both.lost_at + CALM_LOSS_EVERY_MS && random.random_bool(0.1) {
            both.lost_at = at;
            return Vec::new();
        }
        vec![at]
    }
}
