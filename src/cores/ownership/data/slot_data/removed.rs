//! Publications that the server API has removed from the history of a channel. The holding remembers their names
//! for as long as any node may keep them. So a node that was away and still has them doesn't bring them back.
use std::collections::BTreeMap;

use super::{ALLOC_OVERHEAD, SlotData};
use crate::ownership::data::lazy_box::HasEmpty;
use crate::ownership::data::stream::{FORKS_MAX, LINEAGE_LEN_MAX};
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Position, StreamEpoch};
use crate::protocol::message::OperationId;
use crate::protocol::peer::{Removal, RemovalSnapshot};
use crate::protocol::time::Millis;

/// Most names of one channel: one for each epoch that its stream may know.
pub const REMOVED_POSITIONS_MAX: usize = LINEAGE_LEN_MAX + FORKS_MAX;
/// Bytes of a name. A third of a map's nodes is empty.
const POSITION_BYTES: usize = size_of::<(StreamEpoch, u64)>() / 2 * 3;
/// Bytes of a channel beside its name and its epochs.
const CHANNEL_OVERHEAD_BYTES: usize =
    size_of::<(Channel, RemovedOffsets)>() / 2 * 3 + ALLOC_OVERHEAD;

/// The publications that were removed from one channel.
#[derive(Clone, PartialEq, Debug, Default)]
struct RemovedOffsets {
    /// For each epoch, the last offset that was removed.
    epochs: BTreeMap<StreamEpoch, u64>,
    /// From then on no node has them any more.
    expires_at: Millis,
}

impl RemovedOffsets {
    fn contains(&self, position: Position) -> bool {
        self.epochs.get(&position.epoch).is_some_and(|upto| position.offset <= *upto)
    }

    /// For each epoch, the last name that was removed.
    fn positions(&self) -> impl Iterator<Item = Position> {
        self.epochs.iter().map(|(&epoch, &offset)| Position { epoch, offset })
    }
}

/// See the module. Two of them are merged by union.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Removals(BTreeMap<Channel, RemovedOffsets>);

impl HasEmpty for Removals {
    const EMPTY: &'static Self = &Self(BTreeMap::new());
}

impl Removals {
    /// Whether the publication of this name was removed.
    pub(super) fn contains(&self, channel: &Channel, position: Position) -> bool {
        self.0.get(channel).is_some_and(|upto| upto.contains(position))
    }

    /// For each channel and epoch, the last name that was removed.
    pub(super) fn positions(&self) -> impl Iterator<Item = (&Channel, Position)> {
        self.0.iter().flat_map(|(channel, offsets)| {
            offsets.positions().map(move |position| (channel, position))
        })
    }

    /// Copies for another node, one for each channel.
    pub(super) fn snapshots(&self, now: Millis) -> impl Iterator<Item = RemovalSnapshot> {
        self.0.iter().map(move |(channel, offsets)| {
            let (positions, ttl_ms) =
                (offsets.positions().collect(), offsets.expires_at.since(now));
            RemovalSnapshot {
                channel: channel.clone(),
                removal: Removal { last_positions: positions, ttl_ms },
            }
        })
    }

    fn add(&mut self, channel: &Channel, removal: &Removal, now: Millis) {
        let offsets = self.0.entry(channel.clone()).or_default();
        offsets.expires_at = offsets.expires_at.max(now + removal.ttl_ms);
        for Position { epoch, offset } in &removal.last_positions {
            let last = offsets.epochs.entry(*epoch).or_default();
            *last = (*last).max(*offset);
        }
        while offsets.epochs.len() > REMOVED_POSITIONS_MAX {
            offsets.epochs.pop_first();
        }
    }

    /// Whether nothing is remembered.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Roughly the bytes that they take.
    pub(super) fn bytes(&self) -> usize {
        let channel_bytes = |(channel, offsets): (&Channel, &RemovedOffsets)| {
            CHANNEL_OVERHEAD_BYTES + channel.as_str().len() + offsets.epochs.len() * POSITION_BYTES
        };
        self.0.iter().map(channel_bytes).sum()
    }
}

impl SlotData {
    /// All publications that a history has now, for [`SlotData::remove`]. Some may not be committed here yet, though a
    /// follower has already answered their sender. The history keeps publications for `ttl_ms`.
    pub fn removable(&self, channel: &Channel, ttl_ms: u64) -> Removal {
        let Some(stream) = self.stream(channel) else { return Removal::default() };
        let ttl_ms = ttl_ms.max(stream.options().history_ttl_ms);
        Removal { last_positions: stream.last_positions_by_epoch(), ttl_ms }
    }

    /// Whether the publication of this name was removed.
    pub fn has_removed(&self, channel: &Channel, position: Position) -> bool {
        !self.removed.is_unallocated() && self.removed.contains(channel, position)
    }

    /// Removes publications for an operation.
    pub fn remove(
        &mut self,
        channel: &Channel,
        removal: &Removal,
        operation: OperationId,
        now: Millis,
    ) {
        self.invalidate_digest();
        self.applied.record(operation);
        self.record_removal(channel, removal, now);
    }

    /// Remembers what was removed, and drops it from the channel's line.
    pub(super) fn record_removal(&mut self, channel: &Channel, removal: &Removal, now: Millis) {
        if !removal.last_positions.is_empty() {
            self.removed.add(channel, removal, now);
            self.drop_removed(channel, true);
        }
    }

    /// Drops removed publications from a channel's line. `keep_uncommitted`: what isn't committed stays until it is,
    /// because somebody waits for it. Those without a place stay until they get one, since others may follow them.
    pub(super) fn drop_removed(&mut self, channel: &Channel, keep_uncommitted: bool) {
        if !self.removed.is_unallocated()
            && let Some(offsets) = self.removed.0.get(channel)
            && let Some(mut stream) = self.streams.get_mut(channel)
        {
            stream.drop_while(keep_uncommitted, |position| offsets.contains(position));
        }
    }

    /// The same for all channels.
    pub(super) fn drop_all_removed(&mut self, keep_uncommitted: bool) {
        if !self.removed.is_unallocated() {
            let channels: Vec<Channel> = self.removed.0.keys().cloned().collect();
            channels.iter().for_each(|channel| self.drop_removed(channel, keep_uncommitted));
        }
    }

    /// Forgets what was removed so long ago that no node has it any more.
    pub(super) fn expire_removals(&mut self, now: Millis) {
        if self.removed.is_unallocated() {
            return;
        }
        self.drop_all_removed(true);
        let before = self.removed.0.len();
        self.removed.0.retain(|_, offsets| offsets.expires_at > now);
        if self.removed.0.len() != before {
            self.invalidate_digest();
        }
        self.removed.free_if_empty();
    }
}
