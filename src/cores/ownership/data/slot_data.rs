//! All that a node holds of one slot, as its owner, as a follower, or as a copy that is left over: streams, loose
//! publications (those without a place in their stream yet), records of users, values, idempotency keys, and the
//! numbers of the operations that were applied. `Ownership` has one holding for each slot.
mod applied;
mod assembler;
mod changes;
mod detached;
mod digest;
mod events;
mod idempotency;
mod ranges;
mod records;
mod removed;
mod sized_map;
mod snapshot;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ownership::data::lazy_box::LazyBox;
use crate::ownership::data::stream::Stream;
use crate::ownership::data::user::UserRecord;
use crate::ownership::data::values::ValueTable;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::{Epoch, Incarnation, Position, StreamEpoch};
use crate::protocol::message::{Message, OperationId, Publication};
use crate::protocol::peer::{ChannelInterest, StreamTop};
use crate::protocol::time::Millis;
use applied::AppliedOperations;
pub use applied::GAPS_MAX;
pub use assembler::SnapshotAssembler;
use detached::DetachedEntry;
pub use detached::{BRANCHES_MAX, DETACHED_LIMIT_MIN};
pub(crate) use digest::hash_position;
use events::EventQueue;
pub use events::{EVENT_EPOCHS_MAX, EVENTS_BYTES_MAX, EVENTS_MAX};
use idempotency::IdempotencyKeys;
pub use idempotency::{IDEMPOTENCY_KEYS_MAX, IDEMPOTENCY_TTL_MS};
use ranges::ChangeRanges;
pub use ranges::RANGES_MAX;
pub use removed::REMOVED_POSITIONS_MAX;
use removed::Removals;
use sized_map::SizedMap;
pub(crate) use sized_map::{ALLOC_OVERHEAD, MemorySize, SizeGuard};
pub use snapshot::SNAPSHOT_PART_BYTES;
pub(crate) use snapshot::{ENTRY_OVERHEAD_BYTES, snapshot_bytes};

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct SlotData {
    streams: SizedMap<Box<Stream>>,
    applied: AppliedOperations,
    detached: BTreeMap<Channel, Vec<DetachedEntry>>,
    keys: LazyBox<IdempotencyKeys>,
    /// By inbox.
    users: SizedMap<UserRecord>,
    ranges: LazyBox<ChangeRanges>,
    removed: LazyBox<Removals>,
    events: LazyBox<EventQueue>,
    /// Values and jobs. They keep their own fingerprint.
    pub values: LazyBox<ValueTable>,
    /// The fingerprint of all the rest, once somebody has asked for it.
    digest: Cell<Option<u64>>,
}

/// A publication that can be shown.
#[derive(Clone, PartialEq, Debug)]
pub struct CommittedPublication {
    /// The position just before it, as gateways know it.
    pub previous: Position,
    /// The publication.
    pub publication: Publication,
    /// The operation that made it.
    pub operation: OperationId,
}

impl PartialEq for SlotData {
    fn eq(&self, other: &Self) -> bool {
        (&self.events, &self.values, &self.ranges) == (&other.events, &other.values, &other.ranges)
            && (
                &self.streams,
                &self.applied,
                &self.detached,
                &self.keys,
                &self.users,
                &self.removed,
            ) == (
                &other.streams,
                &other.applied,
                &other.detached,
                &other.keys,
                &other.users,
                &other.removed,
            )
    }
}

// Reading.
impl SlotData {
    /// The stream of a channel.
    pub fn stream(&self, channel: &Channel) -> Option<&Stream> {
        self.streams.get(channel).map(Box::as_ref)
    }

    /// The same, to change it. The guard keeps the count of its bytes right.
    pub(crate) fn stream_mut(&mut self, channel: &Channel) -> Option<SizeGuard<'_, Box<Stream>>> {
        self.streams.get_mut(channel)
    }

    /// The numbers of the operations that were applied.
    pub fn applied(&self) -> &AppliedOperations {
        &self.applied
    }

    /// All streams, in the order of their channels.
    pub fn streams(&self) -> impl Iterator<Item = (&Channel, &Stream)> {
        self.streams.iter().map(|(channel, stream)| (channel, &**stream))
    }

    /// Roughly the bytes that all of it takes in memory, payloads included.
    #[inline]
    pub fn bytes(&self) -> usize {
        // This is called at every change, and usually nothing is loose.
        let detached = match self.detached.is_empty() {
            true => 0,
            false => {
                self.detached.values().flatten().map(DetachedEntry::memory_size).sum::<usize>()
            }
        };
        let mut optional = if self.removed.is_unallocated() { 0 } else { self.removed.bytes() };
        optional += if self.events.is_unallocated() { 0 } else { self.events.bytes() };
        optional += if self.ranges.is_unallocated() { 0 } else { self.ranges.bytes() };
        optional += if self.values.is_unallocated() { 0 } else { self.values.bytes() };
        let operations = self.applied.bytes() + self.keys.bytes();
        self.streams.bytes() + self.users.bytes() + operations + detached + optional
    }

    /// The bytes that streams take, and those of users' records. Both are a part of `bytes()`.
    pub fn stream_and_user_bytes(&self) -> [usize; 2] {
        [self.streams.bytes(), self.users.bytes()]
    }

    /// Whether the counted bytes are right. Slow: for tests and checkers.
    pub fn is_size_consistent(&self) -> bool {
        let streams = self.streams.iter().all(|(_, stream)| stream.is_size_consistent());
        let optional = self.keys.is_size_consistent() && self.values.is_size_consistent();
        streams && self.streams.is_size_consistent() && self.users.is_size_consistent() && optional
    }

    /// How many streams there are.
    pub fn stream_count(&self) -> usize {
        self.streams.len()
    }

    /// All publications that are held, on lines and loose: channel, operation, message.
    pub fn publications(&self) -> impl Iterator<Item = (&Channel, OperationId, &Message)> {
        let attached = self
            .streams
            .iter()
            .flat_map(|(channel, stream)| stream.entries().map(move |entry| (channel, entry)));
        let detached = self.detached.iter();
        let detached =
            detached.flat_map(|(channel, all)| all.iter().map(move |l| (channel, &l.entry)));
        attached.chain(detached).map(|(c, entry)| (c, entry.operation, &*entry.publication.message))
    }

    /// Whether nothing is held.
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
            && self.applied.is_empty()
            && self.detached.is_empty()
            && self.keys.is_empty()
            && self.users.is_empty()
            && self.ranges.all().is_empty()
            && self.removed.is_empty()
            && self.events.is_empty()
            && self.values.is_empty()
    }

    /// The last position of each stream, committed or not.
    pub fn last_positions(&self) -> Vec<StreamTop> {
        let streams = self.streams.iter();
        let positions = streams.map(|(channel, stream)| StreamTop {
            channel: channel.clone(),
            position: stream.position(),
        });
        positions.collect()
    }

    /// The highest epoch in the streams of these channels, in the records of these inboxes, and in the values.
    pub fn max_epoch_of(&self, channels: &[Channel]) -> Option<Epoch> {
        let streams = channels.iter().filter_map(|channel| self.streams.get(channel));
        let users = channels.iter().filter_map(|channel| self.users.get(channel)?.epoch());
        let values = Some(self.values.epoch()).filter(|epoch| *epoch != Epoch::NONE);
        streams.map(|stream| stream.position().epoch.epoch).chain(users).chain(values).max()
    }

    /// Empty streams that no client can resume any more, each with its last position.
    pub fn idle_streams(&self, now: Millis) -> Vec<(Channel, Position)> {
        let idle = self.streams.iter().filter(|(_, stream)| stream.is_idle(now));
        idle.map(|(channel, stream)| (channel.clone(), stream.position())).collect()
    }
}

// Changes: the owner makes them, and followers repeat them.
impl SlotData {
    /// Makes an empty stream, unless the channel has a stream already. A stream of an earlier epoch begins anew if
    /// nothing was ever published to it.
    pub fn create_stream(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        epoch: StreamEpoch,
        now: Millis,
    ) {
        if let Some(mut stream) = self.streams.get_mut(channel) {
            if !stream.is_superseded_by(epoch) {
                return;
            }
            stream.restart(options, epoch, now);
        } else {
            let new = Stream::new(options, epoch, now);
            self.streams.insert(channel.clone(), Box::new(new));
        }
        self.invalidate_digest();
    }

    /// Appends a publication under the owner's `epoch`; `index` is that of the change. Returns the position
    /// that the publication follows, and the publication.
    #[expect(clippy::too_many_arguments, reason = "one publication and its place")]
    pub fn append(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        (epoch, index): (Epoch, u64),
        operation: OperationId,
        message: Arc<Message>,
        key: Option<Arc<str>>,
        now: Millis,
    ) -> (Position, Publication) {
        self.invalidate_digest();
        self.applied.record(operation);
        let create = || Box::new(Stream::new(options, StreamEpoch { epoch, index }, now));
        let mut stream = self.streams.get_or_insert_with(channel, create);
        let (previous, publication) = stream.append(epoch, index, options, operation, message, now);
        let ttl_ms = options.history_ttl_ms;
        self.keys.record(channel, key, (operation, publication.position()), ttl_ms, now);
        (previous, publication)
    }

    /// Notes that the publication at a position is committed, with all before it on the line. Returns it;
    /// `None` if it isn't on the line.
    pub fn commit(
        &mut self,
        channel: &Channel,
        position: Position,
    ) -> Option<CommittedPublication> {
        let mut stream = self.streams.get_mut(channel)?;
        let (previous, entry) = stream.entry(position.offset)?;
        let (publication, operation) = (entry.publication.clone(), entry.operation);
        if publication.epoch != position.epoch {
            return None;
        }
        stream.commit(position.offset);
        let previous = stream.previous_for_clients(previous);
        drop(stream);
        self.drop_removed(channel, true);
        Some(CommittedPublication { previous, publication, operation })
    }

    /// Notes as committed what a gateway has delivered of the channels that it wants. Removed publications are dropped
    /// then.
    pub fn commit_delivered(&mut self, channels: &[ChannelInterest]) {
        for ChannelInterest { channel, position, .. } in channels {
            let Some(position) = *position else { continue };
            if let Some(mut stream) =
                self.streams.get_mut(channel).filter(|s| s.is_on_branch(position))
            {
                stream.commit(position.offset);
            }
            self.drop_removed(channel, true);
        }
    }

    /// Notes that everything on the lines, in the records and in the values is committed.
    pub fn commit_all(&mut self) {
        self.users.for_each_mut(UserRecord::commit_all);
        self.values.existing_mut().into_iter().for_each(ValueTable::commit_all);
        self.streams.for_each_mut(|stream| stream.commit(u64::MAX));
        self.drop_all_removed(true);
    }

    /// Forgets an empty stream, unless it has moved on since it was found at `position`.
    pub fn remove_stream(&mut self, channel: &Channel, position: Position) {
        let is_unchanged = |stream: &Stream| stream.position() == position && stream.is_empty();
        if self.stream(channel).is_some_and(is_unchanged) {
            self.invalidate_digest();
            self.streams.remove(channel);
        }
    }

    /// Forgets the operations of gateways that aren't `is_live`, if there are too many.
    pub fn prune_gateways(&mut self, is_live: impl Fn(Incarnation) -> bool) {
        if self.applied.prune_gateways(is_live) {
            self.invalidate_digest();
        }
    }

    /// Drops what has expired, but no stream; see [`SlotData::idle_streams`]. The slot's owner (`is_owner`) keeps what
    /// isn't committed.
    pub fn expire(&mut self, now: Millis, is_owner: bool) {
        let mut pruned = false;
        self.streams.for_each_mut(|stream| pruned |= stream.expire(now, is_owner));
        if pruned {
            self.invalidate_digest();
        }
        if self.keys.expire(now) {
            self.prune_superseded_versions();
        }
        self.expire_removals(now);
        self.values.existing_mut().into_iter().for_each(|values| values.expire(now));
        self.values.free_if_empty();
        let before = self.detached_count();
        self.detached.retain(|_, detached| {
            detached.retain(|l| l.entry.expires_at > now);
            !detached.is_empty()
        });
        if self.detached_count() != before {
            self.invalidate_digest();
        }
    }
}

#[cfg(test)]
mod tests;
