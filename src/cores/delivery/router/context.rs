//! All that the parts of the router need beside their own state to handle one event.
use crate::delivery::event::{Action, Reply, RequestId, RequestKind};
use crate::ownership::output::Output;
use crate::ownership::owner::Ownership;
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::peer::{OperationBody, Query};
use crate::protocol::time::Millis;

/// See the module.
pub struct Context<'a> {
    /// How many slots the cluster has.
    pub slots: u16,
    /// The core on the slots' side.
    pub ownership: &'a Ownership,
    /// The time.
    pub now: Millis,
    /// Frames for nodes.
    pub out: &'a mut Output,
    /// Actions for this node's shards.
    pub actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub(super) fn slot(&self, channel: &Channel) -> Slot {
        channel.slot(self.slots)
    }

    /// The slot whose owner gets a request, or the error with which it is refused here.
    pub(super) fn slot_for(
        &self,
        channel: &Channel,
        kind: &RequestKind,
    ) -> Result<Slot, ErrorCode> {
        let slot = match kind {
            RequestKind::Operation(OperationBody::Values(operation)) => {
                operation.request.slot(self.slots).ok()
            }
            RequestKind::Read(Query::Values(query)) => Some(query.slot(self.slots)),
            _ => return Ok(self.slot(channel)),
        };
        slot.filter(|slot| slot.0 < self.slots).ok_or(ErrorCode::BadRequest)
    }

    /// The node to which a slot belongs.
    pub(super) fn preferred_owner(&self, slot: Slot) -> Option<Incarnation> {
        self.ownership.cluster_state().placement.preferred_owner(slot)
    }

    /// The node to which a request goes after `from` has said that it isn't the owner. If the placement names
    /// `from` as the owner, it is the node that `from` names. Otherwise it is `None`, and the caller tries again
    /// after a pause. So two nodes that name each other don't bounce a request.
    pub(super) fn redirect(
        &self,
        slot: Slot,
        from: Incarnation,
        hint: Option<Incarnation>,
    ) -> Option<Incarnation> {
        hint.filter(|hint| *hint != from && self.preferred_owner(slot) == Some(from))
    }

    pub(super) fn reply(&mut self, to: RequestId, reply: Reply) {
        self.actions.push(Action::Reply { to, reply });
    }

    pub(super) fn fail(&mut self, to: RequestId, code: ErrorCode) {
        self.reply(to, Reply::Failed(code));
    }
}
