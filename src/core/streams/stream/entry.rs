//! A stream entry: one publication with its identity, and its conversion to and from a snapshot.
use orbweb_primitives::memory_size::ALLOC_OVERHEAD;
use orbweb_protocol::message::{Message, OperationId, Publication};
use orbweb_protocol::peer::EntrySnapshot;
use orbweb_protocol::time::Millis;

/// One publication with its identity.
#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    /// The publication, with its position.
    pub publication: Publication,
    /// The operation that created it. This identifies the publication regardless of its position.
    pub operation: OperationId,
    /// When the entry expires.
    pub expires_at: Millis,
}

/// Memory that a message uses in addition to its content: the shared struct, the allocations, and the payload's
/// reference count.
const MESSAGE_OVERHEAD_BYTES: usize = size_of::<Message>() + 5 * ALLOC_OVERHEAD;

impl Entry {
    /// Approximate size of the message in bytes.
    pub fn payload_bytes(&self) -> usize {
        self.publication.message.size_bytes() + MESSAGE_OVERHEAD_BYTES
    }

    /// Returns a snapshot for another node, with the remaining TTL.
    pub fn to_snapshot(&self, now: Millis) -> EntrySnapshot {
        EntrySnapshot {
            publication: self.publication.clone(),
            operation: self.operation,
            ttl_ms: self.expires_at.since(now),
        }
    }

    /// Converts an entry that another node has sent. Its TTL counts from `now`.
    pub fn from_snapshot(snapshot: EntrySnapshot, now: Millis) -> Self {
        Self {
            publication: snapshot.publication,
            operation: snapshot.operation,
            expires_at: now + snapshot.ttl_ms,
        }
    }
}
