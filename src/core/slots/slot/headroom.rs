//! Headroom: whether this node and the other replicas have memory for more data, and a working disk if the data must be
//! durable. Without headroom, an owner refuses new data from clients. Replicated data is never refused, because it was
//! acknowledged or will be.
use super::node_state::NodeState;
use super::owned::OwnedSlot;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::headroom::Headroom;
use orbweb_values::execution::Growth;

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

    /// Returns the error for new data that must be kept, or `None` if there is capacity. Large data, such as a
    /// publication, is refused before small data.
    pub(crate) fn check_capacity(&self, is_large: bool, node: &mut NodeState) -> Option<ErrorCode> {
        self.check_level(if is_large { Headroom::Low } else { Headroom::Exhausted }, node)
    }

    /// Like [`Self::check_capacity`], for a write of values. Members may move until no memory is left at all, so that
    /// workers can empty the queue that has filled a node.
    pub(crate) fn check_value_capacity(
        &self,
        growth: Growth,
        node: &mut NodeState,
    ) -> Option<ErrorCode> {
        let refused_at = match growth {
            Growth::None => Headroom::DiskFailed,
            Growth::ByMove => Headroom::Exhausted,
            Growth::Yes => Headroom::ValuesFull,
        };
        self.check_level(refused_at, node)
    }

    fn check_level(&self, refused_at: Headroom, node: &mut NodeState) -> Option<ErrorCode> {
        if !self.owner.accepts_changes() {
            return Some(ErrorCode::TooManyRequests);
        }
        if node.disk.is_failing() {
            return Some(ErrorCode::NoDisk);
        }
        let headroom = node.app.memory.least_headroom(|| node.replication_targets(self.id));
        node.app.memory.check_headroom(headroom, refused_at)
    }
}
