//! A sorted map for the common case of one or two entries. It is a vector while it has few entries, and a `BTreeMap`
//! once it has many. A `BTreeMap` allocates space for eleven entries on the first insert. In maps keyed by slot,
//! channel or connection, that would be most of the memory of an idle client.
use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::collections::btree_map;
use std::fmt;
use std::ops::{Bound, Range};
use std::slice;

use smallvec::SmallVec;

/// The map becomes a tree at this many entries, and a vector again at half as many.
const TREE_THRESHOLD: usize = 9;

/// A map sorted by key, stored as a vector while it is small. Up to `INLINE` entries need no allocation, but the map
/// has their size even while it is empty.
#[derive(Clone)]
pub struct SmallMap<K, V, const INLINE: usize = 0>(Entries<K, V, INLINE>);

const _: () = assert!(size_of::<SmallMap<u64, u64>>() <= 32);

#[derive(Clone)]
enum Entries<K, V, const INLINE: usize> {
    /// Sorted by key.
    Vector(SmallVec<[(K, V); INLINE]>),
    Tree(BTreeMap<K, V>),
}

impl<K, V, const INLINE: usize> Default for SmallMap<K, V, INLINE> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K, V, const INLINE: usize> SmallMap<K, V, INLINE> {
    /// Creates an empty map.
    pub const fn new() -> Self {
        Self(Entries::Vector(SmallVec::new_const()))
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        match &self.0 {
            Entries::Vector(vector) => vector.len(),
            Entries::Tree(tree) => tree.len(),
        }
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        match &self.0 {
            Entries::Vector(vector) => Iter::Vector(vector.iter()),
            Entries::Tree(tree) => Iter::Tree(tree.iter()),
        }
    }

    /// Iterates over the entries in key order, with mutable values.
    pub fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        match &mut self.0 {
            Entries::Vector(vector) => IterMut::Vector(vector.iter_mut()),
            Entries::Tree(tree) => IterMut::Tree(tree.iter_mut()),
        }
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates mutably over the values in key order.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }
}

impl<K: Ord, V, const INLINE: usize> SmallMap<K, V, INLINE> {
    /// The value of a key. The key may be given in a borrowed form.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        match &self.0 {
            Entries::Vector(vector) => find(vector, key).ok().map(|index| &vector[index].1),
            Entries::Tree(tree) => tree.get(key),
        }
    }

    /// The value of a key, as a mutable reference.
    pub fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        match &mut self.0 {
            Entries::Vector(vector) => find(vector, key).ok().map(|index| &mut vector[index].1),
            Entries::Tree(tree) => tree.get_mut(key),
        }
    }

    /// Iterates in order over the entries with keys greater than `key`.
    pub fn iter_after<'a>(
        &'a self,
        key: &K,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V, INLINE> {
        let (vector, tree) = match &self.0 {
            Entries::Vector(vector) => {
                (&vector[vector.partition_point(|(other, _)| other <= key)..], None)
            }
            Entries::Tree(tree) => {
                (&[][..], Some(tree.range((Bound::Excluded(key), Bound::Unbounded))))
            }
        };
        vector.iter().map(|(key, value)| (key, value)).chain(tree.into_iter().flatten())
    }

    /// Iterates in order over all entries, or over those with keys greater than `after`.
    pub fn iter_from(&self, after: Option<&K>) -> impl Iterator<Item = (&K, &V)> {
        let all = after.is_none().then(|| self.iter());
        all.into_iter().flatten().chain(after.map(|key| self.iter_after(key)).into_iter().flatten())
    }

    /// Whether the map contains a key.
    pub fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Sets the value of a key, and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let vector = match &mut self.0 {
            Entries::Vector(vector) => vector,
            Entries::Tree(tree) => return tree.insert(key, value),
        };
        match find(vector, &key) {
            Ok(index) => return Some(std::mem::replace(&mut vector[index].1, value)),
            Err(index) => insert_at(vector, index, (key, value)),
        }
        if vector.len() >= TREE_THRESHOLD {
            self.convert_to_tree();
        }
        None
    }

    /// The value of a key. Inserts a new value first if the key is absent.
    pub fn get_or_insert_with(&mut self, key: K, create: impl FnOnce() -> V) -> &mut V {
        if let Entries::Vector(vector) = &self.0
            && vector.len() + 1 >= TREE_THRESHOLD
            && find(vector, &key).is_err()
        {
            self.convert_to_tree();
        }
        match &mut self.0 {
            Entries::Vector(vector) => {
                let index = find(vector, &key).unwrap_or_else(|index| {
                    insert_at(vector, index, (key, create()));
                    index
                });
                &mut vector[index].1
            }
            Entries::Tree(tree) => tree.entry(key).or_insert_with(create),
        }
    }

    /// The value of a key. Inserts the default value first if the key is absent.
    pub fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.get_or_insert_with(key, V::default)
    }

    /// Removes a key and returns its value.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let removed = match &mut self.0 {
            Entries::Vector(vector) => find(vector, key).ok().map(|index| vector.remove(index).1),
            Entries::Tree(tree) => tree.remove(key),
        };
        self.shrink();
        removed
    }

    /// Removes the entries in a range of keys, and passes their values to `removed`. A vector keeps its allocation.
    pub fn remove_range(&mut self, keys: Range<K>, mut removed: impl FnMut(V)) {
        match &mut self.0 {
            Entries::Vector(vector) => {
                let start = vector.partition_point(|(key, _)| *key < keys.start);
                let len = vector[start..].partition_point(|(key, _)| *key < keys.end);
                for (_, value) in vector.drain(start..start + len) {
                    removed(value);
                }
            }
            Entries::Tree(tree) => {
                tree.extract_if(keys, |_, _| true).for_each(|(_, value)| removed(value));
                self.shrink();
            }
        }
    }

    /// Keeps only the entries for which `keep` is true.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        match &mut self.0 {
            Entries::Vector(vector) => vector.retain_mut(|(key, value)| keep(key, value)),
            Entries::Tree(tree) => tree.retain(keep),
        }
        self.shrink();
    }

    /// Converts the vector into a tree.
    fn convert_to_tree(&mut self) {
        if let Entries::Vector(vector) = &mut self.0 {
            self.0 = Entries::Tree(std::mem::take(vector).into_iter().collect());
        }
    }

    /// Converts a small tree into a vector, and frees the allocation of an empty vector.
    fn shrink(&mut self) {
        match &mut self.0 {
            Entries::Vector(vector) if vector.is_empty() => *vector = SmallVec::new(),
            Entries::Tree(tree) if tree.len() <= TREE_THRESHOLD / 2 => {
                self.0 = Entries::Vector(std::mem::take(tree).into_iter().collect());
            }
            _ => {}
        }
    }
}

fn find<K: Borrow<Q>, Q: Ord + ?Sized, V>(vector: &[(K, V)], key: &Q) -> Result<usize, usize> {
    vector.binary_search_by(|(other, _)| other.borrow().cmp(key))
}

/// Grows from a capacity of one. `Vec` would start at four, and most maps have one or two entries.
fn insert_at<T, const INLINE: usize>(vector: &mut SmallVec<[T; INLINE]>, index: usize, entry: T) {
    if vector.len() == vector.capacity() {
        vector.reserve_exact(vector.len().max(1));
    }
    vector.insert(index, entry);
}

impl<K: PartialEq, V: PartialEq, const INLINE: usize> PartialEq for SmallMap<K, V, INLINE> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl<K: fmt::Debug, V: fmt::Debug, const INLINE: usize> fmt::Debug for SmallMap<K, V, INLINE> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord, V, const INLINE: usize> FromIterator<(K, V)> for SmallMap<K, V, INLINE> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        for (key, value) in entries {
            map.insert(key, value);
        }
        map
    }
}

/// An iterator over borrowed entries, in key order.
pub enum Iter<'a, K, V> {
    /// Iterates over a vector.
    Vector(slice::Iter<'a, (K, V)>),
    /// Iterates over a tree.
    Tree(btree_map::Iter<'a, K, V>),
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Vector(vector) => vector.next().map(|(key, value)| (key, value)),
            Self::Tree(tree) => tree.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Vector(vector) => vector.size_hint(),
            Self::Tree(tree) => tree.size_hint(),
        }
    }
}

/// An iterator over entries with mutable values, in key order.
pub enum IterMut<'a, K, V> {
    /// Iterates over a vector.
    Vector(slice::IterMut<'a, (K, V)>),
    /// Iterates over a tree.
    Tree(btree_map::IterMut<'a, K, V>),
}

impl<'a, K, V> Iterator for IterMut<'a, K, V> {
    type Item = (&'a K, &'a mut V);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Vector(vector) => vector.next().map(|(key, value)| (&*key, value)),
            Self::Tree(tree) => tree.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Vector(vector) => vector.size_hint(),
            Self::Tree(tree) => tree.size_hint(),
        }
    }
}

/// An iterator over owned entries, in key order.
pub enum IntoIter<K, V, const INLINE: usize> {
    /// Iterates over a vector.
    Vector(smallvec::IntoIter<[(K, V); INLINE]>),
    /// Iterates over a tree.
    Tree(btree_map::IntoIter<K, V>),
}

impl<K, V, const INLINE: usize> Iterator for IntoIter<K, V, INLINE> {
    type Item = (K, V);

    fn next(&mut self) -> Option<Self::Item> {
        match self {
            Self::Vector(vector) => vector.next(),
            Self::Tree(tree) => tree.next(),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        match self {
            Self::Vector(vector) => vector.size_hint(),
            Self::Tree(tree) => tree.size_hint(),
        }
    }
}

impl<K, V, const INLINE: usize> IntoIterator for SmallMap<K, V, INLINE> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V, INLINE>;

    fn into_iter(self) -> Self::IntoIter {
        match self.0 {
            Entries::Vector(vector) => IntoIter::Vector(vector.into_iter()),
            Entries::Tree(tree) => IntoIter::Tree(tree.into_iter()),
        }
    }
}

impl<'a, K, V, const INLINE: usize> IntoIterator for &'a SmallMap<K, V, INLINE> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Iter<'a, K, V> {
        self.iter()
    }
}

impl<'a, K, V, const INLINE: usize> IntoIterator for &'a mut SmallMap<K, V, INLINE> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> IterMut<'a, K, V> {
        self.iter_mut()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Insert(u8),
        GetOrInsert(u8),
        Remove(u8),
        /// Removes the keys that leave this remainder when divided by three.
        Retain(u8),
        RemoveRange(u8, u8),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let key = 0..24_u8;
        let step = prop_oneof![
            4 => key.clone().prop_map(Step::Insert),
            2 => key.clone().prop_map(Step::GetOrInsert),
            4 => key.clone().prop_map(Step::Remove),
            1 => (key, 0..4_u8).prop_map(|(start, len)| Step::RemoveRange(start, start + len)),
            1 => (0..3_u8).prop_map(Step::Retain),
        ];
        prop::collection::vec(step, 0..120)
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_btree_map(steps in steps()) {
            let (mut small, mut tree) = (SmallMap::<_, _, 1>::default(), BTreeMap::new());
            for (nth, step) in steps.into_iter().enumerate() {
                match step {
                    Step::Insert(key) => prop_assert_eq!(small.insert(key, nth), tree.insert(key, nth)),
                    Step::GetOrInsert(key) => {
                        let inserted = *small.get_or_insert_with(key, || nth);
                        prop_assert_eq!(inserted, *tree.entry(key).or_insert(nth));
                    }
                    Step::Remove(key) => prop_assert_eq!(small.remove(&key), tree.remove(&key)),
                    Step::Retain(remainder) => {
                        small.retain(|key, _| key % 3 != remainder);
                        tree.retain(|key, _| key % 3 != remainder);
                    }
                    Step::RemoveRange(start, end) => {
                        let mut removed = Vec::new();
                        small.remove_range(start..end, |value| removed.push(value));
                        let expected = (start..end).filter_map(|key| tree.remove(&key));
                        prop_assert_eq!(removed, expected.collect::<Vec<_>>());
                    }
                }
                for value in small.values_mut() { *value += 1; }
                for value in tree.values_mut() { *value += 1; }
                prop_assert_eq!(small.len(), tree.len());
                prop_assert!(small.iter().eq(tree.iter()), "{small:?}, {tree:?}");
                prop_assert_eq!(small.iter().size_hint(), tree.iter().size_hint());
                for key in 0..24 {
                    prop_assert_eq!(small.get(&key), tree.get(&key));
                }
            }
            let rebuilt: SmallMap<_, _, 1> = tree.iter().rev().map(|(key, value)| (*key, *value)).collect();
            prop_assert!(small == rebuilt && small.into_iter().eq(tree));
        }
    }

    #[test]
    fn capacity_is_one_for_one_entry_and_zero_when_empty() {
        let mut map = SmallMap::<_, _>::default();
        map.insert("a", 1);
        assert!(matches!(&map.0, Entries::Vector(vector) if vector.capacity() == 1));
        map.remove("a");
        assert!(matches!(&map.0, Entries::Vector(vector) if vector.capacity() == 0));
    }

    #[test]
    fn many_entries_are_a_tree_until_half_are_left() {
        let mut map: SmallMap<usize, ()> = (0..TREE_THRESHOLD).map(|key| (key, ())).collect();
        assert!(matches!(map.0, Entries::Tree(_)));
        map.retain(|key, ()| *key <= TREE_THRESHOLD / 2);
        assert!(matches!(map.0, Entries::Tree(_)), "no flapping at the threshold");
        map.remove(&0);
        assert!(matches!(map.0, Entries::Vector(_)));
    }
}
