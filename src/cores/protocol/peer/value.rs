//! Values as they travel between the nodes that hold them: in an owner's changes, and in copies. The owner logs the result
//! of a request, not the request, so no other node decides anything.
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::protocol::ids::Epoch;
use crate::protocol::message::OperationId;
use crate::protocol::user::Stamp;
use crate::protocol::value::{STEP_OVERHEAD_BYTES, StoredValue, ValueKey, ValueReply};

/// The last change of a key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ValueSnapshot {
    /// The key.
    pub key: ValueKey,
    /// When it was made. Of two changes of a key, the later one stands.
    pub stamp: Stamp,
    /// The value; `None` if it was deleted or has ended. For a job, `ttl_ms` is the time for which it is still lent.
    pub value: Option<StoredValue>,
    /// Milliseconds since the value is gone.
    pub deleted_ago_ms: u64,
    /// Whether the change is known to be committed.
    pub committed: bool,
    /// Whether a transaction has written the key together with others, and it wasn't deleted alone since (version 5).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_transaction: bool,
}

impl ValueSnapshot {
    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        self.key.name().len()
            + self.value.as_ref().map_or(0, |it| it.bytes.len())
            + STEP_OVERHEAD_BYTES
    }
}

/// An operation on values that was applied, with its reply.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReplySnapshot {
    /// The operation.
    pub operation: OperationId,
    /// Its reply; `None` if it isn't sure that the operation counts.
    pub reply: Option<ValueReply>,
    /// Milliseconds until it is forgotten.
    pub ttl_ms: u64,
}

impl ReplySnapshot {
    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        self.reply.as_ref().map_or(STEP_OVERHEAD_BYTES, ValueReply::size_bytes)
    }
}

/// A change of values, or a part of a copy of them.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ValuesSnapshot {
    /// The epoch of the last owner that has worked on these values.
    pub epoch: Epoch,
    /// Keys.
    pub values: SmallVec<[ValueSnapshot; 1]>,
    /// Operations.
    pub replies: SmallVec<[ReplySnapshot; 1]>,
}

impl ValuesSnapshot {
    /// One that has nothing yet.
    pub fn new(epoch: Epoch) -> Self {
        Self { epoch, values: SmallVec::new(), replies: SmallVec::new() }
    }

    /// Roughly its bytes.
    pub fn size_bytes(&self) -> usize {
        let replies = self.replies.iter().map(ReplySnapshot::size_bytes);
        self.values.iter().map(ValueSnapshot::size_bytes).chain(replies).sum()
    }
}

/// An old tombstone in a table without a history.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct PurgedKey {
    /// The key.
    pub key: ValueKey,
    /// Its last change.
    pub stamp: Stamp,
}

/// Says which changes a table of values has.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ValueHistory {
    /// Where the table began, in the order of the ids. It has several origins after it was merged with another one.
    pub origins: Vec<HistoryOrigin>,
    /// The latest epochs in which it was changed, in order.
    pub epochs: Vec<EpochChanges>,
}

/// The beginning of a table of values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HistoryOrigin {
    /// Tables that began together have the same.
    pub id: u64,
    /// The table has all changes that tables of this origin got before this term.
    pub horizon: u64,
}

/// The changes of one epoch that a table has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EpochChanges {
    /// The term of the epoch.
    pub term: u64,
    /// A hash of its owner.
    pub owner: u64,
    /// The table has all changes up to this index.
    pub last: u64,
}

/// The place of a change among the changes of values in its epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChangeLink {
    /// The index of the one before; 0 = none.
    pub follows: u64,
    /// Its own index.
    pub index: u64,
}

/// The version of a table of values.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableVersion {
    /// The changes that it has.
    pub history: ValueHistory,
    /// Those up to this stamp are known to be committed.
    pub committed: Stamp,
}

/// Marks the values in a copy as a part of a table with a history. Such a table is merged as a whole.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum TablePart {
    /// More parts follow.
    More,
    /// This is the last part.
    Last(TableVersion),
}
