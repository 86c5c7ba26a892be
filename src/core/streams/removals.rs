//! Tombstones for publications that the server API removed from a channel's history. Their positions are kept for as
//! long as any node may retain the publications. So a returning node that still has them can't resurrect them.
use std::collections::BTreeMap;
use std::ops::DerefMut;

use crate::stream::{EPOCH_HISTORY_LEN_MAX, FORKS_MAX, Stream};
use orbweb_primitives::lazy_box::HasEmpty;
use orbweb_primitives::memory_size::ALLOC_OVERHEAD;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Position, StreamEpoch};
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
pub struct Removals(BTreeMap<Channel, RemovedOffsets>);

impl HasEmpty for Removals {
    const EMPTY: &'static Self = &Self(BTreeMap::new());
}

impl Removals {
    /// Whether the publication at this position was removed.
    pub fn contains(&self, channel: &Channel, position: Position) -> bool {
        self.0.get(channel).is_some_and(|up_to| up_to.contains(position))
    }

    /// The last removed position of each channel and epoch.
    pub fn positions(&self) -> impl Iterator<Item = (&Channel, Position)> {
        self.0.iter().flat_map(|(channel, offsets)| {
            offsets.positions().map(move |position| (channel, position))
        })
    }

    /// Returns snapshots for another node, one per channel.
    pub fn snapshots(&self, now: Millis) -> impl Iterator<Item = RemovalSnapshot> {
        self.0.iter().map(move |(channel, offsets)| {
            let (positions, ttl_ms) =
                (offsets.positions().collect(), offsets.expires_at.since(now));
            RemovalSnapshot {
                channel: channel.clone(),
                removal: Removal { last_positions: positions, ttl_ms },
            }
        })
    }

    /// Records a removal, and keeps it for its TTL.
    pub fn add(&mut self, channel: &Channel, removal: &Removal, now: Millis) {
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

    /// The channels that have removals.
    pub fn channels(&self) -> impl Iterator<Item = &Channel> {
        self.0.keys()
    }

    /// Drops the removed publications from the stream of a channel. `stream` is called only if it has any.
    pub fn apply_to<S: DerefMut<Target = Box<Stream>>>(
        &self,
        channel: &Channel,
        keep_uncommitted: bool,
        stream: impl FnOnce() -> Option<S>,
    ) {
        if let Some(offsets) = self.0.get(channel)
            && let Some(mut stream) = stream()
        {
            stream.drop_while(keep_uncommitted, |position| offsets.contains(position));
        }
    }

    /// Drops the removals whose TTL has passed. Returns whether there were any.
    pub fn expire(&mut self, now: Millis) -> bool {
        let before = self.0.len();
        self.0.retain(|_, offsets| offsets.expires_at > now);
        self.0.len() != before
    }

    /// Whether no removal is recorded.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        let channel_bytes = |(channel, offsets): (&Channel, &RemovedOffsets)| {
            CHANNEL_OVERHEAD_BYTES + channel.as_str().len() + offsets.epochs.len() * POSITION_BYTES
        };
        self.0.iter().map(channel_bytes).sum()
    }
}
