//! A list of numbers that only grows, in numeric order. Any replicas may commit an item, and two lists merge into their
//! union.
use std::collections::BTreeMap;

/// Each item, and whether this node knows that it is committed.
#[derive(Clone, Debug, Default)]
pub(crate) struct List(BTreeMap<u64, bool>);

impl List {
    pub(crate) fn items(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    pub(crate) fn committed(&self) -> impl Iterator<Item = u64> {
        self.items_with(true)
    }

    pub(crate) fn uncommitted(&self) -> impl Iterator<Item = u64> {
        self.items_with(false)
    }

    fn items_with(&self, is_committed: bool) -> impl Iterator<Item = u64> {
        self.0.iter().filter(move |(_, it)| **it == is_committed).map(|(item, _)| *item)
    }

    pub(crate) fn contains(&self, item: u64) -> bool {
        self.0.contains_key(&item)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, item: u64) {
        self.0.entry(item).or_default();
    }

    pub(crate) fn commit(&mut self, item: u64) {
        self.0.insert(item, true);
    }

    pub(crate) fn commit_all(&mut self) {
        for is_committed in self.0.values_mut() {
            *is_committed = true;
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (item, is_committed) in &other.0 {
            *self.0.entry(*item).or_default() |= is_committed;
        }
    }

    /// Divides the items that satisfy the predicate into this many lists.
    pub(crate) fn split(&self, count: usize, is_wanted: impl Fn(u64) -> bool) -> Vec<Self> {
        let mut parts = vec![Self::default(); count];
        for (item, is_committed) in self.0.iter().filter(|(item, _)| is_wanted(**item)) {
            parts[*item as usize % count].0.insert(*item, *is_committed);
        }
        parts
    }
}
