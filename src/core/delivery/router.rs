//! The router sends requests of local clients to the owners of their channels, and deliveries from the owners to the
//! shards with subscribers. It retries when an owner changes or doesn't respond. This file only dispatches each event
//! to the responsible submodule.
mod anti_entropy;
mod await_applied;
mod context;
mod control;
mod members;
mod positions;
mod queries;
mod reads;
mod responses;
mod scatter_gather;
mod search;
mod submit;
mod subscriptions;
mod users;

use bytes::Bytes;

use super::event::{
    Action, Delivery, DeliveryBody, RemoteRequestId, Request, RequestId, RequestKind,
};
use super::interest::{Interest, Interests};
use super::operations::{Destination, Operations, OperationsToSend};
use await_applied::ApplyWaits;
pub use context::Context;
use control::ControlCommands;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Incarnation, Position, Slot};
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::peer::{
    ControlCommand, ControlResult, Lane, MissedChannels, NumberedPublication, PeerFrame, Query,
    RangeTerm,
};
use orbweb_protocol::time::Millis;
use orbweb_protocol::time::{OWNER_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX};
use queries::{Purpose, Queries};
pub use queries::{QUERIES_MAX, QUERY_BYTES_MAX, QUERY_TIMEOUT_MS};
use reads::Reads;
use search::{SearchTarget, Searches};
use subscriptions::Subscriptions;

/// The delay before retrying a request to a node that responded that it isn't the owner, or isn't ready.
const NOT_OWNER_BACKOFF_MS: u64 = 50;

/// Routes requests to owners, and deliveries to shards.
#[derive(Debug, Default)]
pub struct Router {
    subscriptions: Subscriptions,
    pub(super) operations: Operations,
    pub(super) queries: Queries,
    reads: Reads,
    apply_waits: ApplyWaits,
    pub(super) control: ControlCommands,
    pub(super) searches: Searches,
}

impl Router {
    /// The channels that local clients subscribe to.
    pub fn interests(&self) -> &Interests {
        &self.subscriptions.interests
    }

    /// Sets the node's memory limit for retained data, in bytes.
    pub fn set_memory_limit(&mut self, bytes: u64) {
        self.operations.set_memory_limit(bytes);
        self.queries.set_memory_limit(bytes);
    }

    /// Whether no request is pending, except for operations and queries that started after this time.
    pub fn has_finished(&self, started_by: Millis) -> bool {
        self.operations.has_finished(started_by)
            && self.queries.has_finished(started_by)
            && self.apply_waits.is_idle()
            && self.control.is_idle()
            && self.searches.is_empty()
    }

    /// Replaces a pending write of values with one that changes nothing, here and at its owner.
    pub fn withdraw(&mut self, request: RequestId, slot: Slot, context: &mut Context<'_>) {
        if let Some(number) = self.operations.withdraw(request, slot)
            && let Some(owner) = self.operations.owner(slot)
        {
            self.operations.send_to(owner, slot, OperationsToSend::Only(number), context);
        }
    }

    /// Handles a request from a client or the server API.
    pub fn handle_request(&mut self, request: Request, context: &mut Context<'_>) {
        let Request { id, channel, options, kind } = request;
        let (kind, timeout_ms) = match kind {
            RequestKind::OperationWithTimeout(body, timeout_ms) => {
                (RequestKind::Operation(body), timeout_ms)
            }
            RequestKind::ReadWithTimeout(query, timeout_ms) => {
                (RequestKind::Read(query), timeout_ms)
            }
            kind => (kind, OWNER_TIMEOUT_MS),
        };
        // An owner could execute a later retry a second time.
        let timeout_ms = timeout_ms.clamp(OWNER_TIMEOUT_MS, REQUEST_TIMEOUT_MS_MAX);

        let (subscriptions, queries) = (&mut self.subscriptions, &mut self.queries);
        let slot = match context.slot_for(&channel, &kind) {
            Ok(slot) => slot,
            Err(code) => return context.fail(id, code),
        };
        let to = Destination { slot, channel, options };
        match kind {
            RequestKind::Unsubscribe { client } => {
                subscriptions.unsubscribe(to.slot, to.channel, client, queries, context);
            }
            RequestKind::Operation(body) => {
                self.operations.submit(id, to, body, timeout_ms, context)
            }
            RequestKind::OperationWithTimeout(..) | RequestKind::ReadWithTimeout(..) => {
                unreachable!("unwrapped above")
            }
            RequestKind::Subscribe { client, info, recover } => {
                let info = info.or_else(|| client_info_for_webhooks(&to.channel, client, context));
                let query = Query::Subscribe { info, recover };
                subscriptions.subscribe(id, client, to, query, queries, context);
            }
            RequestKind::Read(query @ (Query::Values(_) | Query::Received(_))) => {
                match queries.submit(to, query, Purpose::Reply(id), context) {
                    Some(number) => queries.set_timeout(number, timeout_ms),
                    None => context.fail(id, ErrorCode::TooManyRequests),
                }
            }
            RequestKind::Read(query) => self.reads.read(Some(id), to, query, queries, context),
            RequestKind::Fanout(message) => {
                // It skips its channel's history. The router resends it only if an owner has reported that it didn't
                // accept it.
                queries.submit_or_fail(id, to, Query::Fanout(message), Purpose::Reply(id), context);
            }
            RequestKind::AwaitApplied(channel) => {
                let purpose = Purpose::AwaitApplied { request: id, channel };
                queries.submit_or_fail(id, to, Query::Requesters, purpose, context);
            }
            RequestKind::Barrier { remote_id } => {
                let interests = &subscriptions.interests;
                self.apply_waits.handle_barrier(id.shard, remote_id, interests, queries, context);
            }
            RequestKind::Control(command) => {
                self.control.submit(id, options, command, queries, context)
            }
            RequestKind::ControlDone { remote_id, connections } => {
                let interests = &self.subscriptions.interests;
                self.control.handle_shard_done(
                    id.shard,
                    remote_id,
                    connections,
                    interests,
                    context,
                );
            }
        }
    }

    /// Handles a frame from an owner. Returns the frame if it isn't for the router.
    pub fn handle(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        context: &mut Context<'_>,
    ) -> Option<PeerFrame> {
        let (subscriptions, queries) = (&mut self.subscriptions, &mut self.queries);
        match frame {
            PeerFrame::Result { slot, number, outcome } => {
                self.operations.handle_result(from, slot, number, outcome, context);
            }
            PeerFrame::Response { number, response } => {
                self.handle_response(from, number, response, context);
            }
            PeerFrame::InquiryReply(reply) => {
                self.operations.handle_inquiry_reply(from, &reply, context);
                queries.handle_inquiry_reply(from, &reply, context);
            }
            PeerFrame::Busy(slot) => {
                self.operations.extend_deadlines(slot, from, context.now);
                queries.extend_deadlines(slot, from, context.now);
            }
            PeerFrame::NotOwner { number, owner } => {
                queries.handle_not_owner(from, number, owner, context);
            }
            PeerFrame::Deliver { slot, channel, previous, publication } => {
                let previous = previous.unwrap_or(Position {
                    epoch: publication.epoch,
                    offset: publication.offset.saturating_sub(1),
                });
                subscriptions.deliver(slot, &channel, previous, publication, queries, context);
            }
            PeerFrame::Ephemeral { slot, channel, message } => {
                subscriptions.deliver_to_shards(
                    slot,
                    channel,
                    DeliveryBody::ephemeral(message),
                    context,
                );
            }
            PeerFrame::Presence { slot, channel, info, joined } => {
                subscriptions.handle_presence(slot, channel, info, joined, context);
            }
            PeerFrame::UserChanged { slot, channel } => {
                subscriptions.query_user_state(slot, &channel, queries, context);
            }
            PeerFrame::StreamLost { slot, channel } => {
                // Only the node to which this node has promised the slot can decide this. Otherwise, query the owner.
                if context.ownership.promised(slot).owner == from {
                    subscriptions.drop_subscribers(slot, channel, queries, context);
                } else {
                    subscriptions.catch_up(slot, &channel, queries, context);
                }
            }
            PeerFrame::DigestResponse { slots } => {
                for compared in slots {
                    subscriptions.compare_members(&compared, context);
                    subscriptions.handle_digest_response(from, compared, queries, context);
                    // These queries follow any interest that was just sent, so their responses include it.
                    self.reads.repair_members(subscriptions, queries, context);
                }
            }
            PeerFrame::WaitApplied { number, user, channel } => {
                let remote_id = RemoteRequestId { node: from, number };
                let interests = &subscriptions.interests;
                self.apply_waits
                    .handle_await_applied(remote_id, user, channel, interests, queries, context);
            }
            PeerFrame::Applied { number } => self.apply_waits.handle_applied(from, number, context),
            PeerFrame::ControlCommand { number, command } => {
                let remote_id = RemoteRequestId { node: from, number };
                let interests = &subscriptions.interests;
                match &*command {
                    ControlCommand::Connections { user, selector, action } => {
                        self.control
                            .handle_command(remote_id, user, selector, action, interests, context);
                    }
                    ControlCommand::Channels { pattern } => {
                        self.searches.find_channels(remote_id, pattern, interests, context);
                    }
                    ControlCommand::Keys(space) => {
                        let summary = context.ownership.key_summary(*space, context.now);
                        let result = ControlResult::Keys(Box::new(summary));
                        context.out.send(
                            from,
                            Lane::Data,
                            PeerFrame::ControlResult { number, result },
                        );
                    }
                    ControlCommand::Count => {
                        self.searches.start(
                            remote_id,
                            SearchTarget::Count(0, 0),
                            interests,
                            context,
                        );
                    }
                }
            }
            PeerFrame::ControlResult { number, result } => {
                self.control.handle_result(from, number, result, context);
            }
            other => return Some(other),
        }
        None
    }

    /// Delivers a publication without history to the channel's local subscribers.
    pub(super) fn deliver_ephemeral(
        &self,
        publication: NumberedPublication,
        actions: &mut Vec<Action>,
    ) {
        let NumberedPublication { slot, channel, message, .. } = publication;
        let shards = self.interests().get(slot, &channel).map(Interest::shards).unwrap_or_default();
        if !shards.is_empty() {
            let delivery = Delivery { channel, body: DeliveryBody::ephemeral(message) };
            actions.push(Action::Deliver { shards, delivery });
        }
    }

    /// Ends the local subscriptions of channels without history that lack publications. Their clients subscribe again.
    pub(super) fn handle_missed(&mut self, missed: MissedChannels, context: &mut Context<'_>) {
        let channels = match missed {
            MissedChannels::Listed(channels) => channels,
            MissedChannels::Any => {
                self.interests().iter_after(None).map(|(_, channel, _)| channel.clone()).collect()
            }
            MissedChannels::InSlots(slots) => {
                let all = self.interests().iter_after(None);
                let affected = all.filter(|(slot, ..)| slots.contains(slot));
                affected.map(|(_, channel, _)| channel.clone()).collect()
            }
        };

        for channel in channels {
            let slot = context.slot(&channel);
            let Some(interest) = self.interests().get(slot, &channel) else { continue };
            // The router repairs streams and online statuses by itself.
            if !interest.options.is_stream() && channel.status_user().is_none() {
                self.subscriptions.drop_subscribers(slot, channel, &mut self.queries, context);
            }
        }
    }

    /// Includes a slot in the next round of anti-entropy, because its owner sends publications that no client needs.
    pub(super) fn schedule_comparison(&mut self, slot: Slot) {
        self.subscriptions.anti_entropy.mark_reported(slot);
    }

    /// Whether [`Self::handle_owned`] may have something to send for these slots.
    pub fn awaits_owner(&self, ranges: &[RangeTerm]) -> bool {
        let reported = self.subscriptions.anti_entropy.reported_slots();
        let mut slots =
            self.operations.slots().into_iter().chain(self.queries.slots()).chain(reported);
        slots.any(|slot| ranges_contain(ranges, slot))
    }

    /// Sends the pending requests for these slots to their new owner.
    pub fn handle_owned(
        &mut self,
        from: Incarnation,
        ranges: &[RangeTerm],
        context: &mut Context<'_>,
    ) {
        let in_range = |slot: Slot| ranges_contain(ranges, slot);
        for slot in self.operations.slots().into_iter().filter(|slot| in_range(*slot)) {
            self.operations.retry(from, slot, OperationsToSend::From(0), context);
        }
        let Subscriptions { interests, anti_entropy, .. } = &self.subscriptions;
        anti_entropy.sync_new_owner(from, in_range, interests, context);
        self.queries.send_to(from, in_range, context);
    }

    /// Resends pending requests whose owner has changed, or whose owner is the `reconnected` node, which has a new
    /// link.
    pub fn reroute(&mut self, reconnected: Option<Incarnation>, context: &mut Context<'_>) {
        self.operations.reroute(reconnected, context);
        self.queries.reroute(reconnected, context);
        self.fail_queries(self.queries.sent_to_dead_nodes(context), context);
        if reconnected.is_some() {
            self.subscriptions.anti_entropy.restart();
        }
    }

    /// Advances a channel search.
    pub fn continue_search(&mut self, context: &mut Context<'_>) {
        self.searches.advance(&self.subscriptions.interests, context);
    }

    /// Retries and times out pending requests, and compares interest with the owners.
    pub fn tick(&mut self, context: &mut Context<'_>) {
        self.operations.tick(context);
        self.fail_queries(self.queries.timed_out(context.now), context);
        self.subscriptions.deliver_delayed_member_events(context);
        self.reads.repair_members(&mut self.subscriptions, &mut self.queries, context);
        let Subscriptions { interests, anti_entropy, .. } = &mut self.subscriptions;
        self.apply_waits.tick(interests, &mut self.queries, context);
        self.searches.tick(interests, context);
        self.control.tick(interests, context);
        self.reads.tick(&mut self.queries, context);
        self.queries.send_due(context);
        anti_entropy.tick(interests, &self.queries, context);
    }
}

fn ranges_contain(ranges: &[RangeTerm], slot: Slot) -> bool {
    ranges.iter().any(|range| range.slots.contains(slot))
}

/// The client information that the owner of an inbox needs if connection webhooks are enabled.
fn client_info_for_webhooks(
    channel: &Channel,
    client: ClientId,
    context: &Context<'_>,
) -> Option<ClientInfo> {
    if !context.ownership.reports_connections() {
        return None;
    }
    let (user, conn_info, chan_info) =
        (channel.inbox_user_id()?.into(), Bytes::new(), Bytes::new());
    Some(ClientInfo { user, client, conn_info, chan_info })
}
