//! The follower's handle to a slot.
use std::ops::Deref;

use super::memory::MemoryUsage;
use super::node_state::{Shared, SlotState};
use super::pending_changes::{BUFFERED_BYTES_MAX, PendingChanges};
use crate::data::slot_data::SlotData;
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_replication::{FollowerState, Replica};

/// While a snapshot is pulled, the changes that wait for it may use this fraction of the memory for data.
const BUFFER_DIVISOR: u64 = 4;

/// A slot that this node follows.
pub(crate) struct FollowedSlot<'a> {
    pub(super) id: Slot,
    /// The epoch of the owner.
    pub(super) epoch: Epoch,
    pub(super) follower: &'a FollowerState,
    pub(super) changes: &'a mut PendingChanges,
    pub(super) replica: &'a mut Replica<Shared>,
}

impl<'a> FollowedSlot<'a> {
    /// The handle to a slot that this node is known to follow.
    pub(super) fn of(state: &'a mut SlotState) -> Self {
        let slot = state.followed().expect("the event is one of a follower");
        Self {
            id: slot.id,
            epoch: slot.epoch,
            follower: slot.follower,
            changes: slot.app,
            replica: slot.replica,
        }
    }

    pub(crate) fn borrowed(slot: &'a mut orbweb_replication::FollowedSlot<'_, Shared>) -> Self {
        Self {
            id: slot.id,
            epoch: slot.epoch,
            follower: slot.follower,
            changes: slot.app,
            replica: slot.replica,
        }
    }

    pub(super) fn data(&self) -> Option<&SlotData> {
        self.replica.data().map(Deref::deref)
    }

    /// The size of the changes that may wait for a snapshot.
    pub(super) fn buffered_bytes_max(&self, usage: &MemoryUsage) -> usize {
        let while_pulling = usize::try_from(usage.max_bytes / BUFFER_DIVISOR).unwrap_or(usize::MAX);
        if self.follower.is_pulling() {
            while_pulling.max(BUFFERED_BYTES_MAX)
        } else {
            BUFFERED_BYTES_MAX
        }
    }
}
