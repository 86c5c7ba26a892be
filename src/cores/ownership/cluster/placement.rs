//! Placement: the owner and the followers of each slot, computed from a view alone. Every node computes this
//! for itself, so what is hashed here, and how, is a contract of the cluster. If it changed, nodes of two
//! versions would disagree on every slot.
use std::hash::{BuildHasher, Hash, Hasher};

use hashring::HashRing;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::ownership::cluster::view::View;
use crate::protocol::ids::{Incarnation, NodeName, Slot};

#[cfg(test)]
mod tests;

/// Different nodes kept for each slot: the most copies that can be configured (5), and one spare.
pub const PREFERENCE_LEN: usize = 6;
/// Entries on the ring for each unit of a node's weight. The standard deviation of a node's share is then
/// about a sixteenth of it, and the ring of 100 nodes is still computed in a few milliseconds.
pub const ENTRIES_PER_WEIGHT: u32 = 256;

/// Part of the contract. Any number would do; this one spells "orb web".
const RING_SEED: u64 = 0x6f72_6220_7765_6231;
/// Ends the row of a slot if there are fewer nodes than places in it.
const NOBODY: u16 = u16::MAX;

type Row = [u16; PREFERENCE_LEN];

/// The home of each slot, which is to own it, and the nodes that come next.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Placement {
    nodes: Vec<Incarnation>,
    table: Vec<Row>,
}

impl Placement {
    /// Computes the placement of `slots` slots.
    pub fn compute(view: &View, slots: u16) -> Self {
        Ring::of(view, slots).place_all(view)
    }

    /// The home of a slot and the nodes after it in ring order, at most [`PREFERENCE_LEN`]; empty for an empty view.
    pub fn preference(&self, slot: Slot) -> impl Iterator<Item = Incarnation> + '_ {
        let row = self.table.get(slot.index()).into_iter().flatten();
        row.map_while(|&node| self.nodes.get(usize::from(node)).copied())
    }

    /// The slot's home: the node to which it belongs. `None` for an empty view.
    pub fn home(&self, slot: Slot) -> Option<Incarnation> {
        // Doesn't use `preference`, which is slower: this is called for every slot whenever the view changes.
        let node = self.table.get(slot.index())?[0];
        self.nodes.get(usize::from(node)).copied()
    }

    /// How many slots there are.
    pub fn slots(&self) -> u16 {
        self.table.len() as u16
    }

    /// The slots that belong to a node, in order.
    pub fn slots_of(&self, node: Incarnation) -> impl Iterator<Item = Slot> + '_ {
        (0..self.slots()).map(Slot).filter(move |&slot| self.home(slot) == Some(node))
    }

    /// How many slots belong to a node.
    pub fn len_of(&self, node: Incarnation) -> usize {
        self.slots_of(node).count()
    }
}

/// The ring of a view. To hash and sort its entries is most of the work for a placement. It also serves for the views that
/// follow a death, a drain or a restart, because these have no new entries.
#[derive(Clone, Debug)]
pub struct Ring {
    /// Names and weights. They are sorted, so a node's number is the same on every machine.
    nodes: Vec<(NodeName, u16)>,
    /// The nodes of all entries, in ring order.
    order: Vec<u16>,
    /// For each slot, the first entry that isn't before it.
    firsts: Vec<u32>,
}

impl Ring {
    /// The ring with the entries of all members, and `slots` slots.
    pub fn of(view: &View, slots: u16) -> Self {
        let members = view.members().iter().take(NOBODY.into());
        let nodes: Vec<_> = members.map(|m| (m.id.name.clone(), m.weight)).collect();
        let entries = sorted_entries(&nodes);
        let order = entries.iter().map(|entry| entry.node).collect();
        let mut ring = HashRing::with_hasher(AsIs);
        ring.batch_add(entries);
        // Neighbouring slots mostly share an entry. It is looked up once for all slots that lie before it.
        let (mut first, mut until) = (0, None);
        let first_of = |slot| {
            let place = place_of(Slot(slot), slots);
            if until.is_none_or(|until| until < place) {
                let entry = ring.get(&RingPlace(place));
                first = entry.map_or(0, |entry| entry.index);
                // After the last entry comes the first, for the rest of the turn.
                let end = entry.map(|entry| entry.place).filter(|&end| place <= end);
                until = Some(end.unwrap_or(u64::MAX));
            }
            first
        };
        Self { nodes, order, firsts: (0..slots).map(first_of).collect() }
    }

    /// The placement of `view`, from which this ring was made.
    pub fn place_all(&self, view: &View) -> Placement {
        self.place_by(&(0..NOBODY).take(self.nodes.len()).collect::<Vec<_>>(), view)
    }

    /// Returns the same as [`Placement::compute`], but faster. Returns `None` if the ring lacks a member of the view, or if
    /// the view has fewer than half of the ring's nodes.
    pub fn place(&self, view: &View, slots: u16) -> Option<Placement> {
        let mut members = view.members().iter().zip(0..NOBODY).peekable();
        let number_of = |(name, weight): &(NodeName, u16)| {
            let found = members.next_if(|(m, _)| m.id.name == *name && m.weight == *weight);
            found.map_or(NOBODY, |(_, number)| number)
        };
        let numbers: Vec<u16> = self.nodes.iter().map(number_of).collect();
        let fits = members.peek().is_none() && self.firsts.len() == usize::from(slots);
        (fits && 2 * view.len() >= self.nodes.len()).then(|| self.place_by(&numbers, view))
    }

    /// `numbers`: for each node of the ring, its number in the view, or [`NOBODY`].
    fn place_by(&self, numbers: &[u16], view: &View) -> Placement {
        let members = view.members().iter().take(NOBODY.into());
        let nodes: Vec<_> = members.map(|m| m.id.incarnation).collect();
        let mut table = Vec::with_capacity(self.firsts.len());
        for slots in self.firsts.chunk_by(|one, next| one == next) {
            let (before, from) = self.order.split_at(slots[0] as usize);
            let clockwise = from.iter().chain(before).map(|node| numbers[usize::from(*node)]);
            table.resize(table.len() + slots.len(), row_of(clockwise, nodes.len()));
        }
        Placement { nodes, table }
    }
}

/// Where a slot is on the ring. Slots lie at equal distances. If they were hashed, their deviation would add
/// to that of the entries, and sets of slots couldn't travel as ranges.
fn place_of(slot: Slot, slots: u16) -> u64 {
    // This is `(slot << 64) / slots` in two steps. A division of 128 bits is several times slower.
    let (high, slots) = (u64::from(slot.0) << 32, u64::from(slots.max(1)));
    ((high / slots) << 32) | (((high % slots) << 32) / slots)
}

/// One of a node's entries on the ring.
#[derive(Clone, Copy, Debug)]
struct RingEntry {
    place: u64,
    /// Number of the node.
    node: u16,
    /// Number of the entry in ring order.
    index: u32,
}

impl Hash for RingEntry {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.place);
    }
}

/// All entries in ring order. If two have the same place, the node's number decides.
fn sorted_entries(nodes: &[(NodeName, u16)]) -> Vec<RingEntry> {
    let mut entries = Vec::new();
    let mut text = Vec::new();
    for ((name, weight), node) in nodes.iter().zip(0..NOBODY) {
        for replica in 0..ENTRIES_PER_WEIGHT * u32::from(*weight).max(1) {
            text.clear();
            text.extend_from_slice(name.as_str().as_bytes());
            text.push(0);
            text.extend_from_slice(&replica.to_le_bytes());
            entries.push(RingEntry { place: xxh3_64_with_seed(&text, RING_SEED), node, index: 0 });
        }
    }
    entries.sort_unstable_by_key(|entry| u128::from(entry.place) << 16 | u128::from(entry.node));
    for (index, entry) in (0..).zip(&mut entries) {
        entry.index = index;
    }
    entries
}

/// The first different nodes in `entries`. There are `nodes` different ones in all.
fn row_of(entries: impl Iterator<Item = u16>, nodes: usize) -> Row {
    let (mut row, mut len) = ([NOBODY; PREFERENCE_LEN], 0);
    for node in entries {
        // This also passes over `NOBODY`, because the row has a free place.
        if !row.contains(&node) {
            row[len] = node;
            len += 1;
            if len == nodes.min(PREFERENCE_LEN) {
                break;
            }
        }
    }
    row
}

/// A place that is looked up on the ring.
struct RingPlace(u64);

impl Hash for RingPlace {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.0);
    }
}

/// Returns the one number that it is given. Entries and places are hashes already, and the ring's own hash
/// may differ between machines.
#[derive(Clone, Copy, Debug, Default)]
struct AsIs;

impl BuildHasher for AsIs {
    type Hasher = Number;
    fn build_hasher(&self) -> Number {
        Number(0)
    }
}

struct Number(u64);

impl Hasher for Number {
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
