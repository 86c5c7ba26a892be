//! The way between each two nodes: what becomes of a letter, and whether the bus can be expected to get through.
use std::collections::BTreeMap;

use orbweb::protocol::ids::Incarnation;
use rand::Rng;
use rand::rngs::StdRng;

/// After a fault, two nodes have caught up within this time.
pub(super) const CATCH_UP_MS: u64 = 6_000;
/// Even a calm way loses a letter, but not more often than this.
const BACKGROUND_LOSS_INTERVAL_MS: u64 = 3_000;
/// The longest delay of a letter in a storm.
pub(super) const DELAY_MS_MAX: u64 = 2_000;

/// What is wrong with the way from one node to another.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LinkFaults {
    /// All letters get lost.
    pub(super) cut_until: u64,
    /// Letters get lost, are late, and come twice.
    pub(super) lossy_until: u64,
    /// The end of the last fault, in either direction.
    faulty_until: Option<u64>,
    last_loss_at: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct BusNetwork(BTreeMap<[Incarnation; 2], LinkFaults>);

impl BusNetwork {
    pub(super) fn link(&mut self, from: Incarnation, to: Incarnation) -> &mut LinkFaults {
        self.0.entry([from, to]).or_default()
    }

    /// Notes that a fault between two nodes lasts until then.
    pub(super) fn record_fault(&mut self, one: Incarnation, other: Incarnation, until: u64) {
        for [from, to] in [[one, other], [other, one]] {
            let link = self.link(from, to);
            link.faulty_until = link.faulty_until.max(Some(until));
        }
    }

    /// Whether two nodes had caught up at that time, and have had no fault since.
    pub(super) fn is_healthy(&self, one: Incarnation, other: Incarnation, since: u64) -> bool {
        let faulty_until = self.0.get(&[one, other]).and_then(|link| link.faulty_until);
        faulty_until.is_none_or(|until| until + CATCH_UP_MS <= since)
    }

    /// When a letter arrives that would do so `at` that time without faults.
    pub(super) fn arrivals(
        &mut self,
        from: Incarnation,
        to: Incarnation,
        at: u64,
        rng: &mut StdRng,
    ) -> Vec<u64> {
        if at < self.link(from, to).cut_until {
            return Vec::new();
        }
        if at < self.link(from, to).lossy_until {
            let deliveries = [0, 1, 1, 2][rng.random_range(0..4)];
            let delay =
                |_| if rng.random_bool(0.3) { rng.random_range(0..DELAY_MS_MAX) } else { 0 };
            return (0..deliveries).map(delay).map(|delay| at + delay).collect();
        }
        let pair = self.link(from.min(to), from.max(to));
        if at >= pair.last_loss_at + BACKGROUND_LOSS_INTERVAL_MS && rng.random_bool(0.1) {
            pair.last_loss_at = at;
            return Vec::new();
        }
        vec![at]
    }
}
