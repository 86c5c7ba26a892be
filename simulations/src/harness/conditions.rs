//! Network conditions: latency, loss, duplication and reordering on all links, plus the faults of single links and
//! machines. This is plain data that the virtual network applies.
use std::collections::{BTreeMap, BTreeSet};

/// Up to this percentage of packet loss, no node is declared dead.
pub(crate) const TOLERATED_LOSS_PERCENT: u64 = 3;

/// Impairments that apply to every datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct NetworkQuality {
    /// The minimum and maximum latency, in milliseconds; at least 1.
    pub(crate) latency_ms: (u64, u64),
    /// The loss rate, per 10,000 datagrams.
    pub(crate) loss: u32,
    /// The duplication rate, per 10,000 datagrams.
    pub(crate) duplication: u32,
    /// The reordering rate, per 10,000 datagrams. A reordered datagram doesn't wait for earlier ones, and takes up to
    /// three times as long.
    pub(crate) reordering: u32,
}

impl NetworkQuality {
    /// Combines two qualities, taking the worse value of each field.
    pub(crate) fn worst_of(self, other: Self) -> Self {
        let ((min, max), (other_min, other_max)) = (self.latency_ms, other.latency_ms);
        Self {
            latency_ms: (min.min(other_min), max.max(other_max)),
            loss: self.loss.max(other.loss),
            duplication: self.duplication.max(other.duplication),
            reordering: self.reordering.max(other.reordering),
        }
    }
}

/// One direction of a link: the numbers of the source and the destination machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DirectedLink {
    pub(crate) from: usize,
    pub(crate) to: usize,
}

/// Traces list many links, so this is short.
impl std::fmt::Debug for DirectedLink {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "({}, {})", self.from, self.to)
    }
}

/// The current state of the network.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Conditions {
    pub(crate) quality: NetworkQuality,
    /// The links that drop all datagrams.
    pub(crate) blocked: BTreeSet<DirectedLink>,
    /// The additional latency of slow links, in milliseconds.
    pub(crate) extra_latency_ms: BTreeMap<DirectedLink, u64>,
    /// The bandwidth of each link in each direction, in bytes per millisecond, if it is limited.
    pub(crate) bytes_per_ms: Option<u64>,
    /// How many bytes each engine produces in a millisecond, if work takes time.
    pub(crate) work_bytes_per_ms: Option<u64>,
    /// Machines whose sockets are stalled. Datagrams to and from them are queued until the buffer is full.
    pub(crate) stalled: BTreeSet<usize>,
    /// Machines whose processes are paused. Datagrams to them are queued until the buffer is full.
    pub(crate) paused: BTreeSet<usize>,
}

impl Conditions {
    /// Conditions with the given quality and no faults.
    pub(crate) fn without_faults(quality: NetworkQuality) -> Self {
        Self { quality, ..Self::default() }
    }

    /// Blocks the link between two nodes in both directions.
    pub(crate) fn block_link(&mut self, one: usize, other: usize) {
        self.blocked
            .extend([DirectedLink { from: one, to: other }, DirectedLink { from: other, to: one }]);
    }

    /// Adds latency to the link between two nodes in both directions.
    pub(crate) fn slow_link(&mut self, one: usize, other: usize, extra_ms: u64) {
        for link in [DirectedLink { from: one, to: other }, DirectedLink { from: other, to: one }] {
            let current = self.extra_latency_ms.entry(link).or_default();
            *current = extra_ms.max(*current);
        }
    }

    /// Partitions a set of nodes from all others.
    pub(crate) fn partition(&mut self, side: &[usize], machines: usize, direction: Direction) {
        for other in (0..machines).filter(|node| !side.contains(node)) {
            for inside in side.iter().copied() {
                if !matches!(direction, Direction::Inbound) {
                    self.blocked.insert(DirectedLink { from: inside, to: other });
                }
                if !matches!(direction, Direction::Outbound) {
                    self.blocked.insert(DirectedLink { from: other, to: inside });
                }
            }
        }
    }
}

/// Which traffic between one side of a partition and the other nodes is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    /// Traffic in both directions.
    Both,
    /// Traffic to that side.
    Inbound,
    /// Traffic from that side.
    Outbound,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_keeps_the_links_within_each_side() {
        let mut conditions = Conditions::default();
        conditions.partition(&[0, 2], 4, Direction::Both);
        assert!(
            !conditions.blocked.contains(&DirectedLink { from: 0, to: 2 })
                && !conditions.blocked.contains(&DirectedLink { from: 1, to: 3 })
        );
        assert_eq!(conditions.blocked.len(), 8);
        let mut inbound = Conditions::default();
        inbound.partition(&[1], 3, Direction::Inbound);
        assert_eq!(
            Vec::from_iter(inbound.blocked),
            [0, 2].map(|from| DirectedLink { from, to: 1 })
        );
    }

    #[test]
    fn combining_network_qualities_takes_the_worst_of_each_field() {
        let mild = NetworkQuality { latency_ms: (1, 5), loss: 0, duplication: 9, reordering: 0 };
        let severe =
            NetworkQuality { latency_ms: (2, 20), loss: 300, duplication: 0, reordering: 7 };
        let worst =
            NetworkQuality { latency_ms: (1, 20), loss: 300, duplication: 9, reordering: 7 };
        assert_eq!(mild.worst_of(severe), worst);
    }
}
