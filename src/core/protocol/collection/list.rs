//! The operations that only lists have. The name of an element is its *position*, which never changes. So a push or a
//! pop changes one member, and two sides of a partition can both push.
//!
//! A position is a sequence of *digits*, as in the Logoot CRDT. A digit is a number of eight bytes, and four bytes that
//! identify the owner that chose it. Only an insertion between two neighbours may need more than one digit.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::editor::Editor;
use super::members::saturate;
use super::op::{OpError, OpResult, measure};
use super::{Collection, Member, Returned, Selection};
use crate::value::StepStatus;

const DIGIT_BYTES: usize = 12;
/// The maximum length of a position. It takes 16 insertions into the same narrowing gap to need one more digit.
const POSITION_BYTES_MAX: usize = 1024 * DIGIT_BYTES;
/// The distance between the numbers of two pushed elements.
const SPACING: u64 = 1 << 16;

/// An end of a list or of a sorted set.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum End {
    /// The first member, or the lowest score.
    Front,
    /// The last member, or the highest score.
    Back,
}

/// An operation on a list. A negative index counts from the end.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum ListOp {
    /// Adds elements at one end, one by one. The number is the new length.
    Push {
        /// The front for `LPUSH`, and the back for `RPUSH`.
        end: End,
        /// The last one ends up outermost.
        elements: Vec<Bytes>,
        /// Whether the list must exist.
        if_exists: bool,
    },
    /// Replaces the element at an index.
    Replace(i64, Bytes),
    /// Adds an element next to the first one that equals a pivot. The number is the new length.
    InsertAt {
        /// The value of the existing element to look for.
        pivot: Bytes,
        /// `Front` inserts before the pivot, and `Back` after it.
        side: End,
        /// The value to insert.
        element: Bytes,
    },
    /// Removes the elements that a search finds, and counts them.
    RemoveEqual(Search),
    /// Keeps only the elements from one index to another, inclusive.
    Trim(i64, i64),
    /// Returns the indexes of the elements that a search finds.
    Find(Search),
}

/// Looks for equal elements of a list.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Search {
    /// An element matches if it has exactly these bytes.
    pub element: Bytes,
    /// Where the search starts.
    pub from: End,
    /// How many matches are skipped.
    pub skip: u64,
    /// The maximum number of matches.
    pub count: u64,
    /// The maximum number of elements that are compared.
    pub scan_max: u64,
}

impl Search {
    /// Finds the first element from one end.
    pub fn first(element: Bytes, from: End) -> Self {
        Self { element, from, skip: 0, count: 1, scan_max: u64::MAX }
    }

    /// The matches with their indexes.
    fn run<'a>(&self, list: &'a Collection) -> impl Iterator<Item = (usize, Member<'a>)> {
        let (len, reverse) = (list.len(), self.from == End::Back);
        let scanned = list.range(0..len, reverse).take(saturate(self.scan_max)).enumerate();
        let matches = scanned.filter(|(_, it)| it.value == self.element).skip(saturate(self.skip));
        let index = move |distance| if reverse { len - 1 - distance } else { distance };
        matches.take(saturate(self.count)).map(move |(distance, it)| (index(distance), it))
    }
}

impl ListOp {
    pub(super) fn arguments(&self) -> (usize, usize) {
        match self {
            Self::Push { elements, .. } => measure(elements),
            Self::InsertAt { pivot, element, .. } => (2, pivot.len() + element.len()),
            Self::Replace(_, element) => (1, element.len()),
            Self::RemoveEqual(search) | Self::Find(search) => (1, search.element.len()),
            Self::Trim(..) => (0, 0),
        }
    }

    /// `writer` identifies the owner.
    pub(super) fn run(&self, editor: &mut Editor<'_>, writer: u32) -> OpResult {
        let list = editor.collection;
        let position_at = |index: Option<usize>| list.at(index?).map(|it| it.name_bytes());
        match self {
            Self::Push { if_exists: true, .. } | Self::Replace(..) if list.is_empty() => {}
            Self::Push { end, elements, .. } => {
                let outermost =
                    if *end == End::Front { Some(0) } else { list.len().checked_sub(1) };
                let mut outermost = position_at(outermost).unwrap_or_default();
                for element in elements {
                    outermost = match end {
                        End::Front => position_between(&[], &outermost, writer)?,
                        End::Back => position_between(&outermost, &[], writer)?,
                    };
                    editor.put(outermost.clone(), element.clone(), None)?;
                }
            }
            Self::Replace(index, element) => {
                let index = if *index < 0 { index + list.len() as i64 } else { *index };
                let previous = usize::try_from(index).ok().and_then(|index| list.at(index));
                let previous = previous.ok_or(OpError::Failed(StepStatus::OutOfRange))?;
                editor.put(previous.name_bytes(), element.clone(), Some(previous.value))?;
            }
            Self::InsertAt { pivot, side, element } => {
                let search = Search::first(pivot.clone(), End::Front);
                if let Some((index, _)) = search.run(list).next() {
                    let index = index + usize::from(*side == End::Back);
                    let [before, after] = [index.checked_sub(1), Some(index)]
                        .map(|index| position_at(index).unwrap_or_default());
                    editor.put(
                        position_between(&before, &after, writer)?,
                        element.clone(),
                        None,
                    )?;
                }
            }
            Self::RemoveEqual(search) => {
                for (_, member) in search.run(list) {
                    editor.charge(member.name.len())?;
                    editor.remove(member.name_bytes(), member.value);
                }
                return Ok((list.len() - editor.len()) as i64);
            }
            Self::Trim(first, last) => {
                let kept = Selection::Ranks(*first, *last).ranks(list, false);
                editor.remove_elements(0..kept.start);
                editor.remove_elements(kept.end..list.len());
            }
            Self::Find(search) => {
                let indexes = search
                    .run(list)
                    .map(|(index, _)| editor.charge(0).map(|()| Some(index as u64)));
                let indexes = indexes.collect::<Result<_, _>>()?;
                editor.set_returned(Returned::Numbers(indexes));
            }
        }
        Ok(editor.len() as i64)
    }
}

/// Whether these bytes can be the position of an element.
pub(super) fn is_position(name: &[u8]) -> bool {
    (1..=POSITION_BYTES_MAX).contains(&name.len()) && name.len().is_multiple_of(DIGIT_BYTES)
}

/// The position of the element with this index, in a list that is written in parts while clients use it. The later parts
/// share the first digit of the first part's last element. So an element that a client pushes follows all parts, even
/// those that aren't written yet.
pub fn position_in_parts(index: u64, first_part_len: u64, writer: u32) -> Bytes {
    let digit = |index: u64| {
        ((1 << 63) + index * SPACING).to_be_bytes().into_iter().chain(writer.to_be_bytes())
    };
    let prefix = (index >= first_part_len).then(|| digit(first_part_len.saturating_sub(1)));
    prefix.into_iter().flatten().chain(digit(index)).collect()
}

/// A new position between two others. An empty one is no bound.
fn position_between(before: &[u8], after: &[u8], writer: u32) -> Result<Bytes, OpError> {
    let number = |digit: &[u8]| digit.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
    let (mut before, mut after) = (before.chunks(DIGIT_BYTES), after.chunks(DIGIT_BYTES));
    let mut position = Vec::with_capacity(DIGIT_BYTES);
    while position.len() < POSITION_BYTES_MAX {
        let (low, high) = (before.next(), after.next());
        let free = match (low.map(number), high.map(number)) {
            (None, None) => Some(1 << 63),
            (Some(low), None) => low.checked_add(SPACING),
            (None, Some(high)) => high.checked_sub(SPACING),
            (Some(low), Some(high)) => Some(low.midpoint(high)).filter(|middle| *middle > low),
        };
        if let Some(free) = free {
            position.extend(free.to_be_bytes().into_iter().chain(writer.to_be_bytes()));
            return Ok(position.into());
        }
        let Some(low) = low else { break };
        position.extend_from_slice(low);
        if high != Some(low) {
            // Every position that starts with these digits precedes `after`.
            after = [].chunks(DIGIT_BYTES);
        }
    }
    Err(OpError::Failed(StepStatus::TooLong))
}
