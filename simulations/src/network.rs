//! The virtual network. Frames cross it as bytes; each lane of each pair of nodes keeps its order, unless the
//! run's faults change that.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::Context as _;
use rand::Rng;
use rand::rngs::StdRng;

use orbweb::protocol::ids::Incarnation;
use orbweb::protocol::peer::{Lane, PeerFrame};

use crate::options::Swarm;

/// Most frames fit into this.
const USUAL_BYTES: usize = 256;

/// A frame on its way.
#[derive(Clone)]
pub(crate) struct Flight {
    pub(crate) from: Incarnation,
    pub(crate) to: Incarnation,
    pub(crate) lane: Lane,
    bytes: Vec<u8>,
}

impl Flight {
    pub(crate) fn frame(&self) -> anyhow::Result<PeerFrame> {
        PeerFrame::decode(&self.bytes).context("a frame that was encoded can be decoded")
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

impl fmt::Debug for Flight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} -> {:?} {:?}", self.from, self.to, self.frame().map_err(|_| fmt::Error)?)
    }
}

/// See the module.
pub(crate) struct Network {
    swarm: Swarm,
    healed: bool,
    arrivals: BTreeMap<(Incarnation, Incarnation, Lane), u64>,
    cut: BTreeSet<(Incarnation, Incarnation)>,
    mute: BTreeSet<Incarnation>,
    deaf: BTreeSet<Incarnation>,
    isolated: BTreeSet<Incarnation>,
    /// The part of the network that each node is in; 0 if it isn't listed.
    parts: BTreeMap<Incarnation, usize>,
    harm: Harm,
}

/// How many frames faults have hit.
#[derive(Clone, Copy, Default)]
pub(crate) struct Harm {
    /// Frames lost by chance, on a cut link or with a dead node. Frames that mute and deaf nodes lose don't
    /// count.
    pub(crate) lost: u64,
    pub(crate) twice: u64,
    /// Frames that overtook those before them.
    pub(crate) overtook: u64,
}

impl Network {
    pub(crate) fn new(swarm: Swarm) -> Self {
        Self {
            swarm,
            healed: false,
            arrivals: BTreeMap::new(),
            cut: BTreeSet::new(),
            mute: BTreeSet::new(),
            deaf: BTreeSet::new(),
            isolated: BTreeSet::new(),
            parts: BTreeMap::new(),
            harm: Harm::default(),
        }
    }

    /// Cuts one direction of a link, which then loses everything, or mends it.
    pub(crate) fn cut(&mut self, from: Incarnation, to: Incarnation, cut: bool) {
        if cut {
            self.cut.insert((from, to))
        } else {
            self.cut.remove(&(from, to))
        };
    }

    /// The directions of links that lose everything.
    pub(crate) fn cuts(&self) -> &BTreeSet<(Incarnation, Incarnation)> {
        &self.cut
    }

    /// Cuts a node off from all others, or connects it again.
    pub(crate) fn isolate(&mut self, node: Incarnation, isolated: bool) {
        if isolated {
            self.isolated.insert(node);
        } else {
            self.isolated.remove(&node);
        }
    }

    /// Whether nothing passes between a node and all others.
    pub(crate) fn is_isolated(&self, node: Incarnation) -> bool {
        self.isolated.contains(&node)
    }

    /// Puts a node into a part of the network. Nothing passes between different parts.
    pub(crate) fn place(&mut self, node: Incarnation, part: usize) {
        self.parts.insert(node, part);
    }

    /// Whether two nodes are in different parts.
    pub(crate) fn are_apart(&self, one: Incarnation, other: Incarnation) -> bool {
        self.parts.get(&one).unwrap_or(&0) != self.parts.get(&other).unwrap_or(&0)
    }

    /// From now on, everything that this node sends is lost.
    pub(crate) fn mute(&mut self, node: Incarnation) {
        self.mute.insert(node);
    }

    /// From now on, everything that is sent to this node is lost.
    pub(crate) fn deafen(&mut self, node: Incarnation) {
        self.deaf.insert(node);
    }

    pub(crate) fn is_deaf(&self, node: Incarnation) -> bool {
        self.deaf.contains(&node)
    }

    /// Counts frames that were lost on their way.
    pub(crate) fn lose(&mut self, frames: usize) {
        self.harm.lost += frames as u64;
    }

    pub(crate) fn harm(&self) -> Harm {
        self.harm
    }

    /// Ends the faults, so copies are no longer slow. Returns by when the frames on their way must arrive.
    pub(crate) fn heal(&mut self, now: u64) -> u64 {
        self.healed = true;
        let soon = now + self.swarm.latency_ms.max(1);
        let bulk = self.arrivals.iter_mut().filter(|((.., lane), _)| *lane == Lane::Bulk);
        bulk.for_each(|(_, last)| *last = soon.min(*last));
        soon
    }

    /// Sends a frame. Returns when it arrives, once or twice; nothing if it is lost.
    pub(crate) fn send(
        &mut self,
        (from, to, lane): (Incarnation, Incarnation, Lane),
        frame: &PeerFrame,
        now: u64,
        random: &mut StdRng,
    ) -> anyhow::Result<Vec<(u64, Flight)>> {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        frame.encode(&mut bytes).context("a frame can be encoded")?;
        let delay = random.random_range(1..=self.swarm.latency_ms.max(1));
        let mut happens = |rate: u32| !self.healed && random.random_range(0..10_000) < rate;
        let lost = happens(self.swarm.loss);
        let (overtakes, twice) = (happens(self.swarm.overtaking), happens(self.swarm.twice));
        if self.mute.contains(&from) || self.deaf.contains(&to) {
            return Ok(vec![]);
        }
        let apart = [from, to].iter().any(|node| self.isolated.contains(node));
        if lost || apart || self.are_apart(from, to) || self.cut.contains(&(from, to)) {
            self.harm.lost += 1;
            return Ok(vec![]);
        }
        self.harm.twice += u64::from(twice);
        self.harm.overtook += u64::from(overtakes);
        let before = self.arrivals.entry((from, to, lane)).or_insert(0);
        let bulk_ms = if lane == Lane::Bulk && !self.healed { self.swarm.bulk_ms } else { 0 };
        let mut at = now + delay;
        if !overtakes {
            at = at.max(*before + bulk_ms);
            *before = at;
        }
        let flight = Flight { from, to, lane, bytes };
        let mut flights = vec![(at, flight.clone())];
        if twice {
            flights.push((at + delay, flight));
        }
        Ok(flights)
    }
}
