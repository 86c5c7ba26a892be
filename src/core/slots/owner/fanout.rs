//! Decides when an owner may relay a publication without history, and to which nodes. The delivery state machine
//! carries it (`delivery/fanout.rs`).
use std::collections::BTreeSet;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::Ownership;
use crate::mutant::{Rule, is_disabled};
use crate::origin::{Origin, PROTOCOL_OF_ORIGINS};
use crate::slot::headroom::NewData;
use crate::slot::output::Output;
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::link::PROTOCOL_MIN;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{NumberedPublication, PeerFrame, SlotEpoch};
use orbweb_protocol::time::Millis;
use orbweb_users::subscribers::RequesterNodes;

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
    /// `None` if it has no idempotency key.
    pub key: Option<KeyState>,
}

impl FanoutRequest {
    /// The identity under which the slot stores its key. With it, the next owner recognises a resent copy.
    fn operation(&self, protocol_version: u16) -> OperationId {
        let number = self.publication.number;
        if protocol_version >= PROTOCOL_OF_ORIGINS {
            return Origin { publisher: Origin::shorten(self.publisher), number }.to_operation();
        }
        let hash = xxh3_128_with_seed(&self.publisher.0.to_le_bytes(), number);
        OperationId { requester: Incarnation(hash), number: 0 }
    }

    /// The publisher and the publication that subscribers' nodes get. A retry carries the node and number of the first
    /// publication with its key, so that nodes which have delivered that one discard it.
    pub fn to_relay(&self) -> (Incarnation, NumberedPublication) {
        let publication = self.publication.clone();
        let Some(KeyState::Logged { first: Some((origin, age_ms)), .. }) = self.key else {
            return (self.publisher, publication);
        };
        let Origin { publisher, number } = origin;
        (publisher, NumberedPublication { number, lowest_pending: 0, age_ms, ..publication })
    }
}

/// The progress of a publication's idempotency key.
#[derive(Debug)]
pub enum KeyState {
    /// The owner hasn't looked it up yet.
    Unchecked(Arc<str>),
    /// The slot has the key.
    Logged {
        /// The key is safe once the replication log is committed up to this index.
        index: u64,
        /// Whether another publication has used it first.
        is_duplicate: bool,
        /// That publication and its age in milliseconds, if they are known.
        first: Option<(Origin, u64)>,
    },
    /// The slot has no capacity for it.
    Refused(ErrorCode),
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
    /// Its publisher gets this error.
    Refuse(ErrorCode),
}

impl Ownership {
    /// The number of requests for slots that have arrived so far.
    pub fn requests_received(&self) -> u64 {
        self.node.app.parked.received()
    }

    /// A number that grows whenever this node changes a promise.
    pub fn promise_generation(&self) -> u64 {
        self.replication.slots.generation()
    }

    /// The slots that this node has won at this time or later.
    pub fn slots_won_since(&self, time: Millis) -> BTreeSet<Slot> {
        self.replication.slots.won_since(time).collect()
    }

    /// Looks up an unchecked idempotency key, and logs it if it is new. Returns false if this node can't do so now.
    pub fn check_fanout_key(
        &mut self,
        request: &mut FanoutRequest,
        now: Millis,
        out: &mut Output,
    ) -> bool {
        let Some(KeyState::Unchecked(key)) = &request.key else { return true };
        let NumberedPublication { slot, ref channel, .. } = request.publication;
        self.detect_stall(now);
        let Some(mut owned) =
            self.replication.slots.owned_in(slot, request.term).map(OwnedSlot::from)
        else {
            return false;
        };
        let cx = &mut self.node.context(now, out);
        if !owned.owner.accepts_writes(slot, cx)
            || !owned.owner.accepts_changes()
            || cx.node.cluster.required_replicas() == 0
        {
            return false;
        }

        let version = cx.node.cluster.protocol_version;
        let operation = request.operation(version);
        let data = owned.open_data(cx.node);
        let first = data.operation_of_key(channel, key, now);
        let own = [PROTOCOL_MIN, PROTOCOL_OF_ORIGINS].map(|version| request.operation(version));
        let other = first.filter(|first| !own.contains(first));
        let origin = other.filter(|_| version >= PROTOCOL_OF_ORIGINS).and_then(|other| {
            Origin::from_operation(other)
                .zip(data.idempotency_keys().age_ms(channel, key, other, now))
        });
        if first.is_none() {
            if let Some(code) = owned.check_key_capacity(NewData::Key, cx.node) {
                request.key = Some(KeyState::Refused(code));
                return true;
            }
            owned.propose_key(channel.clone(), key.clone(), operation, cx);
        }

        let (index, is_duplicate) = (owned.log_or_open(cx).last(), other.is_some());
        cx.node.app.counters.duplicate_operations += u64::from(is_duplicate);
        request.key = Some(KeyState::Logged { index, is_duplicate, first: origin });
        true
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
        let promised = self.replication.slots.promised(slot);
        if promised != (Epoch { term: request.term, owner: self.node.me }) {
            self.node.fence(request.publisher, slot, promised);
            return FanoutRoute::Obsolete;
        }
        if self.replication.slots[slot].is_claimant() || self.follows_parked(request) {
            return FanoutRoute::Wait;
        }
        let Some(OwnedSlot { owner, state, .. }) = OwnedSlot::of(&mut self.replication.slots, slot)
        else {
            return FanoutRoute::Obsolete;
        };

        // An owner that was replaced during an outage doesn't know the subscriptions that began meanwhile.
        let is_confirmed = owner.accepts_writes(slot, &mut self.node.context(now, out))
            || is_disabled(Rule::RelayAfterLease);
        if !is_confirmed || self.node.cluster.required_replicas() == 0 {
            return FanoutRoute::Wait;
        }

        match request.key {
            Some(KeyState::Unchecked(_)) => return FanoutRoute::Wait,
            Some(KeyState::Refused(code)) => return FanoutRoute::Refuse(code),
            // If the key died with this node, the backend's retry would be delivered, too.
            Some(KeyState::Logged { index, .. })
                if owner.log().is_some_and(|log| log.committed() < index) =>
            {
                return FanoutRoute::Wait;
            }
            // The key may have outlived its publication. A publisher that is alive sends that again itself.
            Some(KeyState::Logged { first: Some((origin, _)), .. })
                if self
                    .node
                    .cluster
                    .live
                    .iter()
                    .all(|it| Origin::shorten(*it) != origin.publisher)
                    && !is_disabled(Rule::RetryReplacesOrphan) => {}
            Some(KeyState::Logged { is_duplicate: true, .. }) => {
                return FanoutRoute::Relay(RequesterNodes::default());
            }
            Some(KeyState::Logged { .. }) | None => {}
        }

        let mut recipients = state.requesters(&request.publication.channel);
        for node in &state.unreported_requesters {
            if !recipients.contains(node) && !is_disabled(Rule::RelayToUnreported) {
                recipients.push(*node);
            }
        }
        FanoutRoute::Relay(recipients)
    }

    /// Whether an earlier request of the publisher for the same channel is parked. A client that subscribes and then
    /// publishes must get its own publication.
    fn follows_parked(&self, request: &FanoutRequest) -> bool {
        let parked = self.node.app.parked.iter(request.publication.slot);
        let mut earlier = parked.take_while(|other| other.sequence <= request.sequence);
        earlier.any(|other| match &other.frame {
            PeerFrame::Query { channel, .. } => {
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
        let fenced = orbweb_replication::Message::Fenced(slots.to_vec());
        self.replication.handle(publisher, fenced, &(), &mut self.node.context(now, out));

        for SlotEpoch { slot, epoch } in slots {
            let promised = self.replication.slots.promised(*slot);
            if promised > *epoch {
                self.node.fence(publisher, *slot, promised);
            }
        }
    }
}
