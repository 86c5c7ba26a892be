//! Requests from requesters to a slot's owner: operations, queries and interest. This file decides whether a request is
//! served at once or waits.
mod backup;
mod interest;
mod operations;
mod queries;
mod removal;
mod subscribe;
mod transient;

use std::sync::Arc;

use super::node_state::{SlotContext, unpark};
use super::output::Output;
use super::owned::{OwnedSlot, OwnerState};
use super::parked::OwnerRequest;
use super::values::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Position, Slot};
use orbweb_protocol::message::{Message, OperationId, Publication};
use orbweb_protocol::peer::{Lane, Operation, OperationBody, PeerFrame, Query, Response};
use orbweb_replication::CommitRule;

/// A response, or the position that must be committed before there is one.
enum QueryResult {
    Ready(Response),
    AfterCommit(Position),
}

impl From<ErrorCode> for QueryResult {
    fn from(code: ErrorCode) -> Self {
        Self::Ready(Response::Failed(code))
    }
}

impl OwnerState {
    /// Sends an ephemeral publication, which no history stores, to the requesters that have subscribers.
    pub(super) fn fan_out(
        &self,
        slot: Slot,
        channel: Channel,
        message: Arc<Message>,
        out: &mut Output,
    ) {
        let requesters = self.requesters(&channel);
        let frame = PeerFrame::Ephemeral { slot, channel, message };
        out.send_all(&requesters, Lane::Data, frame);
    }
}

impl OwnedSlot<'_> {
    /// Whether another node may know a position that this node doesn't: a node that was missing when the slot was won,
    /// or one that has returned since and may have kept serving on its own.
    pub(crate) fn peers_may_be_ahead(&self, cx: &SlotContext<'_>) -> bool {
        let has_returned = cx.node.departures.has_recent_rejoin(cx.now);
        has_returned && !is_disabled(Rule::NoGapWhileIncomplete) || self.may_miss_replica(cx.now)
    }

    /// Whether another node may know a position that a requester sent and that this owner doesn't know. That is also
    /// possible if the requester, or the owner that has assigned the position, was unreachable and sends frames again,
    /// but isn't in the cluster state yet: it may come from a side of a partition that kept serving on its own.
    pub(crate) fn peers_or_sender_may_be_ahead(
        &self,
        requester: Incarnation,
        position: Option<Position>,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        let mut sources = position.map(|it| it.epoch.epoch.owner).into_iter().chain([requester]);
        let is_returning = sources.any(|node| cx.node.departures.may_have_diverged(node, cx.now));
        is_returning && !is_disabled(Rule::NoGapWhileIncomplete) || self.peers_may_be_ahead(cx)
    }

    /// Serves a request, or makes it wait: behind earlier requests of its sender, or until another node has confirmed
    /// that this node still owns the slot.
    pub(crate) fn handle_request(&mut self, request: OwnerRequest, cx: &mut SlotContext<'_>) {
        // The read lease is checked here, when the request arrives. It isn't checked again after the request has waited
        // for a commit, because the response must be sent before anything that is committed later.
        let must_wait = cx.node.app.parked.has_earlier_request(self.id, &request)
            || match &request.frame {
                // This only fans out a message, and reads nothing.
                PeerFrame::Query { query, .. } if query.is_at_most_once() => false,
                // This reads nothing either: the worker takes its job with an operation.
                PeerFrame::Query { query: Query::Values(query), .. } if query.is_wait() => false,
                PeerFrame::Query { query: Query::Values(query), .. } => {
                    let mut values = OwnedValues(self);
                    !values.accepts_reads(query.keys(), request.received_at, cx)
                        && !values.awaits_failed_disk(cx)
                }
                PeerFrame::Query { query: Query::Export(_), .. } => {
                    !OwnedValues(self).accepts_reads(&[], request.received_at, cx)
                }
                PeerFrame::Operation(Operation {
                    body: OperationBody::Values(values),
                    number,
                    ..
                }) => {
                    let id = OperationId { requester: request.from, number: *number };
                    !self.owner.accepts_writes(self.id, cx)
                        || !self.owner.accepts_changes()
                        || !OwnedValues(self).accepts_writes(cx)
                        || OwnedValues(self).awaits_script(id, &values.request, cx)
                }
                PeerFrame::Query { query: Query::Subscribe { .. }, channel, .. }
                    if channel.inbox_user().is_some() =>
                {
                    !self.ensure_record_lease(request.received_at, cx)
                }
                PeerFrame::Query { .. } => !self.owner.ensure_lease(
                    CommitRule::AnyReplicas,
                    self.id,
                    request.received_at,
                    cx,
                ),
                PeerFrame::Operation(operation) => {
                    !self.owner.accepts_writes(self.id, cx)
                        || match operation.body.revocation_ttl_ms() {
                            Some(ttl_ms) => !OwnedValues(self).accepts_revocation(ttl_ms, cx),
                            None => OwnedValues(self).lacks_spare_indexes(cx),
                        }
                }
                _ => false,
            };
        if must_wait {
            return cx.node.app.parked.park(self.id, request, cx.out);
        }
        if let Some(request) = self.defer_until_committed(request, cx.out) {
            self.serve(request, cx);
        }
    }

    /// Serves the parked requests, in order.
    pub(super) fn serve_parked(&mut self, cx: &mut SlotContext<'_>) {
        // Parked requests wait while this node may not serve, as new ones do. Otherwise it would acknowledge the retry of
        // a write that has too few replicas left.
        if cx.node.cluster.required_replicas() == 0 {
            return;
        }

        for request in unpark(self.id, cx.node) {
            self.handle_request(request, cx);
        }
    }

    pub(super) fn serve(&mut self, request: OwnerRequest, cx: &mut SlotContext<'_>) {
        let from = request.from;
        match request.frame {
            PeerFrame::Operation(operation) => self.handle_operation(from, operation, cx),
            PeerFrame::Query { .. } => self.handle_query(request, cx),
            PeerFrame::Unsubscribe { channel, client, detach, .. } => {
                let subscribers = self.state.subscribers.as_mut();
                let left = subscribers.map(|it| it.unsubscribe(from, &channel, client, detach));
                self.presence().broadcast(left.into_iter().flatten(), false, cx);
                self.presence().sync_status(&channel, cx);
            }
            PeerFrame::Interest { interest, span } => {
                self.replace_interest(from, interest.channels, &span, cx);
            }
            other => unreachable!("not a request: {other:?}"),
        }
    }
}

/// The frame that delivers a publication to requesters.
pub(super) fn delivery_frame(
    slot: Slot,
    channel: &Channel,
    previous: Position,
    publication: Publication,
) -> PeerFrame {
    let is_consecutive =
        previous.epoch == publication.epoch && previous.offset + 1 == publication.offset;
    let previous = (!is_consecutive).then_some(previous);
    PeerFrame::Deliver { slot, channel: channel.clone(), previous, publication }
}
