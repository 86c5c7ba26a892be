//! The fate of datagrams: the weather, which is the same everywhere, and the faults of single links and
//! machines. Plain data, which the network follows.
use std::collections::{BTreeMap, BTreeSet};

/// Faults that may hit any datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct NetworkQuality {
    /// The shortest and the longest time on the way, in milliseconds; at least 1.
    pub(crate) latency_ms: (u64, u64),
    /// Datagrams lost, in 10,000.
    pub(crate) loss: u32,
    /// Datagrams that arrive twice, in 10,000.
    pub(crate) duplication: u32,
    /// Datagrams that don't wait for earlier ones, in 10,000. They take up to three times as long.
    pub(crate) reordering: u32,
}

impl NetworkQuality {
    /// The worse of both, in each respect.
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

/// From one node's machine to another's, by their numbers.
pub(crate) type DirectedLink = (usize, usize);

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Conditions {
    pub(crate) quality: NetworkQuality,
    /// The ways on which everything is lost.
    pub(crate) blocked: BTreeSet<DirectedLink>,
    /// The ways that take longer, and by how many milliseconds.
    pub(crate) extra_latency_ms: BTreeMap<DirectedLink, u64>,
    /// Machines whose sockets stand still. Datagrams to and from them wait, as long as there is room.
    pub(crate) stalled: BTreeSet<usize>,
    /// Machines whose processes are stopped. Datagrams to them wait, as long as there is room.
    pub(crate) paused: BTreeSet<usize>,
}

impl Conditions {
    /// Only the weather, without faults.
    pub(crate) fn without_faults(quality: NetworkQuality) -> Self {
        Self { quality, ..Self::default() }
    }

    /// Cuts the link between two nodes.
    pub(crate) fn block_link(&mut self, one: usize, other: usize) {
        self.blocked.extend([(one, other), (other, one)]);
    }

    /// Makes datagrams between two nodes take so much longer.
    pub(crate) fn slow_link(&mut self, one: usize, other: usize, extra_ms: u64) {
        for link in [(one, other), (other, one)] {
            let current = self.extra_latency_ms.entry(link).or_default();
            *current = extra_ms.max(*current);
        }
    }

    /// Cuts a part off from all others.
    pub(crate) fn partition(&mut self, side: &[usize], machines: usize, direction: Direction) {
        for other in (0..machines).filter(|node| !side.contains(node)) {
            for inside in side.iter().copied() {
                if !matches!(direction, Direction::Inbound) {
                    self.blocked.insert((inside, other));
                }
                if !matches!(direction, Direction::Outbound) {
                    self.blocked.insert((other, inside));
                }
            }
        }
    }
}

/// Which datagrams between a part of the cluster and the rest are lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    /// All.
    Both,
    /// Those to the part.
    Inbound,
    /// Those from it.
    Outbound,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_keeps_the_links_within_each_side() {
        let mut conditions = Conditions::default();
        conditions.partition(&[0, 2], 4, Direction::Both);
        assert!(!conditions.blocked.contains(&(0, 2)) && !conditions.blocked.contains(&(1, 3)));
        assert_eq!(conditions.blocked.len(), 8);
        let mut inbound = Conditions::default();
        inbound.partition(&[1], 3, Direction::Inbound);
        assert_eq!(Vec::from_iter(inbound.blocked), [(0, 1), (2, 1)]);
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
