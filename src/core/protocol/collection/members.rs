//! The operations that several types of collections share.
use std::collections::BTreeSet;
use std::iter::Peekable;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::editor::Editor;
use super::op::{OpError, OpResult, measure};
use super::{
    Collection, CollectionKind, End, MEMBERS_PER_STEP, Member, PAGE_BYTES, PREFIX_BYTES, Pair,
    Returned, Selection,
};
use crate::value::STEP_OVERHEAD_BYTES;

/// The parts of each member that a read returns. The other part is empty.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum Parts {
    /// The names, as for `HKEYS`.
    Names,
    /// The values, as for `HVALS`.
    Values,
    /// Names and values.
    Both,
}

impl Parts {
    pub(super) fn of(self, member: &Member<'_>) -> Pair {
        match self {
            Self::Names => (member.name_bytes(), Bytes::new()),
            Self::Values => (Bytes::new(), member.value_bytes()),
            Self::Both => member.pair(),
        }
    }

    fn size_of(self, member: &Member<'_>) -> usize {
        let name = if self == Self::Values { 0 } else { member.name.len() };
        name + if self == Self::Names { 0 } else { member.value.len() }
    }
}

/// Reads consecutive members.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct RangeRead {
    /// The range to read, before `offset` and `limit` apply.
    pub selection: Selection,
    /// Whether the last member comes first.
    pub reverse: bool,
    /// How many of them are skipped.
    pub offset: u64,
    /// The maximum number of members to return.
    pub limit: u64,
    /// What is returned of each.
    pub parts: Parts,
}

impl RangeRead {
    /// Reads all selected members in order.
    pub fn new(selection: Selection, parts: Parts) -> Self {
        Self { selection, reverse: false, offset: 0, limit: u64::MAX, parts }
    }
}

/// An operation on the members of any type of collection.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum MemberOp {
    /// Counts the selected members.
    Count(Selection),
    /// Returns the value for each name.
    Get(Vec<Bytes>),
    /// Returns the length of the value for each name.
    Lengths(Vec<Bytes>),
    /// Returns consecutive members.
    Read(RangeRead),
    /// Returns a page of members by their names' hashes. The number is the next cursor, or 0 after the last page.
    Scan {
        /// Where the page starts; 0 = at the first member.
        cursor: u32,
        /// The wanted number of members.
        count: u32,
    },
    /// Returns random members.
    Sample {
        /// The number of members to return. With `distinct`, a small collection returns fewer.
        count: u64,
        /// Whether each member is returned at most once.
        distinct: bool,
        /// Seeds the choice, because the state machines have no source of randomness.
        seed: u64,
        /// What is returned of each.
        parts: Parts,
    },
    /// Adds the members whose names are new, and counts them.
    Insert(Vec<Pair>),
    /// Removes the members with these names, and counts them.
    Remove(Vec<Bytes>),
    /// Removes and returns up to this many members at one end.
    Pop(End, u64),
    /// Removes the selected members, and counts them.
    RemoveRange {
        /// The range to remove.
        selection: Selection,
        /// Ignored: it only keeps its place on the wire. No supported release sets it.
        in_steps: bool,
    },
}

impl MemberOp {
    pub(super) fn writes(&self) -> bool {
        matches!(self, Self::Insert(_) | Self::Remove(_) | Self::Pop(..) | Self::RemoveRange { .. })
    }

    pub(super) fn arguments(&self) -> (usize, usize) {
        match self {
            Self::Get(names) | Self::Lengths(names) | Self::Remove(names) => measure(names),
            Self::Insert(pairs) => measure(pairs),
            _ => (0, 0),
        }
    }

    pub(super) fn run(&self, editor: &mut Editor<'_>) -> OpResult {
        let collection = editor.collection;
        match self {
            Self::Count(selection) => return Ok(selection.ranks(collection, false).len() as i64),
            Self::Get(names) => get(editor, names),
            Self::Lengths(names) => {
                let length = |name: &Bytes| Some(collection.get(name)?.value.len() as u64);
                editor.set_returned(Returned::Numbers(names.iter().map(length).collect()));
            }
            Self::Read(read) => read_range(editor, read),
            Self::Scan { cursor, count } => return Ok(scan(editor, *cursor, *count).into()),
            Self::Sample { count, distinct: true, seed, parts } => {
                sample_distinct(editor, *count, *seed, *parts);
            }
            Self::Sample { count, distinct: false, seed, parts } => {
                sample(editor, *count, *seed, *parts);
            }
            Self::Insert(pairs) => {
                for (name, value) in pairs {
                    if editor.get(name).is_none() {
                        editor.put(name.clone(), value.clone(), None)?;
                    }
                }
            }
            Self::Remove(names) => {
                for name in names {
                    if let Some(value) = editor.get(name) {
                        editor.charge(name.len())?;
                        editor.remove(name.clone(), &value);
                    }
                }
            }
            Self::Pop(end, count) => {
                let members = collection.range(0..collection.len(), *end == End::Back);
                return editor.pop(members.take(saturate(*count)));
            }
            Self::RemoveRange { selection, .. } => remove_range(editor, selection)?,
        }
        Ok(editor.len().abs_diff(collection.len()) as i64)
    }
}

pub(super) fn saturate(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

fn get(editor: &mut Editor<'_>, names: &[Bytes]) {
    let collection = editor.collection;
    let values = names.iter().map(|name| collection.get(name).map(|it| it.value_bytes()));
    let values = editor.take_affordable(values, |value| value.as_ref().map_or(0, Bytes::len));
    if values.len() < names.len() {
        editor.continue_with(MemberOp::Get(names[values.len()..].to_vec()));
    }
    editor.set_returned(Returned::Values(values));
}

fn read_range(editor: &mut Editor<'_>, read: &RangeRead) {
    let RangeRead { ref selection, reverse, offset, limit, parts } = *read;
    let collection = editor.collection;
    let selected = selection.ranks(collection, reverse);
    let skipped = saturate(offset).min(selected.len());
    let count = saturate(limit).min(selected.len() - skipped);
    let first = if reverse { selected.end - skipped - count } else { selected.start + skipped };
    let wanted = collection.range(first..first + count, reverse);
    let mut members = editor.take_affordable(wanted, |member| parts.size_of(member));
    let left = count - members.len();
    let rest_start = if reverse { first } else { first + members.len() };
    if let Some(selection) = Selection::of_ranks(collection, rest_start..rest_start + left) {
        let rest = RangeRead { selection, offset: 0, limit: limit - members.len() as u64, ..*read };
        editor.continue_with(MemberOp::Read(rest));
    }
    collection.sort_by_insertion(&mut members);
    editor.set_returned(Returned::Members(members.iter().map(|it| parts.of(it)).collect()));
}

/// A page ends only between two hashes, so that the next cursor skips nothing.
fn scan(editor: &mut Editor<'_>, cursor: u32, count: u32) -> u32 {
    let collection = editor.collection;
    let hash =
        |key: &[u8]| key.first_chunk::<PREFIX_BYTES>().map_or(0, |it| u32::from_be_bytes(*it));
    let (mut page, mut next): (Vec<Member<'_>>, _) = (Vec::new(), 0);
    editor.limit(PAGE_BYTES);
    for member in collection.by_name(collection.members.rank(|key| hash(key) < cursor)) {
        let is_full =
            editor.charge(Parts::Both.size_of(&member)).is_err() || page.len() >= count as usize;
        if is_full && page.last().is_some_and(|last| hash(last.entry.key) < hash(member.entry.key))
        {
            next = hash(member.entry.key);
            break;
        }
        page.push(member);
    }
    collection.sort_by_insertion(&mut page);
    editor.set_returned(Returned::Members(page.iter().map(Member::pair).collect()));
    next
}

fn random_below(bound: usize, seed: u64, draw: u64) -> usize {
    (xxh3_64_with_seed(&draw.to_le_bytes(), seed) % bound.max(1) as u64) as usize
}

/// Distinct random ranks, by Floyd's algorithm. `count` must not exceed `len`.
pub(super) fn random_ranks(len: usize, count: usize, seed: u64) -> BTreeSet<usize> {
    let mut ranks = BTreeSet::new();
    for last in len - count..len {
        if !ranks.insert(random_below(last + 1, seed, last as u64)) {
            ranks.insert(last);
        }
    }
    ranks
}

fn sample_distinct(editor: &mut Editor<'_>, count: u64, seed: u64, parts: Parts) {
    let (collection, len) = (editor.collection, editor.len());
    let count = saturate(count).min(len);
    if count < len && count <= MEMBERS_PER_STEP {
        let members = random_ranks(len, count, seed).into_iter().filter_map(|it| collection.at(it));
        let members = editor.take_affordable(members, |member| parts.size_of(member));
        if members.len() == count {
            let pairs = members.iter().map(|member| parts.of(member)).collect();
            return editor.set_returned(Returned::Members(pairs));
        }
    }
    // A sample that needs several pages is a range at a random rank, so that no member is repeated.
    let (offset, limit) = (random_below(len - count + 1, seed, 0) as u64, count as u64);
    read_range(editor, &RangeRead { offset, limit, ..RangeRead::new(Selection::ALL, parts) });
}

fn sample(editor: &mut Editor<'_>, count: u64, seed: u64, parts: Parts) {
    let collection = editor.collection;
    let draws = (0..count).rev().map(|draw| random_below(collection.len(), seed, draw));
    let members = draws.map_while(|rank| collection.at(rank));
    let members = editor.take_affordable(members, |member| parts.size_of(member));
    if let (1.., count @ 1..) = (members.len(), count - members.len() as u64) {
        editor.continue_with(MemberOp::Sample { count, distinct: false, seed, parts });
    }
    editor.set_returned(Returned::Members(members.iter().map(|it| parts.of(it)).collect()));
}

fn remove_range(editor: &mut Editor<'_>, selection: &Selection) -> Result<(), OpError> {
    let collection = editor.collection;
    let ranks = selection.ranks(collection, false);
    if collection.kind() == CollectionKind::List {
        editor.remove_elements(ranks);
        return Ok(());
    }

    let members =
        editor.take_affordable(collection.range(ranks.clone(), false), |it| it.name.len());
    if members.len() < ranks.len() {
        return Err(OpError::OverBudget);
    }
    for member in members.iter() {
        editor.remove(member.name_bytes(), member.value);
    }
    Ok(())
}

impl Collection {
    /// Takes members up to this size, and at least one if there is any.
    pub fn next_page<'a>(
        members: &mut Peekable<impl Iterator<Item = Member<'a>>>,
        page_bytes: usize,
    ) -> Vec<Member<'a>> {
        let (mut page, mut bytes) = (Vec::new(), 0);
        let size = |member: &Member<'_>| Parts::Both.size_of(member) + STEP_OVERHEAD_BYTES;
        while let Some(member) = members.next_if(|it| bytes == 0 || bytes + size(it) <= page_bytes)
        {
            bytes += size(&member);
            page.push(member);
        }
        page
    }
}
