//! A sorted map whose clones share their memory: a B-tree with nodes that are copied on write. So a clone is a snapshot
//! that takes constant time. A map with few entries is one vector.
use std::fmt;
use std::sync::Arc;

use crate::lazy_free::{FREED_INLINE_MAX, free_later};

/// The maximum number of entries in a leaf, and of children in a branch.
const NODE_LEN_MAX: usize = 32;
/// By how many items a node grows. Spare room is a large part of what a small value costs.
const GROWTH_MAX: usize = 4;

/// A key or a value of a [`CowMap`].
pub trait Item: Clone + Send + Sync + 'static {}

impl<T: Clone + Send + Sync + 'static> Item for T {}

/// A map sorted by key, with a cheap clone.
#[derive(Clone)]
pub struct CowMap<K: Item, V: Item> {
    root: Node<K, V>,
    len: usize,
}

/// All leaves are at one depth, and only the root can be empty.
#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    /// Each child with a lower bound of its keys, which is above the keys of the child before it. The first child's
    /// bound is never compared.
    Branch(Vec<Child<K, V>>),
}

type Child<K, V> = (K, Arc<Node<K, V>>);

impl<K: Item, V: Item> CowMap<K, V> {
    /// Creates an empty map.
    pub const fn new() -> Self {
        Self { root: Node::Leaf(Vec::new()), len: 0 }
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        match &self.root {
            Node::Leaf(entries) => Iter { path: Vec::new(), leaf: entries.iter() },
            Node::Branch(children) => Iter { path: vec![children.iter()], leaf: [].iter() },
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
}

impl<K: Item + Ord, V: Item> CowMap<K, V> {
    /// The value of a key.
    pub fn get(&self, key: &K) -> Option<&V> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Branch(children) => node = &children[child_index(children, key)].1,
                Node::Leaf(entries) => return Some(&entries[find(entries, key).ok()?].1),
            }
        }
    }

    /// The value of a key, as a mutable reference.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let mut node = &mut self.root;
        loop {
            match node {
                Node::Branch(children) => {
                    let index = child_index(children, key);
                    node = Arc::make_mut(&mut children[index].1);
                }
                Node::Leaf(entries) => {
                    return find(entries, key).ok().map(|index| &mut entries[index].1);
                }
            }
        }
    }

    /// Iterates in order over the entries with keys greater than `key`.
    pub fn iter_after(&self, key: &K) -> Iter<'_, K, V> {
        let (mut node, mut path) = (&self.root, Vec::new());
        loop {
            match node {
                Node::Branch(children) => {
                    let index = child_index(children, key);
                    path.push(children[index + 1..].iter());
                    node = &children[index].1;
                }
                Node::Leaf(entries) => {
                    let first = entries.partition_point(|(other, _)| other <= key);
                    return Iter { path, leaf: entries[first..].iter() };
                }
            }
        }
    }

    /// Iterates in order over all entries, or over those with keys greater than `after`.
    pub fn iter_from(&self, after: Option<&K>) -> Iter<'_, K, V> {
        after.map_or_else(|| self.iter(), |key| self.iter_after(key))
    }

    /// Sets the value of a key, and returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (previous, sibling) = self.root.insert(key, value);
        if let Some(right) = sibling {
            let left = std::mem::replace(&mut self.root, Node::Leaf(Vec::new()));
            self.root = Node::Branch(vec![left.into_child(), right.into_child()]);
        }
        self.len += usize::from(previous.is_none());
        previous
    }

    /// Removes a key and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let removed = self.root.remove(key)?;
        self.len -= 1;
        while let Node::Branch(children) = &mut self.root
            && children.len() <= 1
        {
            let only = children.pop().map(|(_, child)| Arc::unwrap_or_clone(child));
            self.root = only.unwrap_or(Node::Leaf(Vec::new()));
        }
        if self.len == 0 {
            self.root = Node::Leaf(Vec::new());
        }
        Some(removed)
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    fn len(&self) -> usize {
        match self {
            Self::Leaf(entries) => entries.len(),
            Self::Branch(children) => children.len(),
        }
    }

    fn into_child(self) -> Child<K, V> {
        let bound = match &self {
            Self::Leaf(entries) => entries[0].0.clone(),
            Self::Branch(children) => children[0].0.clone(),
        };
        (bound, Arc::new(self))
    }

    /// Returns the previous value, and the new right sibling if this node was split.
    fn insert(&mut self, key: K, value: V) -> (Option<V>, Option<Self>) {
        match self {
            Self::Leaf(entries) => match find(entries, &key) {
                Ok(index) => (Some(std::mem::replace(&mut entries[index].1, value)), None),
                Err(index) => (None, insert_or_split(entries, index, (key, value)).map(Self::Leaf)),
            },
            Self::Branch(children) => {
                let index = child_index(children, &key);
                let (previous, sibling) = Arc::make_mut(&mut children[index].1).insert(key, value);
                let sibling =
                    sibling.and_then(|it| insert_or_split(children, index + 1, it.into_child()));
                (previous, sibling.map(Self::Branch))
            }
        }
    }

    fn remove(&mut self, key: &K) -> Option<V> {
        let children = match self {
            Self::Leaf(entries) => {
                return find(entries, key).ok().map(|index| entries.remove(index).1);
            }
            Self::Branch(children) => children,
        };
        let index = child_index(children, key);
        let child = Arc::make_mut(&mut children[index].1);
        let removed = child.remove(key)?;
        if child.len() == 0 {
            children.remove(index);
        } else if child.len() <= NODE_LEN_MAX / 2 {
            join_if_small(children, index + 1);
            join_if_small(children, index);
        }
        Some(removed)
    }
}

fn find<K: Ord, V>(entries: &[(K, V)], key: &K) -> Result<usize, usize> {
    entries.binary_search_by(|(other, _)| other.cmp(key))
}

fn child_index<K: Ord, V>(children: &[Child<K, V>], key: &K) -> usize {
    children[1..].partition_point(|(bound, _)| bound <= key)
}

/// Inserts an item. If the node is full, returns the items of a new right sibling. Keys that arrive in order leave
/// full nodes behind.
fn insert_or_split<T>(items: &mut Vec<T>, index: usize, item: T) -> Option<Vec<T>> {
    if items.len() < NODE_LEN_MAX {
        if items.len() == items.capacity() {
            items.reserve_exact(items.len().clamp(1, GROWTH_MAX.min(NODE_LEN_MAX - items.len())));
        }
        items.insert(index, item);
        return None;
    }
    if index == NODE_LEN_MAX {
        return Some(vec![item]);
    }

    // Both halves get a new allocation: allocators shrink a block to half its size in place.
    let middle = NODE_LEN_MAX / 2;
    let mut full = std::mem::take(items);
    let mut right = full.split_off(middle);
    items.append(&mut full);

    match index.checked_sub(middle) {
        Some(index) => insert_or_split(&mut right, index, item),
        None => insert_or_split(items, index, item),
    };
    Some(right)
}

/// Joins a child with the one before it, if they leave a quarter of one node free.
fn join_if_small<K: Ord + Clone, V: Clone>(children: &mut Vec<Child<K, V>>, right: usize) {
    let is_small = (1..children.len()).contains(&right)
        && children[right - 1].1.len() + children[right].1.len() <= NODE_LEN_MAX / 4 * 3;
    if !is_small {
        return;
    }
    let (bound, node) = children.remove(right);
    match (Arc::make_mut(&mut children[right - 1].1), Arc::unwrap_or_clone(node)) {
        (Node::Leaf(left), Node::Leaf(entries)) => {
            left.reserve_exact(entries.len());
            left.extend(entries);
        }
        (Node::Branch(left), Node::Branch(mut children)) => {
            children[0].0 = bound;
            left.extend(children);
        }
        _ => unreachable!("siblings are at one depth"),
    }
}

impl<K: Item, V: Item> Drop for CowMap<K, V> {
    fn drop(&mut self) {
        if self.len > FREED_INLINE_MAX {
            free_later(std::mem::replace(&mut self.root, Node::Leaf(Vec::new())));
        }
    }
}

impl<K: Item, V: Item> Default for CowMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Item + fmt::Debug, V: Item + fmt::Debug> fmt::Debug for CowMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<'a, K: Item, V: Item> IntoIterator for &'a CowMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// An iterator over borrowed entries, in key order.
pub struct Iter<'a, K, V> {
    /// The remaining children of each branch above the leaf.
    path: Vec<std::slice::Iter<'a, Child<K, V>>>,
    leaf: std::slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            match self.path.last_mut()?.next().map(|(_, child)| &**child) {
                None => drop(self.path.pop()),
                Some(Node::Branch(children)) => self.path.push(children.iter()),
                Some(Node::Leaf(entries)) => self.leaf = entries.iter(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn it_behaves_like_a_b_tree_map_and_no_change_reaches_a_clone() {
        let (mut map, mut model, mut clones) = (CowMap::new(), BTreeMap::new(), Vec::new());
        for step in 0_u64..120_000 {
            let random = xxh3_64(&step.to_le_bytes());
            let key = if step % 60_000 < 3_000 { step } else { (random >> 8) % 5_000 };
            // The map grows and shrinks in turn.
            match (random % 8, step / 30_000 % 2) {
                (0, _) => assert_eq!(
                    map.get_mut(&key).map(|value| std::mem::replace(value, step)),
                    model.get_mut(&key).map(|value| std::mem::replace(value, step))
                ),
                (2.., 0) => assert_eq!(map.insert(key, step), model.insert(key, step)),
                _ => {
                    let key = model.range(key..).next().map_or(key, |(key, _)| *key);
                    assert_eq!(map.remove(&key), model.remove(&key));
                }
            }
            assert_eq!((map.get(&key), map.len()), (model.get(&key), model.len()));
            assert!(map.iter_after(&key).take(3).eq(model.range(key + 1..).take(3)));
            if step % 4_001 == 0 {
                clones.push((map.clone(), model.clone()));
            }
        }
        assert!(clones.iter().any(|(map, _)| map.len() > NODE_LEN_MAX * NODE_LEN_MAX));
        assert!(clones.iter().all(|(map, model)| map.iter().eq(model)));
    }
}
