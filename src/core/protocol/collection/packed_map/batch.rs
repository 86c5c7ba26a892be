//! Changes many entries in one pass over the tree. Each affected page is written once, and the others stay shared.
use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use super::page::{PAGE_BYTES_MAX, Page, PageBuilder, key_prefix};
use super::{Entry, Node, PackedMap};

/// Sets or removes the entry of a key.
pub(in crate::collection) struct Update<'a> {
    /// The [`key_prefix`] of the key. It decides most comparisons.
    prefix: u64,
    pub(in crate::collection) key: Cow<'a, [u8]>,
    /// `None` removes the entry.
    pub(in crate::collection) value: Option<&'a [u8]>,
}

impl<'a> Update<'a> {
    pub(in crate::collection) fn new(key: Cow<'a, [u8]>, value: Option<&'a [u8]>) -> Self {
        Self { prefix: key_prefix(&key), key, value }
    }

    fn compare<'k>(&self, prefix: u64, key: impl FnOnce() -> &'k [u8]) -> Ordering {
        self.prefix.cmp(&prefix).then_with(|| self.key[..].cmp(key()))
    }
}

impl PackedMap {
    /// Applies the last update of each key. `header` gets each of these with the entry that it replaces, and returns
    /// the bytes that precede the new value.
    pub(in crate::collection) fn update<H: AsRef<[u8]>>(
        &mut self,
        mut updates: Vec<Update<'_>>,
        mut header: impl FnMut(&Update<'_>, Option<Entry<'_>>) -> H,
    ) {
        // The sort is stable, and `dedup_by` keeps the first of equal keys.
        updates.reverse();
        updates.sort_by(|one, other| one.compare(other.prefix, || &other.key));
        updates.dedup_by(|one, other| one.compare(other.prefix, || &other.key).is_eq());
        let nodes = std::mem::take(&mut self.nodes).into_vec();
        *self = Self::from_nodes(update_nodes(nodes, &updates, &mut header));
    }
}

/// Applies sorted updates to siblings. Returns any number of nodes of the same depth.
fn update_nodes<H: AsRef<[u8]>>(
    nodes: Vec<Node>,
    mut updates: &[Update<'_>],
    header: &mut impl FnMut(&Update<'_>, Option<Entry<'_>>) -> H,
) -> Vec<Node> {
    let mut out = Siblings { nodes: Vec::with_capacity(nodes.len()), page: PageBuilder::default() };
    let mut nodes = nodes.into_iter().peekable();
    while let Some(node) = nodes.next() {
        let count = nodes.peek().map_or(updates.len(), |next| {
            updates.partition_point(|it| it.compare(next.prefix(), || next.first_key()).is_lt())
        });
        let (own, later) = updates.split_at(count);
        updates = later;
        match node {
            _ if own.is_empty() => out.push(node),
            Node::Page(page) => update_page(&page, own, header, &mut out),
            Node::Branch { children, .. } => {
                let children = update_nodes(Arc::unwrap_or_clone(children), own, header);
                for branch in Node::branches(children) {
                    out.push(branch);
                }
            }
        }
    }
    // Updates are left only if the map was empty.
    for update in updates {
        out.apply(update, header(update, None).as_ref());
    }
    out.finish_page();
    out.nodes
}

fn update_page<H: AsRef<[u8]>>(
    page: &Page,
    updates: &[Update<'_>],
    header: &mut impl FnMut(&Update<'_>, Option<Entry<'_>>) -> H,
    out: &mut Siblings,
) {
    let mut entries = page.entries().peekable();
    for update in updates {
        let compare = |entry: &Entry<'_>| update.compare(key_prefix(entry.key), || entry.key);
        while let Some(entry) = entries.next_if(|it| compare(it).is_gt()) {
            out.keep(page, entry);
        }
        let previous = entries.next_if(|it| compare(it).is_eq());
        out.apply(update, header(update, previous).as_ref());
    }
    for entry in entries {
        out.keep(page, entry);
    }
}

/// Collects the nodes of one depth, in order.
struct Siblings {
    nodes: Vec<Node>,
    /// The entries that follow these nodes.
    page: PageBuilder,
}

impl Siblings {
    fn apply(&mut self, update: &Update<'_>, header: &[u8]) {
        if let Some(value) = update.value {
            self.write(&update.key, &[header, value]);
        }
    }

    /// Adds an unchanged entry. A large one is alone in its page, and isn't copied.
    fn keep(&mut self, page: &Page, entry: Entry<'_>) {
        match page.size() {
            ..=PAGE_BYTES_MAX => self.write(entry.key, &[entry.value]),
            _ => self.push(Node::Page(page.clone())),
        }
    }

    fn write(&mut self, key: &[u8], value: &[&[u8]]) {
        if let Some(full) = self.page.push(key, value) {
            self.push_or_merge(Node::Page(full));
        }
    }

    fn push(&mut self, node: Node) {
        self.finish_page();
        self.push_or_merge(node);
    }

    fn finish_page(&mut self) {
        if let Some(page) = self.page.finish() {
            self.push_or_merge(Node::Page(page));
        }
    }

    fn push_or_merge(&mut self, node: Node) {
        if let Some(last) = self.nodes.last_mut()
            && let Some(merged) = last.merged(&node)
        {
            *last = merged;
        } else {
            self.nodes.push(node);
        }
    }
}
