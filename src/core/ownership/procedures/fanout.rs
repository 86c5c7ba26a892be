//! Decides when an owner may relay a publication without history, and to which nodes. The delivery state machine
//! carries it (`delivery/fanout.rs`).
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::output::Output;
use crate::slot::state::{Role, SlotState};
use crate::slot::subscribers::RequesterNodes;
use orbweb_protocol::ids::{Epoch, Incarnation};
use orbweb_protocol::peer::{NumberedPublication, PeerFrame, SlotEpoch};
use orbweb_protocol::time::Millis;

/// A publication that a node has sent to this one as its owner.
#[derive(Debug)]
pub struct FanoutRequest {
    /// The node that keeps it until it is confirmed.
    pub publisher: Incarnation,
    /// The term of this node's epoch that the publisher has promised.
    pub term: u64,
    /// The value of [`Ownership::requests_received`] at its arrival.
    pub sequence: u64,
    /// Its slot is valid.
    pub publication: NumberedPublication,
}

/// The decision for a [`FanoutRequest`].
#[derive(Debug)]
pub enum FanoutRoute {
    /// These nodes have subscribers, or may have some.
    Relay(RequesterNodes),
    /// This node can't decide yet.
    Wait,
    /// The epoch has ended. The publisher will send the publication to the next owner.
    Obsolete,
}

impl Ownership {
    /// The number of requests for slots that have arrived so far.
    pub fn requests_received(&self) -> u64 {
        self.node.parked.received()
    }

    /// A number that grows whenever this node changes a promise.
    pub fn promise_generation(&self) -> u64 {
        self.slots.generation()
    }

    /// Decides whether to relay a publication now. Requests a lease if only that is missing.
    pub fn route_fanout(
        &mut self,
        request: &FanoutRequest,
        now: Millis,
        out: &mut Output,
    ) -> FanoutRoute {
        self.detect_stall(now);
        let slot = request.publication.slot;

        // An epoch that has ended never returns. So no publication is relayed after an earlier one was dropped here,
        // which would make receivers discard the earlier one as a duplicate.
        let promised = self.slots.promised(slot);
        if promised != (Epoch { term: request.term, owner: self.node.me }) {
            self.node.replies.fence(request.publisher, slot, promised);
            return FanoutRoute::Obsolete;
        }
        if matches!(self.slots[slot].role(), Role::Claimant(_)) || self.follows_parked(request) {
            return FanoutRoute::Wait;
        }
        let Some(owner) = self.slots.get_mut(slot).and_then(SlotState::owner_mut) else {
            return FanoutRoute::Obsolete;
        };

        // An owner that was replaced during a stall doesn't know the subscriptions that began meanwhile.
        let is_confirmed = owner.accepts_operations(slot, &mut self.node.context(now, out))
            || is_disabled(Rule::RelayAfterLease);
        if !is_confirmed || self.node.cluster.required_replicas() == 0 {
            return FanoutRoute::Wait;
        }

        let mut recipients = owner.requesters(&request.publication.channel);
        for node in &owner.unreported_requesters {
            if !recipients.contains(node) && !is_disabled(Rule::RelayToUnreported) {
                recipients.push(*node);
            }
        }
        FanoutRoute::Relay(recipients)
    }

    /// Whether an earlier request of the publisher for the same channel is parked. A client that subscribes and then
    /// publishes must get its own publication.
    fn follows_parked(&self, request: &FanoutRequest) -> bool {
        let parked = self.node.parked.iter(request.publication.slot);
        let mut earlier = parked.take_while(|other| other.sequence <= request.sequence);
        earlier.any(|other| match &other.frame {
            PeerFrame::Query { channel, .. } | PeerFrame::Fanout { channel, .. } => {
                other.from == request.publisher && *channel == request.publication.channel
            }
            _ => false,
        })
    }

    /// Lets this node and a publisher agree on the higher of their promises. Either may have missed a claim.
    pub(crate) fn compare_promises(
        &mut self,
        publisher: Incarnation,
        slots: &[SlotEpoch],
        now: Millis,
        out: &mut Output,
    ) {
        self.handle_fenced(slots, now, out);

        for SlotEpoch { slot, epoch } in slots {
            let promised = self.slots.promised(*slot);
            if promised > *epoch {
                self.node.replies.fence(publisher, *slot, promised);
            }
        }
    }
}
