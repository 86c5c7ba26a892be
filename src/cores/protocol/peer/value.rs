//! Values as they travel between the nodes that hold them: in an owner's changes, and in copies. The owner logs the result
//! of a request, not the request, so no other node decides anything.
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use crate::protocol::ids::Epoch;
use crate::protocol::message::OperationId;
use crate::protocol::user::Stamp;
use crate::protocol::value::{STEP_BYTES, StoredValue, ValueKey, ValueReply};

/// The last change of a key.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ValueCopy {
    /// The key.
    pub key: ValueKey,
    /// When it was made. Of two changes of a key, the later one stands.
    pub stamp: Stamp,
    /// The value; `None` if it was deleted or has ended. For a job, `ttl_ms` is the time for which it is still lent.
    pub value: Option<StoredValue>,
    /// Milliseconds since the value is gone.
    pub gone_ms: u64,
    /// Whether the change is known to be committed.
    pub committed: bool,
}

impl ValueCopy {
    /// Roughly its bytes.
    pub fn bytes(&self) -> usize {
        self.key.name().len() + self.value.as_ref().map_or(0, |it| it.bytes.len()) + STEP_BYTES
    }
}

/// An operation on values that was applied, with its reply.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ReplyCopy {
    /// The operation.
    pub operation: OperationId,
    /// Its reply; `None` if it isn't sure that the operation counts.
    pub reply: Option<ValueReply>,
    /// Milliseconds until it is forgotten.
    pub ttl_ms: u64,
}

impl ReplyCopy {
    /// Roughly its bytes.
    pub fn bytes(&self) -> usize {
        self.reply.as_ref().map_or(STEP_BYTES, ValueReply::bytes)
    }
}

/// A change of values, or a part of a copy of them.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ValuesCopy {
    /// The highest epoch in which the sender knows an owner to have worked on the slot's values. The replies are those
    /// of this owner.
    pub epoch: Epoch,
    /// Keys.
    pub values: SmallVec<[ValueCopy; 1]>,
    /// Operations.
    pub replies: SmallVec<[ReplyCopy; 1]>,
}

impl ValuesCopy {
    /// One that has nothing yet.
    pub fn new(epoch: Epoch) -> Self {
        Self { epoch, values: SmallVec::new(), replies: SmallVec::new() }
    }

    /// Roughly its bytes.
    pub fn bytes(&self) -> usize {
        let replies = self.replies.iter().map(ReplyCopy::bytes);
        self.values.iter().map(ValueCopy::bytes).chain(replies).sum()
    }
}

/// A key whose value has been gone for so long that no node can come back with an earlier one.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct ForgottenKey {
    /// The key.
    pub key: ValueKey,
    /// Its last change.
    pub stamp: Stamp,
}
