//! A *detached* publication has no position on its channel's branch: its predecessor is missing here, or its branch has
//! diverged from the channel's. It is stored outside the stream. It is attached as soon as its predecessor arrives, or
//! the slot's owner appends it again. A stream is never created only for detached publications.
use std::collections::{BTreeSet, HashMap};

use super::SlotData;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::Millis;
use orbweb_streams::stream::{Entry, HISTORY_SIZE_MAX, Stream};

/// The limit on a channel's detached publications, as a multiple of its `history_size`: this many sides of a partition
/// may each have appended independently. Above it, the earliest are dropped. The stream would drop them anyway once all
/// were appended.
pub const BRANCHES_MAX: usize = 4;
/// The lowest limit on a channel's detached publications, even if its stream retains fewer.
pub const DETACHED_LIMIT_MIN: usize = 1_024;

/// A detached publication. Snapshots include it with the rest of the slot data.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct DetachedEntry {
    pub(super) options: ChannelOptions,
    pub(super) previous: Position,
    pub(super) entry: Entry,
}

impl DetachedEntry {
    /// Approximate memory usage in bytes.
    pub(super) fn memory_size(&self) -> usize {
        size_of::<Self>() + self.entry.payload_bytes()
    }

    /// Whether the stream has the publication at this position or a later one, or has dropped it. If the stream has it
    /// at an earlier position, it stays detached: the later position is the one that will be on the branch.
    fn is_known(&self, stream: &Stream) -> bool {
        let (operation, position) = (self.entry.operation, self.entry.publication.position());
        let at_same_position = stream.entry(position.offset).is_some_and(|(_, entry)| {
            entry.operation == operation && entry.publication.position() == position
        });
        let known = at_same_position
            || stream.find(operation).is_some_and(|attached_at| attached_at >= position);
        known || stream.has_evicted(position)
    }
}

/// The operations that may have been appended to the stream since the last check.
#[derive(Clone, Copy)]
pub(super) enum Appended {
    /// Only this one.
    Only(OperationId),
    /// Any operation.
    Any,
}

impl SlotData {
    /// The number of detached publications.
    pub fn detached_count(&self) -> usize {
        self.detached.values().map(Vec::len).sum()
    }

    /// Whether any publication is detached.
    pub(crate) fn has_detached(&self) -> bool {
        !self.detached.is_empty()
    }

    /// Whether the publication at a position is detached, and may still be attached.
    pub fn is_detached(&self, channel: &Channel, position: Position) -> bool {
        let queue = self.detached.get(channel).map_or(&[][..], Vec::as_slice);
        queue.binary_search_by_key(&position, |it| it.entry.publication.position()).is_ok()
            && !self.removed.contains(channel, position)
    }

    /// The earliest position from which detached publications lead to `end` without a hole.
    pub(crate) fn start_of_detached(&self, channel: &Channel, end: Position) -> Position {
        let latest_first = self.detached.get(channel).into_iter().flatten().rev();
        latest_first.fold(end, |start, it| match it.entry.publication.position() == start {
            true => it.previous,
            false => start,
        })
    }

    /// Stores a detached publication.
    pub(super) fn add_detached(&mut self, channel: &Channel, detached: DetachedEntry, now: Millis) {
        let operation = detached.entry.operation;
        let queue = self.detached.entry(channel.clone()).or_default();
        if detached.entry.expires_at > now {
            // Sorted by position, so that each sender's publications keep their order.
            let key = (detached.entry.publication.position(), operation);
            let key_of = |it: &DetachedEntry| (it.entry.publication.position(), it.entry.operation);
            if let Err(index) = queue.binary_search_by_key(&key, key_of) {
                let size = detached.options.history_size.min(HISTORY_SIZE_MAX);
                let max = DETACHED_LIMIT_MIN.max(BRANCHES_MAX * size as usize);
                queue.insert(index, detached);
                let excess = queue.len().saturating_sub(max);
                queue.drain(..excess);
            }
        }
    }

    /// Appends the detached publications whose predecessors have arrived, and drops those that the stream already has.
    pub(super) fn reattach(&mut self, channel: &Channel, appended: Appended, now: Millis) {
        let Some(queue) = self.detached.get_mut(channel) else { return };
        if let Some(mut stream) = self.streams.get_mut(channel) {
            // If two have the same predecessor, the one with the higher epoch belongs to the branch.
            let mut attached = BTreeSet::new();
            while let Some(index) = queue.iter().rposition(|it| it.previous == stream.position()) {
                let DetachedEntry { previous, entry, .. } = queue.remove(index);
                attached.insert(entry.operation);
                // This can't fail: the predecessor was just checked.
                let _attached = stream.append(previous, entry, now);
            }

            match appended {
                Appended::Only(operation) => {
                    attached.insert(operation);
                    queue.retain(|it| {
                        !attached.contains(&it.entry.operation) || !it.is_known(&stream)
                    });
                }
                Appended::Any => {
                    let positions = stream.positions_by_operation();
                    queue.retain(|it| {
                        let (attached_at, position) =
                            (positions.get(&it.entry.operation), it.entry.publication.position());
                        attached_at.is_none_or(|attached_at| *attached_at < position)
                            && !stream.has_evicted(position)
                    });
                }
            }
        }

        if queue.is_empty() {
            self.detached.remove(channel);
        }
    }

    /// Takes out the detached publications, as (channel, configuration, entry). The owner must append them all again.
    pub fn take_detached(&mut self, now: Millis) -> Vec<(Channel, ChannelOptions, Entry)> {
        for channel in self.detached.keys().cloned().collect::<Vec<_>>() {
            self.reattach(&channel, Appended::Any, now);
        }
        self.drop_redundant_detached(now);
        self.invalidate_digest();

        let mut taken = Vec::new();
        for (channel, detached) in std::mem::take(&mut self.detached) {
            let mut positions = HashMap::new();
            if let Some(mut stream) = self.streams.get_mut(&channel) {
                stream.force_new_epoch();
                stream
                    .report_gaps_before(detached.iter().map(|it| it.entry.publication.position()));
            }

            let mut appended = Vec::new();
            for DetachedEntry { options, entry, .. } in detached {
                let operation = entry.operation;
                // A message may be here twice: at two positions, or from two operations with the same key.
                let is_duplicate = positions.contains_key(&operation)
                    || self.keys.has_other(&channel, operation, &positions, now);
                if !is_duplicate && entry.expires_at > now {
                    positions.insert(operation, entry.publication.position());
                    appended.push(entry.publication.position());
                    taken.push((channel.clone(), options, entry));
                }
            }

            if let Some(mut stream) = self.streams.get_mut(&channel) {
                stream.skip_repeats(&appended);
            }
        }
        taken
    }

    /// Drops the detached publications whose channel and position satisfy the predicate.
    pub fn drop_detached(&mut self, should_drop: impl Fn(&Channel, Position) -> bool) {
        let before = self.detached_count();
        self.detached.retain(|channel, queue| {
            queue.retain(|detached| !should_drop(channel, detached.entry.publication.position()));
            !queue.is_empty()
        });
        if self.detached_count() != before {
            self.invalidate_digest();
        }
    }

    /// Drops detached publications that no longer need to be attached: they were removed, the stream has or had them,
    /// or it has one with the same idempotency key. Call this only if the streams match the owner's.
    pub fn drop_redundant_detached(&mut self, now: Millis) {
        let before = self.detached_count();
        let Self { streams, keys, detached, removed, .. } = self;
        detached.retain(|channel, queue| {
            queue.retain(|it| !removed.contains(channel, it.entry.publication.position()));
            if let Some(stream) = streams.get(channel) {
                let positions = stream.positions_by_operation();
                queue.retain(|DetachedEntry { entry, .. }| {
                    let operation = entry.operation;
                    !positions.contains_key(&operation)
                        && !stream.has_evicted(entry.publication.position())
                        && !keys.has_other(channel, operation, &positions, now)
                });
            }
            !queue.is_empty()
        });
        if self.detached_count() != before {
            self.invalidate_digest();
        }
    }
}
