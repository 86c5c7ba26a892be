//! The context that the router's submodules need, besides their own state, to handle one event.
use crate::event::{Action, Reply, RequestId, RequestKind};
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{OperationBody, Query};
use orbweb_protocol::time::Millis;
use orbweb_slots::output::Output;
use orbweb_slots::owner::Ownership;

/// The inputs and output buffers for handling one event.
pub struct Context<'a> {
    /// How many slots the cluster has.
    pub slots: u16,
    /// The ownership state machine.
    pub ownership: &'a Ownership,
    /// The time of the event, by this node's clock.
    pub now: Millis,
    /// Collects the frames to send, including those to this node.
    pub out: &'a mut Output,
    /// Actions for this node's shards.
    pub actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub(super) fn slot(&self, channel: &Channel) -> Slot {
        channel.slot(self.slots)
    }

    /// The slot whose owner handles a request, or the error with which this node rejects it.
    pub(super) fn slot_for(
        &self,
        channel: &Channel,
        kind: &RequestKind,
    ) -> Result<Slot, ErrorCode> {
        let slot = match kind {
            RequestKind::Read(Query::Export(query)) => Some(query.slot),
            RequestKind::Operation(OperationBody::Values(operation)) => {
                operation.request.slot(self.slots).ok()
            }
            RequestKind::Read(Query::Values(query)) => Some(query.slot(self.slots)),
            _ => return Ok(self.slot(channel)),
        };
        slot.filter(|slot| slot.0 < self.slots).ok_or(ErrorCode::BadRequest)
    }

    /// The node to which the placement assigns a slot, or the owner that still holds it.
    pub(super) fn preferred_owner(&self, slot: Slot) -> Option<Incarnation> {
        let placement = &self.ownership.cluster_state().placement;
        self.ownership.holder(slot).or_else(|| placement.preferred_owner(slot))
    }

    /// The node to try after `from` has responded that it isn't the owner. If the placement assigns the slot to `from`,
    /// this is the node that `from` suggests in `hint`. Otherwise it is `None`, and the caller retries after a delay.
    /// This prevents a redirect loop between two nodes that point to each other.
    pub(super) fn redirect(
        &self,
        slot: Slot,
        from: Incarnation,
        hint: Option<Incarnation>,
    ) -> Option<Incarnation> {
        hint.filter(|hint| *hint != from && self.preferred_owner(slot) == Some(from))
    }

    /// Whether to ask a node about unanswered requests before they are sent to it again.
    pub(super) fn supports_inquiries(&self, node: Incarnation) -> bool {
        self.ownership.cluster_state().is_live(node) && !is_disabled(Rule::InquireBeforeResending)
    }

    pub(super) fn reply(&mut self, to: RequestId, reply: Reply) {
        self.actions.push(Action::Reply { to, reply });
    }

    pub(super) fn fail(&mut self, to: RequestId, code: ErrorCode) {
        self.reply(to, Reply::Failed(code));
    }
}
