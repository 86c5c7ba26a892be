//! Dispatches the frames for an owner, a claimant or a replica. Most belong to the replication protocol.
use std::collections::BTreeSet;

use super::Ownership;
use super::scan::subscribers;
use crate::slot::followed::FollowedSlot;
use crate::slot::node_state::{Shared, SlotContext};
use crate::slot::output::Output;
use crate::slot::replicated::from_frame;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{ChannelInterest, PeerFrame, SlotTail};
use orbweb_protocol::time::Millis;
use orbweb_replication::{LocalClients, Measured, Message};
use orbweb_users::subscribers::{Subscribers, interest_bytes, split_interest};

/// The interest of this node's own clients in the slots of a claim.
pub struct LocalInterest<F> {
    /// Returns their interest in a slot.
    pub interest: F,
    /// Whether a request waits for the owner of one of the slots.
    pub has_waiters: bool,
}

/// This node's clients, as they are reported to a claimant.
struct Subscriptions<F> {
    local: LocalInterest<F>,
    /// The requesters that this node serves as an owner. The claimant may not know them yet.
    requesters: BTreeSet<Incarnation>,
}

impl<F: Fn(Slot) -> Vec<ChannelInterest>> LocalClients<Shared> for Subscriptions<F> {
    fn reports(&self, slot: Slot) -> Vec<Measured<Vec<ChannelInterest>>> {
        let parts = split_interest((self.local.interest)(slot)).into_iter();
        let parts = parts.map(|(channels, _)| channels).filter(|channels| !channels.is_empty());
        parts
            .map(|channels| Measured { size: interest_bytes(&channels), value: channels })
            .collect()
    }

    fn dependents(&self) -> BTreeSet<Incarnation> {
        self.requesters.clone()
    }

    fn has_waiters(&self) -> bool {
        self.local.has_waiters
    }
}

/// Delivers early, unless this function says that the node waits for the owner's response about a channel's position.
struct EarlyDelivery<F>(F);

impl<F: Fn(Slot, &Channel) -> bool> LocalClients<Shared> for EarlyDelivery<F> {
    fn deliver_early(
        &self,
        slot: &mut orbweb_replication::FollowedSlot<'_, Shared>,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        FollowedSlot::borrowed(slot).deliver_early(&self.0, cx)
    }
}

impl Ownership {
    /// Handles a frame that needs nothing from the other state machine. Returns any other frame unhandled.
    pub fn handle(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Output,
    ) -> Option<PeerFrame> {
        self.detect_stall(now);
        match frame {
            PeerFrame::Operation(_)
            | PeerFrame::Query { .. }
            | PeerFrame::Unsubscribe { .. }
            | PeerFrame::Interest { .. } => {
                self.handle_request(from, frame, now, out);
            }
            PeerFrame::Inquiry(inquiry) => self.handle_inquiry(from, inquiry, out),
            PeerFrame::Digest { slots } => self.compare_interest(from, &slots, now, out),
            PeerFrame::ComparePromises { slots } => self.compare_promises(from, &slots, now, out),
            other => return self.handle_replication(from, other, now, out),
        }
        None
    }

    fn handle_replication(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Output,
    ) -> Option<PeerFrame> {
        let message = match from_frame(frame) {
            Ok(message) => message,
            Err(frame) => return Some(frame),
        };
        let is_handover = matches!(message, Message::Handover { .. });
        let (replication, cx) = (&mut self.replication, &mut self.node.context(now, out));
        replication.handle(from, message, &(), cx);

        if is_handover && from != cx.node.me {
            for slot in cx.node.app.parked.slots() {
                if replication.holder(slot, cx.node) == Some(from) {
                    replication.resume(slot, cx);
                }
            }
        }
        None
    }

    /// Applies changes from an owner. `awaits_position` returns whether this node waits for the owner's response about
    /// a channel's position. If it does for a channel with a new publication, there is no early delivery: the owner
    /// delivers all of the slot's new publications.
    pub fn handle_replicate(
        &mut self,
        owner: Incarnation,
        tails: Vec<SlotTail>,
        awaits_position: impl Fn(Slot, &Channel) -> bool,
        now: Millis,
        out: &mut Output,
    ) {
        self.detect_stall(now);
        let (message, clients) = (Message::Replicate(tails), EarlyDelivery(awaits_position));
        self.replication.handle(owner, message, &clients, &mut self.node.context(now, out));
    }

    /// Responds to the `Prepare` of a claimant: promises the slots, and reports this node's data and interest for them.
    pub fn handle_prepare(
        &mut self,
        from: Incarnation,
        prepare: PeerFrame,
        local: LocalInterest<impl Fn(Slot) -> Vec<ChannelInterest>>,
        now: Millis,
        out: &mut Output,
    ) {
        let PeerFrame::Prepare { claim, attempt, slots, live_hash } = prepare else {
            unreachable!("{prepare:?} is no claim")
        };
        let claimed = slots.iter().flat_map(|range| range.slots.iter());
        let served = claimed.filter_map(|slot| subscribers(&self.replication.slots[slot]));
        let requesters = served.flat_map(Subscribers::all_requesters).collect();

        let message = Message::Prepare { claim, attempt, slots, live_hash };
        let clients = Subscriptions { local, requesters };
        self.replication.handle(from, message, &clients, &mut self.node.context(now, out));
    }
}
