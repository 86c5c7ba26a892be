//! Tombstones for publications that the server API removed from a channel's history. Their positions are kept for as
//! long as any node may retain the publications. So a returning node that still has them can't resurrect them.
use std::collections::BTreeMap;

use super::SlotData;
use crate::data::lazy_box::HasEmpty;
use crate::data::memory_size::ALLOC_OVERHEAD;
use crate::data::stream::{EPOCH_HISTORY_LEN_MAX, FORKS_MAX};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Position, StreamEpoch};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Removal, RemovalSnapshot};
use orbweb_protocol::time::Millis;

/// Maximum number of positions per channel: one for each epoch that its stream can know.
pub const REMOVED_POSITIONS_MAX: usize = EPOCH_HISTORY_LEN_MAX + FORKS_MAX;
/// Size of one position entry. B-tree nodes are one third empty.
const POSITION_BYTES: usize = size_of::<(StreamEpoch, u64)>() / 2 * 3;
/// Size of a channel entry, excluding its name and its epochs.
const CHANNEL_OVERHEAD_BYTES: usize =
    size_of::<(Channel, RemovedOffsets)>() / 2 * 3 + ALLOC_OVERHEAD;

/// The publications that were removed from one channel.
#[derive(Clone, PartialEq, Debug, Default)]
struct RemovedOffsets {
    /// The last removed offset of each epoch.
    epochs: BTreeMap<StreamEpoch, u64>,
    /// After this time, no node has the publications any more.
    expires_at: Millis,
}

impl RemovedOffsets {
    fn contains(&self, position: Position) -> bool {
        self.epochs.get(&position.epoch).is_some_and(|up_to| position.offset <= *up_to)
    }

    /// The last removed position of each epoch.
    fn positions(&self) -> impl Iterator<Item = Position> {
        self.epochs.iter().map(|(&epoch, &offset)| Position { epoch, offset })
    }
}

/// The removed publications of a slot, by channel. Two of these merge by set union.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct Removals(BTreeMap<Channel, RemovedOffsets>);

impl HasEmpty for Removals {
    const EMPTY: &'static Self = &Self(BTreeMap::new());
}

impl Removals {
    /// Whether the publication at this position was removed.
    pub(super) fn contains(&self, channel: &Channel, position: Position) -> bool {
        self.0.get(channel).is_some_and(|up_to| up_to.contains(position))
    }

    /// The last removed position of each channel and epoch.
    pub(super) fn positions(&self) -> impl Iterator<Item = (&Channel, Position)> {
        self.0.iter().flat_map(|(channel, offsets)| {
            offsets.positions().map(move |position| (channel, position))
        })
    }

    /// Returns snapshots for another node, one per channel.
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

    /// Whether no removal is recorded.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Approximate memory usage in bytes.
    pub(super) fn bytes(&self) -> usize {
        let channel_bytes = |(channel, offsets): (&Channel, &RemovedOffsets)| {
            CHANNEL_OVERHEAD_BYTES + channel.as_str().len() + offsets.epochs.len() * POSITION_BYTES
        };
        self.0.iter().map(channel_bytes).sum()
    }
}

impl SlotData {
    /// All publications currently in a channel's history, for `Change::Remove`. Some may be uncommitted here even
    /// though a follower has already acknowledged them to their sender. `ttl_ms` is the history's TTL.
    pub fn removable(&self, channel: &Channel, ttl_ms: u64) -> Removal {
        let Some(stream) = self.stream(channel) else { return Removal::default() };
        let ttl_ms = ttl_ms.max(stream.options().history_ttl_ms);
        Removal { last_positions: stream.last_positions_by_epoch(), ttl_ms }
    }

    /// Removes publications on behalf of an operation.
    pub(super) fn remove(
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

    /// Records a removal, and drops the publications from the channel's stream.
    pub(super) fn record_removal(&mut self, channel: &Channel, removal: &Removal, now: Millis) {
        if !removal.last_positions.is_empty() {
            self.removed.add(channel, removal, now);
            self.drop_removed(channel, true);
        }
    }

    /// Drops removed publications from a channel's stream. With `keep_uncommitted`, uncommitted ones stay until they
    /// are committed, because their senders are waiting. Detached ones stay until they are attached, since they may be
    /// the predecessors of others.
    pub(super) fn drop_removed(&mut self, channel: &Channel, keep_uncommitted: bool) {
        if !self.removed.is_unallocated()
            && let Some(offsets) = self.removed.0.get(channel)
            && let Some(mut stream) = self.streams.get_mut(channel)
        {
            stream.drop_while(keep_uncommitted, |position| offsets.contains(position));
        }
    }

    /// Drops removed publications from all streams.
    pub(super) fn drop_all_removed(&mut self, keep_uncommitted: bool) {
        if !self.removed.is_unallocated() {
            let channels: Vec<Channel> = self.removed.0.keys().cloned().collect();
            for channel in &channels {
                self.drop_removed(channel, keep_uncommitted);
            }
        }
    }

    /// Discards removals that are so old that no node still has the publications.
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
