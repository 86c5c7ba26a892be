//! Placement: the owner and the followers of each slot, computed from a view alone by consistent hashing. Every node
//! computes it independently, so all nodes must hash the same input in the same way. If that changed, nodes of two
//! versions would disagree on every slot.
//!
//! A slot's *preference list* has the nodes in ring order, with two exceptions. Members on standby come last. And a
//! list that would be filled from one zone ends with the next node from another zone.
use std::hash::{BuildHasher, Hash, Hasher};
use std::ops::Range;

use hashring::HashRing;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::view::View;
use crate::zones::Zones;
use orbweb_primitives::ids::{Incarnation, NodeName, Slot};

#[cfg(test)]
mod tests;

/// The number of distinct nodes listed for each slot: the maximum replication factor (5), plus one substitute.
pub const PREFERENCE_LIST_LEN: usize = 6;
/// Virtual nodes on the ring per unit of a node's weight. With this many, the standard deviation of a node's share is
/// about a sixteenth of the share, and a ring of 100 nodes still takes only a few milliseconds to compute.
pub const VNODES_PER_WEIGHT: u32 = 256;

/// Must be the same on all nodes. Any number would do; this one spells "orb web".
const RING_SEED: u64 = 0x6f72_6220_7765_6231;
/// Terminates a slot's row if there are too few nodes to fill it.
const NO_NODE: u16 = u16::MAX;

/// The preference list of one slot, as node indexes.
type Row = [u16; PREFERENCE_LIST_LEN];

/// The preferred owner of each slot, and its successors on the ring.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placement {
    nodes: Vec<Incarnation>,
    table: Vec<Row>,
    /// Whether nodes name their zones, and the active members are in two or more.
    has_two_zones: bool,
    /// The number of active members in the largest zone.
    largest_zone: usize,
}

impl Placement {
    /// Computes the placement of `slots` slots in a cluster without zones.
    pub fn compute(view: &View, slots: u16) -> Self {
        Ring::new(view, slots).placement(view, &Zones::default())
    }

    /// Whether nodes name their zones, and each preference list has active members of two.
    pub(super) fn has_two_zones(&self) -> bool {
        self.has_two_zones
    }

    /// The number of active members in the largest zone.
    pub(super) fn largest_zone(&self) -> usize {
        self.largest_zone
    }

    /// A slot's preferred owner and its successors in ring order, at most [`PREFERENCE_LIST_LEN`] nodes. Empty for an empty
    /// view.
    pub fn preference_list(&self, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        let row = self.table.get(slot.index()).into_iter().flatten();
        row.map_while(|&node| self.nodes.get(usize::from(node)).copied())
    }

    /// The node that should own a slot, or `None` for an empty view.
    pub fn preferred_owner(&self, slot: Slot) -> Option<Incarnation> {
        // Doesn't use `preference_list`, which is slower: this is called for every slot whenever the view changes.
        let node = self.table.get(slot.index())?[0];
        self.nodes.get(usize::from(node)).copied()
    }

    /// The number of slots.
    pub fn slots(&self) -> u16 {
        self.table.len() as u16
    }

    /// The slots that a node is the preferred owner of, in order.
    pub fn slots_of(&self, node: Incarnation) -> impl Iterator<Item = Slot> + '_ {
        (0..self.slots()).map(Slot).filter(move |&slot| self.preferred_owner(slot) == Some(node))
    }

    /// The number of slots that a node is the preferred owner of.
    pub fn slot_count_of(&self, node: Incarnation) -> usize {
        self.slots_of(node).count()
    }
}

/// The hash ring of a view. Hashing and sorting its virtual nodes is most of the cost of a placement. The ring can be
/// reused for the views that follow a failure, a drain or a restart, because those add no virtual nodes.
#[derive(Clone, Debug)]
pub struct Ring {
    /// Names and weights. They are sorted, so a node's index is the same on every machine.
    nodes: Vec<(NodeName, u16)>,
    /// The node index of each virtual node, in ring order.
    order: Vec<u16>,
    /// For each slot, the first virtual node at or after it.
    first_vnodes: Vec<u32>,
}

impl Ring {
    /// Builds the ring with the virtual nodes of all members and `slots` slots.
    pub fn new(view: &View, slots: u16) -> Self {
        let members = view.members().iter().take(NO_NODE.into());
        let nodes: Vec<_> = members.map(|m| (m.id.name.clone(), m.weight)).collect();
        let vnodes = sorted_vnodes(&nodes);
        let order = vnodes.iter().map(|vnode| vnode.node).collect();
        let mut ring = HashRing::with_hasher(BuildIdentityHasher);
        ring.batch_add(vnodes);
        // Adjacent slots mostly share a virtual node. It is looked up once for all slots before it.
        let (mut first, mut until) = (0, None);
        let first_of = |slot| {
            let position = slot_position(Slot(slot), slots);
            if until.is_none_or(|until| until < position) {
                let vnode = ring.get(&RingPosition(position));
                first = vnode.map_or(0, |vnode| vnode.index);
                // After the last virtual node, the ring wraps around to the first.
                let end = vnode.map(|vnode| vnode.position).filter(|&end| position <= end);
                until = Some(end.unwrap_or(u64::MAX));
            }
            first
        };
        Self { nodes, order, first_vnodes: (0..slots).map(first_of).collect() }
    }

    /// The placement of `view`, which must be the view that this ring was built from.
    pub fn placement(&self, view: &View, zones: &Zones) -> Placement {
        self.build_placement(&(0..NO_NODE).take(self.nodes.len()).collect::<Vec<_>>(), view, zones)
    }

    /// Returns the same as a new ring would, but faster. Returns `None` if a member of the view isn't on the
    /// ring, or if the view has fewer than half of the ring's nodes.
    pub fn try_placement(&self, view: &View, zones: &Zones, slots: u16) -> Option<Placement> {
        let mut members = view.members().iter().zip(0..NO_NODE).peekable();
        let index_of = |(name, weight): &(NodeName, u16)| {
            let found = members.next_if(|(m, _)| m.id.name == *name && m.weight == *weight);
            found.map_or(NO_NODE, |(_, index)| index)
        };
        let indexes: Vec<u16> = self.nodes.iter().map(index_of).collect();
        let matches = members.peek().is_none() && self.first_vnodes.len() == usize::from(slots);
        (matches && 2 * view.len() >= self.nodes.len())
            .then(|| self.build_placement(&indexes, view, zones))
    }

    /// `indexes` maps each node of the ring to its index in the view, or to [`NO_NODE`].
    fn build_placement(&self, indexes: &[u16], view: &View, zones: &Zones) -> Placement {
        let members = view.members().iter().take(NO_NODE.into());
        let nodes: Vec<_> = members.map(|m| m.id.incarnation).collect();
        let indexes_where = |is_standby: bool| -> Vec<u16> {
            let is_chosen = |index: &u16| {
                let node = nodes.get(usize::from(*index));
                node.is_some_and(|node| view.is_standby(*node) == is_standby)
            };
            indexes.iter().map(|index| if is_chosen(index) { *index } else { NO_NODE }).collect()
        };
        let (active, standby) = (indexes_where(false), indexes_where(true));
        let active_len = view.active().count();
        let has_two_zones = !zones.is_empty() && zones.span_two(view.active());
        let mut table = Vec::with_capacity(self.first_vnodes.len());
        for slots in self.first_vnodes.chunk_by(|one, next| one == next) {
            let (before, from) = self.order.split_at(slots[0] as usize);
            let clockwise = || from.iter().chain(before).map(|node| usize::from(*node));
            let mut row = [NO_NODE; PREFERENCE_LIST_LEN];
            fill_row(&mut row, clockwise().map(|node| active[node]), 0..active_len);
            fill_row(
                &mut row,
                clockwise().map(|node| standby[node]),
                active_len..view.storing_len(),
            );
            if has_two_zones {
                include_second_zone(&mut row, clockwise().map(|node| active[node]), &nodes, zones);
            }
            table.resize(table.len() + slots.len(), row);
        }
        Placement { nodes, table, has_two_zones, largest_zone: zones.largest(view.active()) }
    }
}

/// The position of a slot on the ring. Slots are evenly spaced. If they were hashed, their variance would add to that
/// of the virtual nodes, and sets of slots couldn't be sent as ranges.
fn slot_position(slot: Slot, slots: u16) -> u64 {
    // This is `(slot << 64) / slots` in two steps. A 128-bit division is several times slower.
    let (high, slots) = (u64::from(slot.0) << 32, u64::from(slots.max(1)));
    ((high / slots) << 32) | (((high % slots) << 32) / slots)
}

/// One of a node's points on the ring.
#[derive(Clone, Copy, Debug)]
struct VirtualNode {
    position: u64,
    /// The index of the physical node.
    node: u16,
    /// The index of this virtual node in ring order.
    index: u32,
}

impl Hash for VirtualNode {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.position);
    }
}

/// All virtual nodes in ring order. The node index breaks ties.
fn sorted_vnodes(nodes: &[(NodeName, u16)]) -> Vec<VirtualNode> {
    let mut vnodes = Vec::new();
    let mut hash_input = Vec::new();
    for ((name, weight), node) in nodes.iter().zip(0..NO_NODE) {
        for vnode_number in 0..VNODES_PER_WEIGHT * u32::from(*weight) {
            hash_input.clear();
            hash_input.extend_from_slice(name.as_str().as_bytes());
            hash_input.push(0);
            hash_input.extend_from_slice(&vnode_number.to_le_bytes());
            vnodes.push(VirtualNode {
                position: xxh3_64_with_seed(&hash_input, RING_SEED),
                node,
                index: 0,
            });
        }
    }
    vnodes.sort_unstable_by_key(|vnode| u128::from(vnode.position) << 16 | u128::from(vnode.node));
    for (index, vnode) in (0..).zip(&mut vnodes) {
        vnode.index = index;
    }
    vnodes
}

/// Fills these places of a row, as far as it has them, with the first distinct nodes that the iterator yields.
fn fill_row(row: &mut Row, mut vnodes: impl Iterator<Item = u16>, places: Range<usize>) {
    for place in places.start..places.end.min(PREFERENCE_LIST_LEN) {
        // This also skips `NO_NODE`, because the row's unused entries have that value.
        row[place] = vnodes.find(|node| !row.contains(node)).unwrap_or(NO_NODE);
    }
}

/// Gives the last place of a row to the first node from another zone than the owner's, unless the row has that node.
fn include_second_zone(
    row: &mut Row,
    mut vnodes: impl Iterator<Item = u16>,
    nodes: &[Incarnation],
    zones: &Zones,
) {
    let owner = nodes[usize::from(row[0])];
    let is_elsewhere = |index: &u16| {
        nodes.get(usize::from(*index)).is_some_and(|node| !zones.are_same(owner, *node))
    };
    if let Some(node) = vnodes.find(is_elsewhere).filter(|node| !row.contains(node)) {
        row[PREFERENCE_LIST_LEN - 1] = node;
    }
}

/// A position to look up on the ring.
struct RingPosition(u64);

impl Hash for RingPosition {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0);
    }
}

/// Builds a hasher that returns its single input unchanged. Ring positions are already hashes, and the ring's default
/// hasher may differ between machines.
#[derive(Clone, Copy, Debug, Default)]
struct BuildIdentityHasher;

impl BuildHasher for BuildIdentityHasher {
    type Hasher = IdentityHasher;
    fn build_hasher(&self) -> IdentityHasher {
        IdentityHasher(0)
    }
}

struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0 << 8 | u64::from(*byte);
        }
    }
    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }
    fn finish(&self) -> u64 {
        self.0
    }
}
