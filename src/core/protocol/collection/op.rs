//! An operation on one collection, and its result. Each operation has a budget in bytes, which bounds its time, too. A
//! read that exceeds it returns the operation that continues it.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::editor::{Editor, Edits};
use super::{
    Collection, CollectionKind, HashOp, ListOp, MemberOp, MemberStamp, Pair, SetOp, SortedSetOp,
    StreamOp,
};
use crate::value::{STEP_OVERHEAD_BYTES, StepStatus};

/// The budget of an operation that continues in further steps.
pub const PAGE_BYTES: usize = 1 << 20;
/// An operation with more members is [large](CollectionOp::is_large).
pub const MEMBERS_PER_STEP: usize = 8_192;
/// The same for the size of its members.
const STEP_BYTES: usize = 8 << 20;

/// An operation on a collection. A key without a value counts as an empty collection.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum CollectionOp {
    /// An operation that several types have.
    Any(CollectionKind, MemberOp),
    /// An operation on a hash.
    Hash(HashOp),
    /// An operation on a set.
    Set(SetOp),
    /// An operation on a list.
    List(ListOp),
    /// An operation on a sorted set.
    SortedSet(SortedSetOp),
    /// An operation on a stream.
    Stream(StreamOp),
}

/// The data that an operation returns besides its number.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Returned {
    /// The name and the value of each member. A part that wasn't requested is empty.
    Members(Vec<Pair>),
    /// The value for each requested name.
    Values(Vec<Option<Bytes>>),
    /// Lengths or ranks.
    Numbers(Vec<Option<u64>>),
}

/// The part of a step's outcome that only operations on collections have.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CollectionOutput {
    /// The data, if the operation returns any.
    pub returned: Option<Returned>,
    /// The operation that does the remaining work, if this one has reached its budget.
    pub rest: Option<CollectionOp>,
}

/// The result of running an operation.
#[derive(Debug)]
pub struct Evaluation {
    /// `Skipped` for a write that changes nothing.
    pub status: StepStatus,
    /// What the operation returns.
    pub output: CollectionOutput,
    /// The changes, which aren't applied yet.
    pub edits: Edits,
}

/// An operation that can't be continued exceeds its budget. It has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OverBudget;

/// Why an operation stops without an effect.
pub(super) enum OpError {
    OverBudget,
    Failed(StepStatus),
}

/// The number in the status of an operation.
pub(super) type OpResult = Result<i64, OpError>;

impl CollectionOp {
    /// The type that the value must have.
    pub fn kind(&self) -> CollectionKind {
        match self {
            Self::Any(kind, _) => *kind,
            Self::Hash(_) => CollectionKind::Hash,
            Self::Set(_) => CollectionKind::Set,
            Self::List(_) => CollectionKind::List,
            Self::SortedSet(_) => CollectionKind::SortedSet,
            Self::Stream(_) => CollectionKind::Stream,
        }
    }

    /// Whether it may change the collection.
    pub fn writes(&self) -> bool {
        match self {
            Self::Any(_, op) => op.writes(),
            Self::Stream(op) => *op != StreamOp::LastId,
            Self::List(ListOp::Find(_)) | Self::SortedSet(SortedSetOp::Rank { .. }) => false,
            Self::Hash(_) | Self::Set(_) | Self::List(_) | Self::SortedSet(_) => true,
        }
    }

    /// Whether it may read many more members than it names.
    pub fn may_read_many(&self) -> bool {
        use MemberOp::{Read, Sample, Scan};
        matches!(
            self,
            Self::Any(_, Read(_) | Scan { .. } | Sample { .. }) | Self::List(ListOp::Find(_))
        )
    }

    /// Whether it may add a member or make one larger.
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Any(_, op) => matches!(op, MemberOp::Insert(_)),
            Self::Stream(StreamOp::Trim(_))
            | Self::Set(_)
            | Self::List(ListOp::RemoveEqual(_) | ListOp::Trim(..)) => false,
            _ => self.writes(),
        }
    }

    /// The number of members that it names, and their size in bytes.
    fn arguments(&self) -> (usize, usize) {
        match self {
            Self::Any(_, op) => op.arguments(),
            Self::Hash(op) => op.arguments(),
            Self::Set(_) => (0, 0),
            Self::List(op) => op.arguments(),
            Self::SortedSet(op) => op.arguments(),
            Self::Stream(op) => op.arguments(),
        }
    }

    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let (members, bytes) = self.arguments();
        bytes + members.saturating_sub(1) * STEP_OVERHEAD_BYTES
    }

    /// Whether it names too many members for one step of the state machine.
    pub fn is_large(&self) -> bool {
        matches!(self.arguments(), (members @ 2.., bytes) if members > MEMBERS_PER_STEP || bytes > STEP_BYTES)
    }

    /// Whether it removes a range of a sorted set, which may have any number of members.
    pub fn removes_ranking_range(&self) -> bool {
        matches!(self, Self::Any(CollectionKind::SortedSet, MemberOp::RemoveRange { .. }))
    }

    /// Runs the operation on a collection of its type. `stamp` is that of the change that it will be part of.
    pub fn run(
        &self,
        collection: &Collection,
        stamp: MemberStamp,
        budget: usize,
    ) -> Result<Evaluation, OverBudget> {
        let mut editor = Editor::new(collection, budget);
        let result = match self {
            Self::Any(_, op) => op.run(&mut editor),
            Self::Hash(op) => op.run(&mut editor),
            Self::Set(op) => op.run(&mut editor),
            Self::List(op) => op.run(&mut editor, stamp.owner),
            Self::SortedSet(op) => op.run(&mut editor),
            Self::Stream(op) => op.run(&mut editor),
        };
        let (output, edits) = editor.finish();
        let status = match result {
            Ok(_) if self.writes() && edits.changes.is_empty() => StepStatus::Skipped,
            Ok(number) => StepStatus::Done(number),
            Err(OpError::OverBudget) => return Err(OverBudget),
            Err(OpError::Failed(status)) => {
                let (output, edits) = Editor::new(collection, 0).finish();
                return Ok(Evaluation { status, output, edits });
            }
        };
        Ok(Evaluation { status, output, edits })
    }
}

/// A name, an element or a member in an operation or its output.
pub(super) trait Argument {
    fn size(&self) -> usize;
}

impl Argument for Bytes {
    fn size(&self) -> usize {
        self.len()
    }
}

impl Argument for Option<Bytes> {
    fn size(&self) -> usize {
        self.as_ref().map_or(0, Bytes::len)
    }
}

impl<T: Argument> Argument for (Bytes, T) {
    fn size(&self) -> usize {
        self.0.len() + self.1.size()
    }
}

/// The number of items and the sum of their sizes.
pub(super) fn measure<T: Argument>(items: &[T]) -> (usize, usize) {
    (items.len(), items.iter().map(T::size).sum())
}

impl CollectionOutput {
    /// The approximate size in bytes.
    pub fn size_bytes(&self) -> usize {
        let (items, bytes) = match &self.returned {
            None => (0, 0),
            Some(Returned::Members(all)) => measure(all),
            Some(Returned::Values(all)) => measure(all),
            Some(Returned::Numbers(all)) => (all.len(), 0),
        };
        bytes + items * STEP_OVERHEAD_BYTES
    }

    /// Adds the output of the operation that continued this one.
    pub fn append(&mut self, next: Self) {
        self.rest = next.rest;
        match (&mut self.returned, next.returned) {
            (Some(Returned::Members(all)), Some(Returned::Members(more))) => all.extend(more),
            (Some(Returned::Values(all)), Some(Returned::Values(more))) => all.extend(more),
            (Some(Returned::Numbers(all)), Some(Returned::Numbers(more))) => all.extend(more),
            (None, more) => self.returned = more,
            (Some(_), _) => {}
        }
    }
}
