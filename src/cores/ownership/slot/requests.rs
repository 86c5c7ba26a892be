//! Requests of gateways to a slot's owner: operations, questions and interest. This file decides whether a request is
//! served now or waits.
mod answers;
mod interest;
mod operations;
mod removal;
mod shown;

use std::sync::Arc;

use super::host::SlotContext;
use super::out::Out;
use super::owned::{Owned, OwnedSlot};
use super::parked::OwnerRequest;
use super::values::OwnedValues;
use crate::mutant::{Rule, without};
use crate::protocol::channel::Channel;
use crate::protocol::ids::{Incarnation, Position, Slot};
use crate::protocol::message::{Message, Publication};
use crate::protocol::peer::{Body, Lane, Operation, PeerFrame, Query};
use crate::protocol::value::ValueQuery;
pub(super) use operations::PublicationOrigin;

impl Owned {
    /// Sends a publication that isn't kept to the gateways that have subscribers.
    pub(super) fn hand_on(
        &self,
        slot: Slot,
        channel: Channel,
        message: Arc<Message>,
        out: &mut Out,
    ) {
        let gateways = self.gateways(&channel);
        let frame = PeerFrame::Ephemeral { slot, channel, message };
        out.send_all(&gateways, Lane::Data, frame);
    }

    /// Whether another node may know a position that isn't known here: one that was missing when the slot was
    /// won, or one that has come back since and may have gone on by itself.
    pub(crate) fn others_may_know(&self, cx: &SlotContext<'_>) -> bool {
        let came = cx.node.departures.has_returned(cx.now);
        came && !without(Rule::NoVerdictWhileIncomplete) || self.may_miss_a_holder(cx.now)
    }

    /// A gateway names a position that this owner doesn't know. Returns whether another node may know it. That can be
    /// so if the gateway vanished and sends frames again, but isn't in the outlook yet: it may come from a part of
    /// the cluster that went on by itself.
    pub(crate) fn others_or_sender_may_know(
        &self,
        gateway: Incarnation,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let back = cx.node.departures.may_have_gone_on(gateway, cx.now);
        back && !without(Rule::NoVerdictWhileIncomplete) || self.others_may_know(cx)
    }
}

impl OwnedSlot<'_> {
    /// Serves a request, or lets it wait: for earlier requests of its sender, or until another node has confirmed that
    /// this one still owns the slot.
    pub(crate) fn take(&mut self, request: OwnerRequest, cx: &mut SlotContext<'_>) {
        // Whether this node is still the owner is asked here, when the request comes. It isn't asked again
        // after the request has waited for a commit, because the answer must go out before anything that is
        // committed later.
        let waits = cx.node.parked.waits_before(self.id, &request)
            || match &request.frame {
                // This only hands on a message, and shows nothing as current.
                PeerFrame::Ask { query, .. } if query.is_once() => false,
                // Nor does this: the worker takes its job by an operation.
                PeerFrame::Ask { query: Query::Values(ValueQuery::Reserve(_)), .. } => false,
                PeerFrame::Ask { query: Query::Values(_), .. } => {
                    !OwnedValues(self).takes_reads(cx)
                }
                PeerFrame::Operation(Operation { body: Body::Values(_), .. }) => {
                    !self.notes.takes_operations(self.id, cx) || !OwnedValues(self).takes_writes(cx)
                }
                PeerFrame::Ask { .. } => !self.notes.is_current(self.id, cx),
                PeerFrame::Operation(_) => !self.notes.takes_operations(self.id, cx),
                _ => false,
            };
        if waits {
            return cx.node.parked.park(self.id, request, cx.out);
        }
        let request = match self.log_mut() {
            Some(log) => log.defer_behind(request, cx.out),
            None => Some(request),
        };
        request.into_iter().for_each(|request| self.serve(request, cx));
    }

    /// Serves the requests that have waited, in order.
    pub(super) fn serve_parked(&mut self, cx: &mut SlotContext<'_>) {
        cx.node.take_parked(self.id).into_iter().for_each(|request| self.take(request, cx));
    }

    pub(super) fn serve(&mut self, request: OwnerRequest, cx: &mut SlotContext<'_>) {
        let from = request.from;
        match request.frame {
            PeerFrame::Operation(operation) => self.apply(from, operation, cx),
            PeerFrame::Fanout { channel, message, .. } => {
                self.notes.hand_on(self.id, channel, message, cx.out)
            }
            PeerFrame::Ask { .. } => self.answer(request, cx),
            PeerFrame::Unsubscribe { channel, client, detach, .. } => {
                let audience = self.notes.audience.as_mut();
                let left = audience.map(|it| it.unsubscribe(from, &channel, client, detach));
                self.attendant().announce(left.into_iter().flatten(), false, cx);
                self.attendant().attend(&channel, cx);
            }
            PeerFrame::Interest { interest, span } => {
                self.replace_interest(from, interest.channels, &span, cx);
            }
            _ => {}
        }
    }
}

/// The frame that hands a publication to gateways.
pub(super) fn delivery_frame(
    slot: Slot,
    channel: &Channel,
    follows: Position,
    publication: Publication,
) -> PeerFrame {
    let plain = follows.epoch == publication.epoch && follows.offset + 1 == publication.offset;
    let follows = (!plain).then_some(follows);
    PeerFrame::Deliver { slot, channel: channel.clone(), follows, publication }
}
