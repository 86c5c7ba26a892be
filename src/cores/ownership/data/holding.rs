//! All that a node holds of one slot, as its owner, as a follower, or as a copy that is left over: streams, loose
//! publications (those without a place in their stream yet), records of users, values, idempotency keys, and the
//! numbers of the operations that were applied. `Ownership` has one holding for each slot.
mod applied;
mod changes;
mod copies;
mod digest;
mod events;
mod keys;
mod loose;
mod pieces;
mod ranges;
mod records;
mod removed;
mod weighed;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ownership::data::rare::Rare;
use crate::ownership::data::stream::Stream;
use crate::ownership::data::user::UserRecord;
use crate::ownership::data::values::ValueTable;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::ids::{Epoch, Incarnation, Position, StreamEpoch};
use crate::protocol::message::{Message, OperationId, Publication};
use crate::protocol::peer::{ChannelInterest, StreamTop};
use crate::protocol::time::Millis;
use applied::Applied;
pub use applied::GAPS_MAX;
pub use copies::COPY_BYTES;
pub(crate) use copies::{ENTRY_BYTES, bytes_of};
pub(crate) use digest::update_position;
use events::Events;
pub use events::{EVENT_EPOCHS_MAX, EVENTS_BYTES_MAX, EVENTS_MAX};
use keys::Keys;
pub use keys::{KEY_MS, KEYS_MAX};
use loose::Loose;
pub use loose::{LINES_MAX, LOOSE_MIN};
pub use pieces::Pieces;
use ranges::ChangeRanges;
pub use ranges::RANGES_MAX;
pub use removed::REMOVED_NAMES_MAX;
use removed::Removed;
use weighed::Weighed;
pub(crate) use weighed::{ALLOCATION, Changing, Weight};

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Holding {
    streams: Weighed<Box<Stream>>,
    applied: Applied,
    loose: BTreeMap<Channel, Vec<Loose>>,
    keys: Rare<Keys>,
    /// By inbox.
    users: Weighed<UserRecord>,
    ranges: Rare<ChangeRanges>,
    removed: Rare<Removed>,
    events: Rare<Events>,
    /// Values and jobs. They keep their own fingerprint.
    pub values: Rare<ValueTable>,
    /// The fingerprint of all the rest, once somebody has asked for it.
    digest: Cell<Option<u64>>,
}

/// A publication that can be shown.
#[derive(Clone, PartialEq, Debug)]
pub struct Committed {
    /// The position just before it, as gateways know it.
    pub follows: Position,
    /// The publication.
    pub publication: Publication,
    /// The operation that made it.
    pub operation: OperationId,
}

impl PartialEq for Holding {
    fn eq(&self, other: &Self) -> bool {
        (&self.events, &self.values, &self.ranges) == (&other.events, &other.values, &other.ranges)
            && (&self.streams, &self.applied, &self.loose, &self.keys, &self.users, &self.removed)
                == (
                    &other.streams,
                    &other.applied,
                    &other.loose,
                    &other.keys,
                    &other.users,
                    &other.removed,
                )
    }
}

// Reading.
impl Holding {
    /// The stream of a channel.
    pub fn stream(&self, channel: &Channel) -> Option<&Stream> {
        self.streams.get(channel).map(Box::as_ref)
    }

    /// The same, to change it. The guard keeps the count of its bytes right.
    pub(crate) fn stream_mut(&mut self, channel: &Channel) -> Option<Changing<'_, Box<Stream>>> {
        self.streams.get_mut(channel)
    }

    /// The numbers of the operations that were applied.
    pub fn applied(&self) -> &Applied {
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
        let loose = match self.loose.is_empty() {
            true => 0,
            false => self.loose.values().flatten().map(Loose::weight).sum::<usize>(),
        };
        let mut rare = if self.removed.is_bare() { 0 } else { self.removed.bytes() };
        rare += if self.events.is_bare() { 0 } else { self.events.bytes() };
        rare += if self.ranges.is_bare() { 0 } else { self.ranges.bytes() };
        rare += if self.values.is_bare() { 0 } else { self.values.bytes() };
        let rows = self.applied.bytes() + self.keys.bytes();
        self.streams.bytes() + self.users.bytes() + rows + loose + rare
    }

    /// The bytes that streams take, and those of users' records. Both are a part of `bytes()`.
    pub fn largest_parts(&self) -> [usize; 2] {
        [self.streams.bytes(), self.users.bytes()]
    }

    /// Whether the counted bytes are right. Slow: for tests and checkers.
    pub fn is_weighed(&self) -> bool {
        let lines = self.streams.iter().all(|(_, stream)| stream.is_weighed());
        let rare = self.keys.is_weighed() && self.values.is_weighed();
        lines && self.streams.is_right() && self.users.is_right() && rare
    }

    /// How many streams there are.
    pub fn streams_len(&self) -> usize {
        self.streams.len()
    }

    /// All publications that are held, on lines and loose: channel, operation, message.
    pub fn publications(&self) -> impl Iterator<Item = (&Channel, OperationId, &Message)> {
        let lines = self
            .streams
            .iter()
            .flat_map(|(channel, stream)| stream.entries().map(move |entry| (channel, entry)));
        let loose = self.loose.iter();
        let loose = loose.flat_map(|(channel, all)| all.iter().map(move |l| (channel, &l.entry)));
        lines.chain(loose).map(|(c, entry)| (c, entry.operation, &*entry.publication.message))
    }

    /// Whether nothing is held.
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
            && self.applied.is_empty()
            && self.loose.is_empty()
            && self.keys.is_empty()
            && self.users.is_empty()
            && self.ranges.all().is_empty()
            && self.removed.is_empty()
            && self.events.is_empty()
            && self.values.is_empty()
    }

    /// The last position of each stream, committed or not.
    pub fn tops(&self) -> Vec<StreamTop> {
        let streams = self.streams.iter();
        let tops = streams.map(|(channel, stream)| StreamTop {
            channel: channel.clone(),
            position: stream.position(),
        });
        tops.collect()
    }

    /// The highest epoch in the streams of these channels, in the records of these inboxes, and in the values.
    pub fn epoch_of(&self, channels: &[Channel]) -> Option<Epoch> {
        let streams = channels.iter().filter_map(|channel| self.streams.get(channel));
        let users = channels.iter().filter_map(|channel| self.users.get(channel)?.epoch());
        let values = Some(self.values.epoch()).filter(|epoch| *epoch != Epoch::NONE);
        streams.map(|stream| stream.position().epoch.epoch).chain(users).chain(values).max()
    }

    /// Empty streams that no client can resume any more, each with its last position.
    pub fn idle(&self, now: Millis) -> Vec<(Channel, Position)> {
        let idle = self.streams.iter().filter(|(_, stream)| stream.is_idle(now));
        idle.map(|(channel, stream)| (channel.clone(), stream.position())).collect()
    }
}

// Changes: the owner makes them, and followers repeat them.
impl Holding {
    /// Makes an empty stream, unless the channel has a stream already. A stream of an earlier epoch begins anew if
    /// nothing was ever published to it.
    pub fn begin(
        &mut self,
        channel: &Channel,
        options: ChannelOptions,
        epoch: StreamEpoch,
        now: Millis,
    ) {
        if let Some(mut stream) = self.streams.get_mut(channel) {
            if !stream.yields_to(epoch) {
                return;
            }
            stream.yield_to(options, epoch, now);
        } else {
            let new = Stream::new(options, epoch, now);
            self.streams.insert(channel.clone(), Box::new(new));
        }
        self.changed();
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
        self.changed();
        self.applied.note(operation);
        let begin = || Box::new(Stream::new(options, StreamEpoch { epoch, index }, now));
        let mut stream = self.streams.get_or_insert_with(channel, begin);
        let (follows, publication) = stream.append(epoch, index, options, operation, message, now);
        let ttl_ms = options.history_ttl_ms;
        self.keys.remember(channel, key, (operation, publication.position()), ttl_ms, now);
        (follows, publication)
    }

    /// Notes that the publication at a position is committed, with all before it on the line. Returns it;
    /// `None` if it isn't on the line.
    pub fn commit(&mut self, channel: &Channel, position: Position) -> Option<Committed> {
        let mut stream = self.streams.get_mut(channel)?;
        let (follows, entry) = stream.entry(position.offset)?;
        let (publication, operation) = (entry.publication.clone(), entry.operation);
        if publication.epoch != position.epoch {
            return None;
        }
        stream.commit(position.offset);
        let follows = stream.follows_for_clients(follows);
        drop(stream);
        self.drop_removed_from_line(channel, true);
        Some(Committed { follows, publication, operation })
    }

    /// Notes as committed what a gateway has delivered of the channels that it wants. Removed publications are dropped
    /// then.
    pub fn commit_seen(&mut self, channels: &[ChannelInterest]) {
        for ChannelInterest { channel, position, .. } in channels {
            let Some(position) = *position else { continue };
            if let Some(mut stream) = self.streams.get_mut(channel).filter(|s| s.passes(position)) {
                stream.commit(position.offset);
            }
            self.drop_removed_from_line(channel, true);
        }
    }

    /// Notes that everything on the lines, in the records and in the values is committed.
    pub fn commit_all(&mut self) {
        self.users.change_all(UserRecord::commit_all);
        self.values.existing().into_iter().for_each(ValueTable::commit_all);
        self.streams.change_all(|stream| stream.commit(u64::MAX));
        self.drop_removed_from_lines(true);
    }

    /// Forgets an empty stream, unless it has moved on since it was found at `position`.
    pub fn forget(&mut self, channel: &Channel, position: Position) {
        let stands = |stream: &Stream| stream.position() == position && stream.is_empty();
        if self.stream(channel).is_some_and(stands) {
            self.changed();
            self.streams.remove(channel);
        }
    }

    /// Forgets the operations of gateways that aren't `live`, if there are too many.
    pub fn forget_gateways(&mut self, live: impl Fn(Incarnation) -> bool) {
        if self.applied.forget_gateways(live) {
            self.changed();
        }
    }

    /// Drops what has expired, but no stream; see [`Holding::idle`]. The slot's owner (`owned`) keeps what
    /// isn't committed.
    pub fn expire(&mut self, now: Millis, owned: bool) {
        let mut forgot = false;
        self.streams.change_all(|stream| forgot |= stream.expire(now, owned));
        if forgot {
            self.changed();
        }
        if self.keys.expire(now) {
            self.forget_overtaken();
        }
        self.forget_removed(now);
        self.values.existing().into_iter().for_each(|values| values.expire(now));
        self.values.tidy();
        let before = self.loose();
        self.loose.retain(|_, loose| {
            loose.retain(|l| l.entry.expires > now);
            !loose.is_empty()
        });
        if self.loose() != before {
            self.changed();
        }
    }
}

#[cfg(test)]
mod tests;
