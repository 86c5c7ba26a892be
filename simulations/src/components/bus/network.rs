//! The simulated links between bus nodes: what happens to each packet, and whether a link counts as healthy.
use std::collections::BTreeMap;

use orbweb_protocol::ids::Incarnation;
use rand::Rng;
use rand::rngs::StdRng;

/// After a fault, two nodes have caught up within this time.
pub(super) const CATCH_UP_MS: u64 = 6_000;
/// Even a healthy link loses packets, but at most one in this interval.
const BACKGROUND_LOSS_INTERVAL_MS: u64 = 3_000;
/// Maximum packet delay on a lossy link.
pub(super) const DELAY_MS_MAX: u64 = 2_000;

/// The faults of one direction of a link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LinkFaults {
    /// All packets are lost until this time.
    pub(super) cut_until: u64,
    /// Packets are lost, delayed and duplicated until this time.
    pub(super) lossy_until: u64,
    /// The end of the last fault, in either direction.
    faulty_until: Option<u64>,
    last_loss_at: u64,
}

/// All links, by sender and receiver.
#[derive(Debug, Default)]
pub(super) struct BusNetwork(BTreeMap<[Incarnation; 2], LinkFaults>);

impl BusNetwork {
    pub(super) fn link(&mut self, from: Incarnation, to: Incarnation) -> &mut LinkFaults {
        self.0.entry([from, to]).or_default()
    }

    /// Records that a fault between two nodes lasts until `until`.
    pub(super) fn record_fault(&mut self, one: Incarnation, other: Incarnation, until: u64) {
        for [from, to] in [[one, other], [other, one]] {
            let link = self.link(from, to);
            link.faulty_until = link.faulty_until.max(Some(until));
        }
    }

    /// Whether two nodes had caught up at `since`, and have had no fault afterwards.
    pub(super) fn is_healthy(&self, one: Incarnation, other: Incarnation, since: u64) -> bool {
        let faulty_until = self.0.get(&[one, other]).and_then(|link| link.faulty_until);
        faulty_until.is_none_or(|until| until + CATCH_UP_MS <= since)
    }

    /// Returns the arrival times of a packet that would arrive at `at` without faults: none, one or two.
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
