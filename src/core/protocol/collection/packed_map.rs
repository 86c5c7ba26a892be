//! A sorted map of byte strings with access by rank: a B-tree whose leaves are *pages* of packed entries. Nodes are
//! copied on write. So a clone takes constant time, and a snapshot sends the pages as they are.
mod batch;
mod page;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

pub(super) use batch::Update;
pub(super) use page::{Entry, read_varint, write_varint};
use page::{PAGE_BYTES_MAX, Page, key_prefix};

/// The maximum number of children of a node.
const CHILDREN_MAX: usize = 32;
/// The memory of a page in addition to its entries: its node, its reference count and two allocations.
const PAGE_OVERHEAD_BYTES: usize = 136;

/// The nodes that replace a node after a change.
type Replacement = SmallVec<[Node; 3]>;

#[derive(Clone, Default)]
pub(super) struct PackedMap {
    /// The children of the root. Their number rarely changes.
    nodes: Box<[Node]>,
}

/// A subtree. It is never empty, and all its pages are at one depth.
#[derive(Clone)]
enum Node {
    Page(Page),
    Branch { children: Arc<Vec<Node>>, len: usize, bytes: usize, prefix: u64 },
}

// Queries.
impl PackedMap {
    pub(super) fn len(&self) -> usize {
        self.nodes.iter().map(Node::len).sum()
    }

    /// Approximate memory usage.
    pub(super) fn bytes(&self) -> usize {
        self.nodes.iter().map(Node::bytes).sum()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.locate(key).1
    }

    /// The entry of a key, and its rank as a range. For a missing key, the range is empty and marks its place.
    pub(super) fn locate(&self, key: &[u8]) -> (Range<usize>, Option<Entry<'_>>) {
        let prefix = key_prefix(key);
        let starts_before = |node: &Node| {
            node.prefix().cmp(&prefix).then_with(|| node.first_key().cmp(key)).is_le()
        };
        let is_before =
            |other: &[u8]| key_prefix(other).cmp(&prefix).then_with(|| other.cmp(key)).is_le();
        let (end, last) = self.seek(starts_before, is_before);
        let entry = last.filter(|entry| entry.key == key);
        (end - usize::from(entry.is_some())..end, entry)
    }

    /// The number of keys for which `is_before` holds. They must precede all others.
    pub(super) fn rank(&self, is_before: impl Fn(&[u8]) -> bool) -> usize {
        self.seek(|node| is_before(node.first_key()), &is_before).0
    }

    /// The ranks of the keys from `first` to `last`, inclusive.
    pub(super) fn ranks_between(&self, first: &[u8], last: &[u8]) -> Range<usize> {
        let start = self.rank(|key| key < first);
        start..self.rank(|key| key <= last).max(start)
    }

    /// Like [`Self::rank`], with the last of these entries. `starts_before` is `is_before` of a node's first key.
    fn seek(
        &self,
        starts_before: impl Fn(&Node) -> bool,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> (usize, Option<Entry<'_>>) {
        let (mut nodes, mut rank) = (&self.nodes[..], 0);
        loop {
            let index = nodes.partition_point(&starts_before);
            let Some((node, earlier)) = nodes[..index].split_last() else { return (rank, None) };
            rank += earlier.iter().map(Node::len).sum::<usize>();
            match node {
                Node::Branch { children, .. } => nodes = children,
                Node::Page(page) => {
                    let before = page.entries().take_while(|entry| is_before(entry.key));
                    return before.fold((rank, None), |(rank, _), entry| (rank + 1, Some(entry)));
                }
            }
        }
    }

    /// The entries with these ranks, in order or in reverse.
    pub(super) fn range(
        &self,
        ranks: Range<usize>,
        reverse: bool,
    ) -> impl Iterator<Item = Entry<'_>> {
        let (mut ranks, mut buffer) = (ranks.start..ranks.end.min(self.len()), Vec::new());
        std::iter::from_fn(move || {
            let rank = if reverse { ranks.next_back()? } else { ranks.next()? };
            if buffer.is_empty() {
                // The buffer has the wanted entries of one page, and the next of them is its last.
                let (page, index) = self.page_at(rank)?;
                let skipped = if reverse { index.saturating_sub(ranks.len()) } else { index };
                let count = if reverse { index + 1 - skipped } else { ranks.len() + 1 };
                buffer.extend(page.entries().skip(skipped).take(count));
                if !reverse {
                    buffer.reverse();
                }
            }
            buffer.pop()
        })
    }

    /// The page with a rank, and the index of that entry in the page.
    fn page_at(&self, mut rank: usize) -> Option<(&Page, usize)> {
        let mut nodes = self.nodes.iter();
        loop {
            match nodes.next()? {
                node if rank >= node.len() => rank -= node.len(),
                Node::Branch { children, .. } => nodes = children.iter(),
                Node::Page(page) => return Some((page, rank)),
            }
        }
    }

    fn pages(&self) -> impl Iterator<Item = &Page> {
        let mut path = vec![self.nodes.iter()];
        std::iter::from_fn(move || {
            loop {
                match path.last_mut()?.next() {
                    None => drop(path.pop()),
                    Some(Node::Branch { children, .. }) => path.push(children.iter()),
                    Some(Node::Page(page)) => return Some(page),
                }
            }
        })
    }

    /// Consecutive parts of at most this size, unless one entry is larger.
    pub(super) fn split(&self, part_bytes: usize) -> impl Iterator<Item = Self> {
        let mut pages = self.pages().peekable();
        std::iter::from_fn(move || {
            let (mut nodes, mut bytes) = (Vec::new(), 0);
            while let Some(page) = pages.next_if(|it| bytes == 0 || bytes + it.size() <= part_bytes)
            {
                bytes += page.size();
                nodes.push(Node::Page(page.clone()));
            }
            (!nodes.is_empty()).then(|| Self::from_nodes(nodes))
        })
    }
}

// Mutations.
impl PackedMap {
    /// Builds a map from sorted nodes of one depth.
    fn from_nodes(mut nodes: Vec<Node>) -> Self {
        while nodes.len() > CHILDREN_MAX {
            nodes = Node::branches(nodes).collect();
        }
        while let [Node::Branch { children, .. }] = &nodes[..] {
            nodes = children.to_vec();
        }
        Self { nodes: nodes.into() }
    }

    /// Replaces the entries with these ranks with a key and the concatenation of its value's parts. The key must belong
    /// in that place.
    pub(super) fn replace(&mut self, ranks: Range<usize>, key: &[u8], value: &[&[u8]]) {
        self.splice_page(ranks, Some(Page::of_entry(key, value)));
    }

    pub(super) fn remove_ranks(&mut self, ranks: Range<usize>) {
        self.splice_page(ranks, None);
    }

    fn splice_page(&mut self, ranks: Range<usize>, page: Option<Page>) {
        let mut nodes = std::mem::take(&mut self.nodes).into_vec();
        splice_nodes(&mut nodes, ranks, page);
        *self = Self::from_nodes(nodes);
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        self.remove_ranks(self.locate(key).0);
    }

    /// Adds the entries of another map, if they all follow the entries of this one.
    pub(super) fn append(&mut self, other: &Self) {
        let first_key = other.nodes.first().map(Node::first_key);
        if first_key.is_some_and(|first| self.rank(|key| key < first) == self.len()) {
            for page in other.pages() {
                self.splice_page(self.len()..self.len(), Some(page.clone()));
            }
        }
    }
}

/// Replaces the entries with these ranks among sibling nodes.
fn splice_nodes(nodes: &mut Vec<Node>, ranks: Range<usize>, mut page: Option<Page>) {
    // An insertion between two nodes goes to the end of the first.
    let (mut first, mut start, slack) = (0, ranks.start, usize::from(ranks.is_empty()));
    while first + 1 < nodes.len() && start >= nodes[first].len() + slack {
        (first, start) = (first + 1, start - nodes[first].len());
    }
    let (mut left, mut replacement) = (ranks.len(), Replacement::new());
    while first < nodes.len() && (left > 0 || page.is_some()) {
        let node = nodes.remove(first);
        let count = left.min(node.len() - start);
        if count < node.len() || page.is_some() {
            node.splice(start..start + count, page.take(), &mut replacement);
        }
        (start, left) = (0, left - count);
    }
    replacement.extend(page.map(Node::Page));
    let end = first + replacement.len();
    nodes.splice(first..first, replacement);
    for right in (first.max(1)..=end).rev() {
        if let Some(merged) = nodes.get(right).and_then(|node| nodes[right - 1].merged(node)) {
            nodes[right - 1] = merged;
            nodes.remove(right);
        }
    }
}

impl Node {
    fn branch(children: Arc<Vec<Self>>) -> Self {
        let len = children.iter().map(Self::len).sum();
        Self::Branch {
            len,
            bytes: children.iter().map(Self::bytes).sum(),
            prefix: children[0].prefix(),
            children,
        }
    }

    /// Distributes nodes evenly over as few branches as possible.
    fn branches(nodes: Vec<Self>) -> impl Iterator<Item = Self> {
        let count = nodes.len().div_ceil(CHILDREN_MAX);
        let mut nodes = nodes.into_iter();
        (1..=count).rev().map(move |branches_left| {
            let share = nodes.len().div_ceil(branches_left);
            Self::branch(Arc::new(nodes.by_ref().take(share).collect()))
        })
    }

    fn len(&self) -> usize {
        match self {
            Self::Page(page) => page.len(),
            Self::Branch { len, .. } => *len,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Page(page) => page.size() + PAGE_OVERHEAD_BYTES,
            Self::Branch { bytes, .. } => *bytes,
        }
    }

    /// The [`key_prefix`] of the first key. Reading that key would cost a cache miss on each level below this node.
    fn prefix(&self) -> u64 {
        match self {
            Self::Page(page) => page.prefix(),
            Self::Branch { prefix, .. } => *prefix,
        }
    }

    fn first_key(&self) -> &[u8] {
        match self {
            Self::Page(page) => page.entries().next().map_or(&[], |entry| entry.key),
            Self::Branch { children, .. } => children[0].first_key(),
        }
    }

    fn splice(self, ranks: Range<usize>, new: Option<Page>, out: &mut Replacement) {
        match self {
            Self::Page(page) => out.extend(page.splice(ranks, new).map(Self::Page)),
            Self::Branch { mut children, .. } => {
                splice_nodes(Arc::make_mut(&mut children), ranks, new);
                match children.len() {
                    1..=CHILDREN_MAX => out.push(Self::branch(children)),
                    _ => out.extend(Self::branches(Arc::unwrap_or_clone(children))),
                }
            }
        }
    }

    /// Joins two siblings if they leave a quarter of one node free, so that the next insertion doesn't split it again.
    fn merged(&self, right: &Self) -> Option<Self> {
        match (self, right) {
            (Self::Page(left), Self::Page(right)) => (left.size() + right.size()
                <= PAGE_BYTES_MAX / 4 * 3)
                .then(|| Self::Page(left.joined(right))),
            (Self::Branch { children: left, .. }, Self::Branch { children: right, .. }) => {
                (left.len() + right.len() <= CHILDREN_MAX / 4 * 3)
                    .then(|| Self::branch(Arc::new([&left[..], &right[..]].concat())))
            }
            _ => None,
        }
    }
}

/// Maps with the same entries are equal, however their pages are cut.
impl PartialEq for PackedMap {
    fn eq(&self, other: &Self) -> bool {
        let (ours, theirs) = (self.pages().map(Page::bytes), other.pages().map(Page::bytes));
        self.len() == other.len()
            && (self.pages().eq(other.pages()) || ours.flatten().eq(theirs.flatten()))
    }
}

impl Eq for PackedMap {}

impl Serialize for PackedMap {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.pages().map(Page::bytes).collect::<Vec<_>>().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for PackedMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let pages = Vec::<Bytes>::deserialize(deserializer)?.into_iter().map(Page::parse);
        let pages = pages.collect::<Option<Vec<_>>>().filter(|pages| {
            let keys = pages.iter().flat_map(Page::entries).map(|entry| entry.key);
            keys.is_sorted_by(|previous, next| previous < next)
        });
        let pages = pages.ok_or_else(|| D::Error::custom("malformed members of a collection"))?;
        Ok(Self::from_nodes(pages.into_iter().map(Node::Page).collect()))
    }
}
