//! Headroom: whether this node and the other replicas have memory for more data, and a working disk if the data must be
//! durable. Without headroom, an owner refuses new data from clients. Replicated data is never refused, because it was
//! acknowledged or will be.
use super::node_state::NodeState;
use super::owned::OwnedSlot;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::headroom::Headroom;
use orbweb_replication::{DiskRule, SyncPolicy};
use orbweb_values::execution::Growth;

/// The kind of data that a request would add to a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NewData {
    /// A publication to a channel with history.
    Publication,
    /// The idempotency key of a publication to a channel without history.
    Key,
    /// An empty stream, for a subscriber.
    Stream,
    /// A field of a user's record, other than a revocation.
    Record,
    Revocation,
    Values(Growth),
}

impl NewData {
    /// Large data is refused before small data. Members may move until no memory is left at all, so that workers can empty
    /// the queue that has filled a node.
    fn refused_at(self) -> Headroom {
        match self {
            Self::Values(Growth::Yes) => Headroom::ValuesFull,
            Self::Publication | Self::Key => Headroom::Low,
            Self::Stream | Self::Record | Self::Revocation | Self::Values(Growth::ByMove) => {
                Headroom::Exhausted
            }
            Self::Values(Growth::None) => Headroom::DiskFailed,
        }
    }

    /// Which disks the response waits for, if commits wait only for those of registered data.
    fn awaited_disks(self) -> DiskRule {
        match self {
            Self::Key | Self::Stream => DiskRule::Volatile,
            Self::Publication | Self::Record => DiskRule::AnyDisk,
            Self::Revocation | Self::Values(_) => DiskRule::EveryDisk,
        }
    }
}

impl OwnedSlot<'_> {
    /// Returns the error for a message that would wait for an offline user. These are refused first, so that they leave
    /// memory for values, for logins and for the messages of connected users.
    pub(crate) fn check_waiting_capacity(
        &self,
        channel: &Channel,
        node: &mut NodeState,
    ) -> Option<ErrorCode> {
        let is_refused = node.app.memory.usage.is_crowded
            && channel.inbox_user().is_some()
            && !self.state.has_subscribers(channel)
            && !self.data().and_then(|data| data.user(channel)).is_some_and(|it| it.is_online());
        node.app.memory.refuse_if(is_refused)
    }

    /// Returns the error for new data that must be kept, or `None` if there is capacity. A failed disk refuses only the
    /// requests that would wait for it.
    pub(crate) fn check_capacity(&self, new: NewData, node: &mut NodeState) -> Option<ErrorCode> {
        if !self.owner.accepts_changes() {
            return Some(ErrorCode::TooManyRequests);
        }

        let disks = match node.disk.policy() {
            SyncPolicy::BeforeAcknowledgement => new.awaited_disks(),
            SyncPolicy::Periodic | SyncPolicy::BeforeCommit => DiskRule::EveryDisk,
        };
        if disks != DiskRule::Volatile && node.disk.is_failing() {
            return Some(ErrorCode::NoDisk);
        }

        let replicas = || node.replication_targets(self.id);
        let headroom = node.app.memory.least_headroom(replicas, disks);
        node.app.memory.check_headroom(headroom, new.refused_at())
    }
}
