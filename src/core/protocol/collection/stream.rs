//! The operations that only Redis streams have. The name of an entry is its id.
//!
//! A stream exists without entries, and never repeats an id. So its first member, the *head*, has the last id as its
//! value. Its name is `0-0`, which no entry may have.
use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::editor::Editor;
use super::members::saturate;
use super::op::{OpError, OpResult};
use super::{Collection, Returned, Selection};
use crate::value::StepStatus;

/// The id of an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct EntryId {
    /// Usually the Unix time in milliseconds.
    pub ms: u64,
    /// Orders the entries of one millisecond.
    pub sequence: u64,
}

impl EntryId {
    /// The length of a name.
    pub const BYTES: usize = 16;
    /// The name of the head.
    pub const HEAD: Self = Self { ms: 0, sequence: 0 };
    /// The lowest id of an entry.
    pub const MIN: Self = Self { ms: 0, sequence: 1 };
    /// The highest id.
    pub const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };

    fn from_number(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, sequence: number as u64 }
    }

    fn to_number(self) -> u128 {
        u128::from(self.ms) << 64 | u128::from(self.sequence)
    }

    /// Decodes a name. A malformed one is that of the head.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self::from_number(bytes.try_into().map_or(0, u128::from_be_bytes))
    }

    /// The name of its member. Names sort like ids.
    pub fn to_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self.to_number().to_be_bytes())
    }

    /// The id at this distance, if there is one.
    pub fn offset(self, distance: i128) -> Option<Self> {
        self.to_number().checked_add_signed(distance).map(Self::from_number)
    }

    /// The entries from this id to `last`, inclusive.
    pub fn up_to(self, last: Self) -> Selection {
        let first = self.max(Self::MIN);
        if first <= last {
            Selection::Keys(first.to_bytes(), last.to_bytes())
        } else {
            Selection::NONE
        }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.sequence)
    }
}

/// How a new entry gets its id.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum NewId {
    /// This time of the requester's wall clock, or the next id if the stream is ahead.
    NotBefore(u64),
    /// The next id of this millisecond.
    At(u64),
    /// This id.
    Exact(EntryId),
}

impl NewId {
    fn after(self, last: EntryId) -> Result<EntryId, OpError> {
        let next = last.offset(1).ok_or(OpError::Failed(StepStatus::Overflow))?;
        match self {
            Self::NotBefore(ms) => Ok(next.max(EntryId { ms, sequence: 0 })),
            Self::At(ms) if ms >= next.ms => Ok(next.max(EntryId { ms, sequence: 0 })),
            Self::Exact(id) if id >= next => Ok(id),
            Self::At(_) | Self::Exact(_) => Err(OpError::Failed(StepStatus::OutOfRange)),
        }
    }
}

/// Which of the oldest entries are removed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Trim {
    /// At most this many stay.
    pub len_max: u64,
    /// None with a lower id stays.
    pub id_min: EntryId,
    /// At most this many are removed.
    pub limit: u64,
}

impl Trim {
    /// Removes nothing.
    pub const NONE: Self = Self { len_max: u64::MAX, id_min: EntryId::HEAD, limit: u64::MAX };

    /// How many entries it removes, of the stored ones and a `new` one.
    fn count(self, stream: &Collection, new: Option<EntryId>) -> usize {
        let len = stream.len().saturating_sub(1) + usize::from(new.is_some());
        let recent = self.id_min.up_to(EntryId::MAX).ranks(stream, false).len()
            + usize::from(new >= Some(self.id_min));
        len.saturating_sub(recent.min(saturate(self.len_max))).min(saturate(self.limit))
    }
}

/// An operation on a stream.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub enum StreamOp {
    /// Adds an entry, and returns its id as a value.
    Append {
        /// A script's edits run twice, and must give the same id, so the owner's clock has no part in it.
        id: NewId,
        /// In the frontend's format.
        fields: Bytes,
        /// Whether the stream must exist.
        if_exists: bool,
        /// Applies afterwards.
        trim: Trim,
    },
    /// Removes the oldest entries, and counts them.
    Trim(Trim),
    /// Returns the highest id that the stream has ever had, as a value.
    LastId,
}

impl StreamOp {
    pub(super) fn arguments(&self) -> (usize, usize) {
        match self {
            Self::Append { fields, .. } => (1, EntryId::BYTES + fields.len()),
            Self::Trim(_) | Self::LastId => (0, 0),
        }
    }

    pub(super) fn run(&self, editor: &mut Editor<'_>) -> OpResult {
        let stream = editor.collection;
        let head = stream.get(&[0; EntryId::BYTES]).map(|head| head.value);
        // After a merge, the head may be that of the side with the lower ids.
        let last = EntryId::from_bytes(head.unwrap_or_default()).max(stream.last_entry());

        match self {
            Self::Append { if_exists: true, .. } if stream.is_empty() => {}
            Self::Append { id, fields, trim, .. } => {
                let id = id.after(last)?;
                let name = id.to_bytes();
                let stored = stream.len().saturating_sub(1);
                let trimmed = trim.count(stream, Some(id));

                editor.put(EntryId::HEAD.to_bytes(), name.clone(), head)?;
                editor.remove_elements(1..1 + trimmed.min(stored));
                if trimmed <= stored {
                    editor.put(name.clone(), fields.clone(), None)?;
                }
                editor.set_returned(Returned::Values(vec![Some(name)]));
            }
            Self::Trim(trim) => {
                let count = trim.count(stream, None);
                editor.remove_elements(1..1 + count);
                return Ok(count as i64);
            }
            Self::LastId => editor.set_returned(Returned::Values(vec![Some(last.to_bytes())])),
        }
        Ok(0)
    }
}

impl Collection {
    /// The id of a stream's last entry, or that of the head.
    pub fn last_entry(&self) -> EntryId {
        self.at(self.len().saturating_sub(1))
            .map_or(EntryId::HEAD, |last| EntryId::from_bytes(last.name))
    }
}
