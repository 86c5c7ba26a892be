//! Whether there is memory for more data that must be kept, and a disk for it if it must be on one: here, and on the
//! nodes that would hold the copies. While there is none, an owner refuses new data of clients. Copies from other nodes
//! are never refused: they were acknowledged, or will be.
use std::collections::BTreeMap;

use crate::ownership::cluster::state::ClusterState;
use crate::ownership::data::slot_data::SlotData;
use crate::ownership::slot::node_state::NodeState;
use crate::ownership::slot::owned::{OwnedSlot, OwnerState};
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::time::Millis;

/// Whether a node has room for more data that it must keep.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Headroom {
    /// It takes everything.
    #[default]
    Enough,
    /// It refuses publications to streams, but still takes small things: new streams, records of users.
    Low,
    /// It refuses all of that.
    Exhausted,
    /// It refuses the same as with `Exhausted`, but for another reason: it can't write to its disk, and it acknowledges only
    /// what its disk has.
    DiskFailed,
}

impl Headroom {
    /// The room that is left when `used` of `max` bytes are in use. It comes back only a sixteenth
    /// below the point at which it was lost, so that it doesn't change all the time.
    #[must_use]
    pub fn updated(self, used: u64, max: u64) -> Self {
        let reaches = |sixteenths: u64| used >= (max / 16).saturating_mul(sixteenths);
        match self {
            _ if reaches(17) => Self::Exhausted,
            Self::Exhausted if reaches(16) => Self::Exhausted,
            Self::Enough if reaches(16) => Self::Low,
            Self::Low | Self::Exhausted if reaches(15) => Self::Low,
            _ => Self::Enough,
        }
    }

    /// Whether there is too little memory.
    pub fn is_low_on_memory(self) -> bool {
        matches!(self, Self::Low | Self::Exhausted)
    }

    /// All of them.
    pub const ALL: [Self; 4] = [Self::Enough, Self::Low, Self::Exhausted, Self::DiskFailed];
}

/// The bytes that a node keeps, and how many it may.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryUsage {
    /// Streams, values, records of users with what is remembered with them, and the clients that presence shows.
    pub stored_bytes: u64,
    /// The largest parts of that, counted from time to time.
    pub breakdown: MemoryBreakdown,
    /// How many streams there were then.
    pub streams: u64,
    /// The logs of this node's slots, with committed changes that followers still lack, and the requests that wait.
    pub queued_bytes: u64,
    /// The most that both together may take.
    pub max_bytes: u64,
    /// Whether there is room for more.
    pub headroom: Headroom,
    pub(crate) measured_at: Millis,
}

/// Bytes that the data of one kind takes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryBreakdown {
    /// Publications that channels keep.
    pub streams: u64,
    /// Attributes and subscriptions of users.
    pub users: u64,
    /// Values and jobs.
    pub values: u64,
    /// Clients that presence shows.
    pub presence: u64,
}

impl Default for MemoryUsage {
    fn default() -> Self {
        let (stored_bytes, queued_bytes, headroom, measured_at) =
            (0, 0, Headroom::Enough, Millis(0));
        Self {
            stored_bytes,
            breakdown: MemoryBreakdown::default(),
            streams: 0,
            queued_bytes,
            max_bytes: u64::MAX,
            headroom,
            measured_at,
        }
    }
}

impl MemoryUsage {
    /// Whether at least half of the room is free.
    pub(crate) fn is_half_free(&self) -> bool {
        self.stored_bytes <= self.max_bytes / 2
    }

    /// Notes that a holding that took `before` bytes takes what it takes now.
    pub(crate) fn record_resize(&mut self, data: &SlotData, before: usize) {
        self.stored_bytes = (self.stored_bytes + data.bytes() as u64).saturating_sub(before as u64);
        // Whether there are any values can't wait for the next count: older nodes are refused from the first one on.
        if self.breakdown.values == 0 && !data.values.is_unallocated() {
            self.breakdown.values = data.values.bytes() as u64;
        }
    }

    /// Finds out again whether there is room. If a member dies, the others take over its copies: room for
    /// that stays free.
    pub(crate) fn update_headroom(&mut self, cluster: &ClusterState) {
        let members = cluster.view.len() as u64;
        let max = match members > u64::from(cluster.copies) {
            true => self.max_bytes / members * (members - 1),
            false => self.max_bytes,
        };
        self.headroom = self.headroom.updated(self.stored_bytes + self.queued_bytes, max);
    }
}

/// The memory of this node, and the room that others have.
#[derive(Debug, Default)]
pub(crate) struct SlotMemory {
    pub(crate) usage: MemoryUsage,
    /// Other nodes that have little room, or none.
    pub(crate) peers: BTreeMap<Incarnation, Headroom>,
    /// How often something was refused because there was no room, here or on a node that would have held a
    /// copy.
    refused: u64,
}

impl SlotMemory {
    pub(crate) fn refused(&self) -> u64 {
        self.refused
    }

    /// Whether this node has no memory for one more client in a presence.
    pub(crate) fn refuses_presence(&mut self) -> bool {
        let refused = self.usage.headroom == Headroom::Exhausted;
        self.refused += u64::from(refused);
        refused
    }

    /// The error with which more data is refused, because this node, or one of those that would hold the copies, has no
    /// room for it. `is_large` data, such as a publication, is refused before small data.
    fn check_headroom(
        &mut self,
        replicas: impl FnOnce() -> Vec<Incarnation>,
        is_large: bool,
    ) -> Option<ErrorCode> {
        let mut headroom = self.usage.headroom;
        if !self.peers.is_empty() {
            let others = replicas().into_iter().filter_map(|node| self.peers.get(&node).copied());
            headroom = others.fold(headroom, Headroom::max);
        }
        if headroom == Headroom::DiskFailed {
            return Some(ErrorCode::NoDisk);
        }
        let refused = headroom == Headroom::Exhausted || is_large && headroom == Headroom::Low;
        self.refused += u64::from(refused);
        refused.then_some(ErrorCode::NoMemory)
    }
}

impl OwnerState {
    /// The error with which more data is refused that must be kept; `None` if there is room. `is_large`
    /// data, such as a publication, is refused before small data.
    pub(crate) fn check_capacity(
        &self,
        slot: Slot,
        is_large: bool,
        node: &mut NodeState,
    ) -> Option<ErrorCode> {
        if !self.accepts_changes() {
            return Some(ErrorCode::TooManyRequests);
        }
        if node.journal.unsynced.is_disk_failing() {
            return Some(ErrorCode::NoDisk);
        }
        let replicas = || node.cluster.replication_targets(node.me, slot);
        node.memory.check_headroom(replicas, is_large)
    }
}

impl OwnedSlot<'_> {
    /// Changes what is held, and notes by how much that has grown or shrunk.
    pub(super) fn update_data<T>(
        &mut self,
        node: &mut NodeState,
        update: impl FnOnce(&mut SlotData) -> T,
    ) -> T {
        let data = self.data_or_insert(&mut node.slots_with_data);
        let before = data.bytes();
        let result = update(data);
        node.memory.usage.record_resize(data, before);
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headroom_has_hysteresis() {
        let mut headroom = Headroom::default();
        let mut at = |used| {
            headroom = headroom.updated(used, 1_600);
            headroom
        };
        assert_eq!(
            [1_599, 1_600, 1_500].map(&mut at),
            [Headroom::Enough, Headroom::Low, Headroom::Low]
        );
        assert_eq!(
            [1_499, 1_700, 1_600].map(&mut at),
            [Headroom::Enough, Headroom::Exhausted, Headroom::Exhausted]
        );
        assert_eq!([1_599, 1_499].map(&mut at), [Headroom::Low, Headroom::Enough]);
        assert_eq!([5_000, 0].map(&mut at), [Headroom::Exhausted, Headroom::Enough]);
    }
}
