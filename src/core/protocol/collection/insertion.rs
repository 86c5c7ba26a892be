//! The operations that rebuild a collection from its members, as a restore and a copy to another slot do.
//!
//! The argument of an operation has at most [`VALUE_BYTES_MAX`]. A member can be slightly larger, because the store adds
//! a position to an element, and a number to a name that is incremented. Such a member is written like the first time.
use bytes::Bytes;

use super::op::measure;
use super::{
    AddOptions, Collection, CollectionKind, CollectionOp, HashOp, ListOp, Member, MemberOp,
    PAGE_BYTES, Pair, Score, SortedSetOp,
};
use crate::value::{STEP_OVERHEAD_BYTES, VALUE_BYTES_MAX, add_to_integer};

/// How some members are added to a collection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Insertion {
    /// With one operation, which leaves existing members unchanged.
    Members(CollectionOp),
    /// One element: its position is inserted, and then replaced by its index.
    LargeElement(Pair),
    /// One member, with an increment. The member with this name must be absent.
    LargeName(Bytes, CollectionOp),
}

impl Insertion {
    /// `None` if the members are too large, so that they can't be one page of a stored collection.
    pub fn of(kind: CollectionKind, members: &[Pair]) -> Option<Self> {
        let (count, bytes) = measure(members);
        if bytes + count.saturating_sub(1) * STEP_OVERHEAD_BYTES <= VALUE_BYTES_MAX {
            return Some(Self::Members(CollectionOp::Any(kind, MemberOp::Insert(members.into()))));
        }
        let [(name, value)] = members else { return None };
        let increment = match kind {
            _ if name.len().max(value.len()) > VALUE_BYTES_MAX => return None,
            CollectionKind::Set | CollectionKind::Stream => return None,
            CollectionKind::List => return Some(Self::LargeElement((name.clone(), value.clone()))),
            CollectionKind::Hash => {
                CollectionOp::Hash(HashOp::Add(name.clone(), add_to_integer(Some(value), 0).ok()?))
            }
            CollectionKind::SortedSet => CollectionOp::SortedSet(SortedSetOp::Increment(
                name.clone(),
                Score::from_bytes(value),
                AddOptions::default(),
            )),
        };
        Some(Self::LargeName(name.clone(), increment))
    }

    /// The operations, for one transaction. `index` is the one that a large element gets in its list; -1 = the last.
    pub fn into_ops(self, index: i64) -> Vec<CollectionOp> {
        match self {
            Self::Members(op) | Self::LargeName(_, op) => vec![op],
            Self::LargeElement((position, element)) => vec![
                CollectionOp::Any(
                    CollectionKind::List,
                    MemberOp::Insert(vec![(position, Bytes::new())]),
                ),
                CollectionOp::List(ListOp::Replace(index, element)),
            ],
        }
    }
}

impl Collection {
    /// Operations of about [`PAGE_BYTES`] each that add all members, in order, to an empty collection of this type.
    pub fn insertions(&self) -> impl Iterator<Item = CollectionOp> {
        let mut members = self.after(None).peekable();
        let pages = std::iter::from_fn(move || {
            let mut page = Self::next_page(&mut members, PAGE_BYTES);
            self.sort_by_insertion(&mut page);
            (!page.is_empty()).then(|| page.iter().map(Member::pair).collect::<Vec<_>>())
        });
        pages.flat_map(|page| match Insertion::of(self.kind, &page) {
            Some(insertion) => insertion.into_ops(-1),
            // A command has computed this member. The store refuses it with its usual error.
            None => vec![CollectionOp::Any(self.kind, MemberOp::Insert(page))],
        })
    }
}
