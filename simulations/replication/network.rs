//! The links between nodes. Each lane of a link keeps its order, unless it loses a message.
use std::collections::BTreeMap;

use orbweb_primitives::frames::Lane;
use orbweb_primitives::time::Millis;
use rand::Rng;
use rand::rngs::StdRng;

/// The fault of a link, in one direction.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LinkFault {
    /// It loses everything.
    Cut,
    /// It loses every third message.
    Lossy,
    /// It delays each message by up to this time.
    Slow(u64),
    /// It loses the messages of one lane, while heartbeats arrive.
    CutLane(Lane),
}

/// Nodes are named by their indexes, so a fault outlasts a restart.
#[derive(Default)]
pub(crate) struct Network {
    /// Each fault, and when it ends.
    faults: BTreeMap<(usize, usize), (LinkFault, Millis)>,
    /// When the last message of each lane arrives. Heartbeats have no lane.
    last_arrivals: BTreeMap<(usize, usize, Option<u8>), Millis>,
}

impl Network {
    pub(crate) fn add_fault(&mut self, from: usize, to: usize, fault: LinkFault, until: Millis) {
        if from != to {
            self.faults.insert((from, to), (fault, until));
        }
    }

    pub(crate) fn is_healthy(&self, now: Millis) -> bool {
        self.faults.values().all(|(_, until)| *until <= now)
    }

    /// When a message arrives that occupies its link for `duration_ms`. `None` if it is lost.
    pub(crate) fn arrival(
        &mut self,
        (from, to): (usize, usize),
        lane: Option<Lane>,
        duration_ms: u64,
        now: Millis,
        rng: &mut StdRng,
    ) -> Option<Millis> {
        if from == to {
            return Some(now);
        }

        let fault = self.faults.get(&(from, to)).filter(|(_, until)| now < *until);
        let latency_ms_max = match fault.map(|(fault, _)| *fault) {
            Some(LinkFault::Cut) => return None,
            Some(LinkFault::Lossy) if rng.random_ratio(1, 3) => return None,
            Some(LinkFault::CutLane(cut)) if lane == Some(cut) => return None,
            Some(LinkFault::Slow(delay_ms)) => delay_ms,
            _ => 4,
        };

        let last = self.last_arrivals.entry((from, to, lane.map(|it| it as u8))).or_default();
        *last = (now + rng.random_range(1..=latency_ms_max)).max(*last) + duration_ms;
        Some(*last)
    }
}
