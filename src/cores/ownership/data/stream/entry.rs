//! One publication of a stream with its identity, and its copy for other nodes.
use crate::ownership::data::slot_data::ALLOC_OVERHEAD;
use crate::protocol::message::{Message, OperationId, Publication};
use crate::protocol::peer::EntrySnapshot;
use crate::protocol::time::Millis;

/// One publication with its identity.
#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    /// The publication, with its position.
    pub publication: Publication,
    /// The operation that made it. This is its identity, whatever position it has.
    pub operation: OperationId,
    /// When it expires.
    pub expires_at: Millis,
}

/// Bytes that a message takes in memory beside its content: the shared value, the allocations, and the count
/// of references to the payload.
const MESSAGE_OVERHEAD_BYTES: usize = size_of::<Message>() + 5 * ALLOC_OVERHEAD;

impl Entry {
    /// Roughly the bytes of the message.
    pub(crate) fn payload_bytes(&self) -> usize {
        self.publication.message.size_bytes() + MESSAGE_OVERHEAD_BYTES
    }

    /// A copy for another node, with the time left until it expires.
    pub(crate) fn to_snapshot(&self, now: Millis) -> EntrySnapshot {
        EntrySnapshot {
            publication: self.publication.clone(),
            operation: self.operation,
            ttl_ms: self.expires_at.since(now),
        }
    }

    pub(crate) fn from_snapshot(snapshot: EntrySnapshot, now: Millis) -> Self {
        Self {
            publication: snapshot.publication,
            operation: snapshot.operation,
            expires_at: now + snapshot.ttl_ms,
        }
    }
}
