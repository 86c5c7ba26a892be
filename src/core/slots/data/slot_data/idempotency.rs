//! The idempotency keys of a slot, together with the streams that have their publications.
use std::sync::Arc;

use super::SlotData;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::Millis;
use orbweb_streams::idempotency::{IdempotencyKeys, NOT_STORED};
use orbweb_streams::stream::Resume;

impl SlotData {
    /// Returns the publications of a channel after a position; `None` without a stream. If both sides of a partition
    /// have accepted a key, a client that saw it on one branch doesn't get it from the other.
    pub(crate) fn resume(&self, channel: &Channel, from: Position, max: usize) -> Option<Resume> {
        let equivalents = |operation| self.keys.equivalents(channel, operation);
        Some(self.stream(channel)?.resume_with(from, max, equivalents))
    }

    /// Removes expired keys, and the superseded versions that no stored publication needs.
    pub(super) fn expire_keys(&mut self, now: Millis) {
        let Some(keys) = self.keys.existing_mut() else { return };
        if keys.expire(now) {
            keys.prune_superseded(|channel| {
                let attached =
                    self.streams.get(channel).into_iter().flat_map(|stream| stream.entries());
                let detached = self.detached.get(channel).into_iter().flatten().map(|it| &it.entry);
                attached.chain(detached).map(|entry| entry.operation).collect()
            });
            self.keys.free_if_empty();
        }
    }

    /// The operation that an idempotency key maps to. If there are several, prefers one that the stream has.
    pub fn operation_of_key(
        &self,
        channel: &Channel,
        key: &Arc<str>,
        now: Millis,
    ) -> Option<OperationId> {
        let stream = self.stream(channel);
        let is_stored = |operation: &OperationId| {
            stream.is_some_and(|stream| stream.find(*operation).is_some())
        };
        let mut known = self.keys.operations_for(channel, key, now);
        let first = known.next()?;
        Some(std::iter::once(first).chain(known).find(is_stored).unwrap_or(first))
    }

    /// The position of an operation's publication. With an idempotency key, the position is known even after the stream
    /// has dropped the publication.
    pub fn position_of(&self, channel: &Channel, operation: OperationId) -> Option<Position> {
        let stored = self.stream(channel).and_then(|stream| stream.find(operation));
        stored.or_else(|| self.keys.position(channel, operation))
    }

    /// Records the idempotency key of a publication that was delivered but isn't stored.
    pub(super) fn record_key_only(
        &mut self,
        channel: &Channel,
        key: Arc<str>,
        operation: OperationId,
        now: Millis,
    ) {
        self.invalidate_digest();
        // The publications of `owner/fanout.rs` have no place among their requester's operations.
        if operation.number > 0 {
            self.applied.record(operation);
        }
        self.keys.record(channel, key, operation, NOT_STORED, 0, now);
    }

    /// All idempotency keys.
    pub fn idempotency_keys(&self) -> &IdempotencyKeys {
        &self.keys
    }
}
