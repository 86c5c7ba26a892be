//! Zones: groups of nodes that may fail together, such as those of one data centre or one host. A node without the
//! setting `zone` is a zone of its own, so no rule about zones affects a cluster that doesn't use them.
use std::collections::BTreeMap;
use std::sync::Arc;

use orbweb_primitives::ids::Incarnation;

/// The zone of each node that has one. A node keeps its zone for as long as its process runs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Zones(BTreeMap<Incarnation, Arc<str>>);

impl Zones {
    /// Whether two nodes may fail together.
    pub fn are_same(&self, one: Incarnation, other: Incarnation) -> bool {
        one == other || self.0.get(&one).is_some_and(|zone| self.0.get(&other) == Some(zone))
    }

    /// Whether these nodes are in two zones or more.
    pub fn span_two(&self, nodes: impl IntoIterator<Item = Incarnation>) -> bool {
        let mut nodes = nodes.into_iter();
        nodes.next().is_some_and(|first| nodes.any(|node| !self.are_same(first, node)))
    }

    /// The largest number of these nodes that share a zone.
    pub(super) fn largest(&self, nodes: impl IntoIterator<Item = Incarnation>) -> usize {
        let mut sizes = BTreeMap::<&str, usize>::new();
        for zone in nodes.into_iter().filter_map(|node| self.0.get(&node)) {
            *sizes.entry(zone).or_default() += 1;
        }
        sizes.into_values().max().unwrap_or(1)
    }

    /// Whether no node has a zone.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<(Incarnation, Arc<str>)> for Zones {
    fn from_iter<I: IntoIterator<Item = (Incarnation, Arc<str>)>>(zones: I) -> Self {
        Self(zones.into_iter().collect())
    }
}
