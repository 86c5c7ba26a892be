//! Everything that a node stores for one slot, as its owner, as a follower, or as an orphaned replica: streams,
//! detached publications (those without a position in their stream yet), user records, values, idempotency keys, and
//! the numbers of applied operations. `Ownership` has one `SlotData` per slot.
mod applied;
mod assembler;
mod changes;
mod detached;
mod digest;
mod events;
mod export;
mod idempotency;
mod parts;
mod records;
mod removed;
mod sized_map;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use crate::mutant::{Rule, is_disabled};
use applied::AppliedOperations;
pub use applied::GAPS_MAX;
pub use assembler::{AssembledPart, SnapshotAssembler};
pub(crate) use changes::change_bytes;
pub use changes::{ChangeSource, Committed, CommittedPublication, NewPublication};
use detached::DetachedEntry;
pub use detached::{BRANCHES_MAX, DETACHED_LIMIT_MIN};
use orbweb_primitives::lazy_box::LazyBox;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::{Epoch, Incarnation, Position, StreamEpoch};
use orbweb_protocol::message::{Message, OperationId};
use orbweb_protocol::peer::{ChannelInterest, LastPosition};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::ValueCounts;
use orbweb_streams::idempotency::IdempotencyKeys;
use orbweb_streams::removals::Removals;
use orbweb_streams::stream::Stream;
use orbweb_users::events::EventQueue;
use orbweb_users::ranges::ChangeRanges;
use orbweb_users::record::{RECORD_TTL_MIN_MS, UserRecord};
use orbweb_values::table::{STALE_VALUES_MS, ValueTable};
pub(crate) use parts::SnapshotParts;
use sized_map::SizedMap;
pub(crate) use snapshot::snapshot_bytes;

// A former replica drops its records and its values together.
const _: () = assert!(STALE_VALUES_MS == RECORD_TTL_MIN_MS);

/// The data that a node stores for one slot.
#[derive(Clone, Debug, Default)]
pub struct SlotData {
    streams: SizedMap<Box<Stream>>,
    applied: AppliedOperations,
    detached: BTreeMap<Channel, Vec<DetachedEntry>>,
    /// Idempotency keys. They outlive their publications.
    keys: LazyBox<IdempotencyKeys>,
    /// Keyed by inbox.
    users: SizedMap<UserRecord>,
    /// The change ranges: which changes to records and idempotency keys this replica has applied.
    ranges: LazyBox<ChangeRanges>,
    /// Tombstones of publications that the server API removed.
    removed: LazyBox<Removals>,
    /// Webhook events that the backend hasn't acknowledged.
    events: LazyBox<EventQueue>,
    /// Values and jobs. They have their own fingerprint.
    pub values: LazyBox<ValueTable>,
    /// The cached fingerprint of everything else, computed on demand.
    digest: OnceLock<u64>,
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

/// The memory usage of a slot's data in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct DataSize {
    pub(crate) total: usize,
    /// The part that values use.
    pub(crate) values: usize,
}

/// A slot's share of the totals that a node reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct DataCounts {
    pub(crate) streams: u64,
    pub(crate) stream_bytes: u64,
    pub(crate) user_bytes: u64,
    pub(crate) values: ValueCounts,
}

// Queries.
impl SlotData {
    pub(crate) fn counts(&self) -> DataCounts {
        DataCounts {
            streams: self.streams.len() as u64,
            stream_bytes: self.streams.bytes() as u64,
            user_bytes: self.users.bytes() as u64,
            values: self.values.total_counts(),
        }
    }

    pub(crate) fn size(&self) -> DataSize {
        DataSize { total: self.bytes(), values: self.values.bytes() }
    }

    /// The stream of a channel.
    pub fn stream(&self, channel: &Channel) -> Option<&Stream> {
        self.streams.get(channel).map(Box::as_ref)
    }

    /// The numbers of the applied operations.
    pub fn applied(&self) -> &AppliedOperations {
        &self.applied
    }

    /// All streams, ordered by channel.
    pub fn streams(&self) -> impl Iterator<Item = (&Channel, &Stream)> {
        self.streams.iter().map(|(channel, stream)| (channel, &**stream))
    }

    /// Approximate memory usage in bytes, including payloads.
    #[inline]
    pub fn bytes(&self) -> usize {
        // This runs on every change, and there are usually no detached publications.
        let detached = match self.detached.is_empty() {
            true => 0,
            false => {
                self.detached.values().flatten().map(DetachedEntry::memory_size).sum::<usize>()
            }
        };
        let mut optional = if self.removed.is_unallocated() { 0 } else { self.removed.bytes() };
        optional += if self.events.is_unallocated() { 0 } else { self.events.bytes() };
        optional += if self.ranges.is_unallocated() { 0 } else { self.ranges.bytes() };
        if !self.values.is_unallocated() {
            optional += self.values.bytes() + self.values.recent_bytes();
        }
        let operations = self.applied.bytes() + self.keys.bytes();
        self.streams.bytes() + self.users.bytes() + operations + detached + optional
    }

    /// Whether the memory accounting is correct. Slow: meant for tests and checkers.
    pub fn is_size_consistent(&self) -> bool {
        let streams = self.streams.iter().all(|(_, stream)| stream.is_size_consistent());
        let optional = self.keys.is_size_consistent() && self.values.is_size_consistent();
        streams && self.streams.is_size_consistent() && self.users.is_size_consistent() && optional
    }

    /// The number of streams.
    pub fn stream_count(&self) -> usize {
        self.streams.len()
    }

    /// All stored publications, in streams or detached, as (channel, operation, message).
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

    /// Whether nothing is stored.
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
    pub fn last_positions(&self) -> Vec<LastPosition> {
        let streams = self.streams.iter();
        let positions = streams.map(|(channel, stream)| LastPosition {
            channel: channel.clone(),
            position: stream.position(),
        });
        positions.collect()
    }

    /// The positions that a pull lists for each stream: the ends of earlier epochs, and then the last position. A
    /// continuation lists none, because it lacks what precedes them.
    pub fn known_positions(&self) -> Vec<LastPosition> {
        let complete = self.streams.iter().filter(|(_, stream)| !stream.is_continuation());
        let positions = complete.flat_map(|(channel, stream)| {
            let ends =
                stream.earlier_epoch_ends().filter(|_| !is_disabled(Rule::ListEarlierEpochs));
            let positions = ends.chain([stream.position()]);
            positions.map(|position| LastPosition { channel: channel.clone(), position })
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

    /// Before this time, no data expires. `session_ttl_ms` is the TTL of users without a connection.
    pub(crate) fn next_expiry(&self, session_ttl_ms: u64, now: Millis) -> Millis {
        if !(self.keys.is_empty() && self.removed.is_empty() && self.detached.is_empty()) {
            return now;
        }
        let streams = self.streams.iter().map(|(_, stream)| stream.next_expiry());
        let users = self.users.iter().map(|(_, record)| record.next_expiry(session_ttl_ms, now));
        streams.chain(users).fold(self.values.next_expiry(), Millis::min)
    }

    /// Empty streams that no client can resume any more, each with its last position.
    pub fn idle_streams(&self, now: Millis) -> Vec<(Channel, Position)> {
        let idle = self.streams.iter().filter(|(_, stream)| stream.is_idle(now));
        idle.map(|(channel, stream)| (channel.clone(), stream.position())).collect()
    }
}

// Mutations. `slot_data/changes.rs` has those that the replication log describes.
impl SlotData {
    /// Creates an empty stream, unless the channel already has one. A stream from an earlier epoch is restarted if
    /// nothing was ever published to it.
    fn create_stream(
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

    /// Marks as committed the publications that a requester has delivered on its channels of interest. Removed
    /// publications are then dropped.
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

    /// Marks everything in the streams, the records and the values as committed.
    pub fn commit_all(&mut self, owned_in: Epoch) {
        self.users.for_each_mut(UserRecord::commit_all);
        if let Some(table) = self.values.existing_mut() {
            table.commit_all(owned_in);
        }
        self.streams.for_each_mut(|stream| stream.commit(u64::MAX));
        self.drop_all_removed(true);
    }

    /// Commits the values up to a stamp.
    pub fn commit_values(&mut self, stamp: Stamp) {
        if let Some(table) = self.values.existing_mut() {
            table.commit(stamp);
        }
    }

    /// Records that the owner of `epoch` continues the values without having heard from a registered replica.
    pub fn record_unclean_failover(&mut self, epoch: Epoch) {
        self.invalidate_digest();
        if let Some(table) = self.values.existing_mut() {
            table.record_unclean_failover(epoch);
        }
    }

    /// Records that there is still interest in a stream.
    pub fn touch_stream(&mut self, channel: &Channel, now: Millis) {
        if let Some(mut stream) = self.streams.get_mut(channel) {
            stream.touch(now);
        }
    }

    /// Removes an empty stream, unless it has advanced past `position` in the meantime.
    fn remove_stream(&mut self, channel: &Channel, position: Position) {
        let is_unchanged = |stream: &Stream| stream.position() == position && stream.is_empty();
        if self.stream(channel).is_some_and(is_unchanged) {
            self.invalidate_digest();
            self.streams.remove(channel);
        }
    }

    /// Discards the operation numbers of dead requesters, if too many requesters are tracked.
    pub fn prune_requesters(&mut self, is_live: impl Fn(Incarnation) -> bool) {
        if self.applied.prune_requesters(is_live) {
            self.invalidate_digest();
        }
    }

    /// Drops expired data, but never a reply or a stream; see [`SlotData::idle_streams`]. The slot's owner keeps uncommitted data.
    pub fn expire(&mut self, now: Millis, is_owner: bool) {
        let mut pruned = false;
        self.streams.for_each_mut(|stream| pruned |= stream.expire(now, is_owner));
        if pruned {
            self.invalidate_digest();
        }
        self.expire_keys(now);
        self.expire_removals(now);
        if let Some(values) = self.values.existing_mut() {
            values.expire_recent(now);
        }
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
