//! The simulated network. Frames cross it in encoded form. Each lane between two nodes is FIFO, unless the run's faults
//! reorder it.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::Context as _;
use rand::Rng;
use rand::rngs::StdRng;

use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Lane, PeerFrame};

use super::config::RunConfig;

/// Initial buffer capacity, enough for most frames.
const INITIAL_CAPACITY: usize = 256;

/// A frame in flight.
#[derive(Clone)]
pub(crate) struct InFlightFrame {
    pub(crate) from: Incarnation,
    pub(crate) to: Incarnation,
    pub(crate) lane: Lane,
    bytes: Vec<u8>,
}

impl InFlightFrame {
    pub(crate) fn frame(&self) -> anyhow::Result<PeerFrame> {
        PeerFrame::decode(&self.bytes).context("failed to decode a frame")
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl fmt::Debug for InFlightFrame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} -> {:?} {:?}", self.from, self.to, self.frame().map_err(|_| fmt::Error)?)
    }
}

/// Whether a frame stands for a large one. Probes use the bulk lane, too, but are small.
pub(crate) fn is_large(lane: Lane, frame: &PeerFrame) -> bool {
    lane == Lane::Bulk && matches!(frame, PeerFrame::Pulled { .. } | PeerFrame::Response { .. })
}

/// The links between all nodes, and their current faults.
pub(crate) struct Network {
    config: RunConfig,
    healed: bool,
    last_arrival: BTreeMap<(Incarnation, Incarnation, Lane), u64>,
    cut_links: BTreeSet<(Incarnation, Incarnation)>,
    outbound_blocked: BTreeSet<Incarnation>,
    inbound_blocked: BTreeSet<Incarnation>,
    isolated: BTreeSet<Incarnation>,
    /// The side of the partition that each node is on; 0 if it is not listed.
    sides: BTreeMap<Incarnation, usize>,
    stats: FaultStats,
}

/// Counts of the frames that faults have affected.
#[derive(Clone, Copy, Default)]
pub(crate) struct FaultStats {
    /// Frames lost at random, on a cut link or with a dead node. Frames lost to a permanent inbound or outbound block
    /// don't count.
    pub(crate) lost: u64,
    pub(crate) duplicated: u64,
    /// Frames that overtook earlier ones.
    pub(crate) reordered: u64,
}

impl Network {
    pub(crate) fn new(config: RunConfig) -> Self {
        Self {
            config,
            healed: false,
            last_arrival: BTreeMap::new(),
            cut_links: BTreeSet::new(),
            outbound_blocked: BTreeSet::new(),
            inbound_blocked: BTreeSet::new(),
            isolated: BTreeSet::new(),
            sides: BTreeMap::new(),
            stats: FaultStats::default(),
        }
    }

    /// Cuts one direction of a link, which then drops every frame, or restores it.
    pub(crate) fn set_cut(&mut self, from: Incarnation, to: Incarnation, cut: bool) {
        if cut {
            self.cut_links.insert((from, to))
        } else {
            self.cut_links.remove(&(from, to))
        };
    }

    /// The link directions that are cut.
    pub(crate) fn cuts(&self) -> &BTreeSet<(Incarnation, Incarnation)> {
        &self.cut_links
    }

    /// Isolates a node from all others, or reconnects it.
    pub(crate) fn set_isolated(&mut self, node: Incarnation, isolated: bool) {
        if isolated {
            self.isolated.insert(node);
        } else {
            self.isolated.remove(&node);
        }
    }

    /// Whether a node is isolated from all others.
    pub(crate) fn is_isolated(&self, node: Incarnation) -> bool {
        self.isolated.contains(&node)
    }

    /// Puts a node on a side of the partition. No frame passes between different sides.
    pub(crate) fn set_side(&mut self, node: Incarnation, side: usize) {
        self.sides.insert(node, side);
    }

    /// Whether two nodes are on different sides of the partition.
    pub(crate) fn are_partitioned(&self, one: Incarnation, other: Incarnation) -> bool {
        self.sides.get(&one).unwrap_or(&0) != self.sides.get(&other).unwrap_or(&0)
    }

    /// Permanently drops every frame that this node sends.
    pub(crate) fn block_outbound(&mut self, node: Incarnation) {
        self.outbound_blocked.insert(node);
    }

    /// Permanently drops every frame that is sent to this node.
    pub(crate) fn block_inbound(&mut self, node: Incarnation) {
        self.inbound_blocked.insert(node);
    }

    pub(crate) fn is_inbound_blocked(&self, node: Incarnation) -> bool {
        self.inbound_blocked.contains(&node)
    }

    /// Counts frames that were lost in flight.
    pub(crate) fn count_lost(&mut self, frames: usize) {
        self.stats.lost += frames as u64;
    }

    pub(crate) fn stats(&self) -> FaultStats {
        self.stats
    }

    /// Ends the faults, including the delay of snapshots. Returns the time by which the frames in flight must arrive.
    pub(crate) fn heal(&mut self, now: u64) -> u64 {
        self.healed = true;
        let deadline = now + self.config.latency_ms.max(1);
        let bulk = self.last_arrival.iter_mut().filter(|((.., lane), _)| *lane == Lane::Bulk);
        for (_, last) in bulk {
            *last = deadline.min(*last);
        }
        deadline
    }

    /// Sends a frame. Returns its arrivals: none if it is lost, two if it is duplicated.
    pub(crate) fn send(
        &mut self,
        from: Incarnation,
        to: Incarnation,
        lane: Lane,
        frame: &PeerFrame,
        now: u64,
        rng: &mut StdRng,
    ) -> anyhow::Result<Vec<(u64, InFlightFrame)>> {
        let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
        frame.encode(&mut bytes).context("failed to encode a frame")?;
        let delay = rng.random_range(1..=self.config.latency_ms.max(1));
        let mut happens = |rate: u32| !self.healed && rng.random_range(0..10_000) < rate;
        let lost = happens(self.config.loss_rate);
        let (reordered, duplicated) =
            (happens(self.config.reorder_rate), happens(self.config.duplicate_rate));
        if self.outbound_blocked.contains(&from) || self.inbound_blocked.contains(&to) {
            return Ok(vec![]);
        }
        let is_isolated = [from, to].iter().any(|node| self.isolated.contains(node));
        if lost
            || is_isolated
            || self.are_partitioned(from, to)
            || self.cut_links.contains(&(from, to))
        {
            self.stats.lost += 1;
            return Ok(vec![]);
        }
        self.stats.duplicated += u64::from(duplicated);
        self.stats.reordered += u64::from(reordered);
        let last_arrival = self.last_arrival.entry((from, to, lane)).or_insert(0);
        let is_slow = is_large(lane, frame) && !self.healed;
        let bulk_delay_ms = if is_slow { self.config.bulk_delay_ms } else { 0 };
        let mut at = now + delay;
        if !reordered {
            at = at.max(*last_arrival + bulk_delay_ms);
            *last_arrival = at;
        }
        let in_flight = InFlightFrame { from, to, lane, bytes };
        let mut arrivals = vec![(at, in_flight.clone())];
        if duplicated {
            arrivals.push((at + delay, in_flight));
        }
        Ok(arrivals)
    }
}
