//! Fan-out: queues a delivery for all local subscribers of its channel.
use crate::backlog::DropPolicy;
use crate::mutant::{Rule, is_disabled};
use orbweb_centrifuge::{Content, PublicationFields, Push, SubscribeResult};
use orbweb_client::mailbox::SharedDelivery;
use orbweb_client::traces::SpanKind;
use orbweb_delivery::event::{DeliveryBody, RemoteRequestId, RequestKind};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Message;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector};

use super::latency::LatencySample;
use super::outgoing::OutgoingPush;
use super::subscriptions::{HubSubscriber, ShardSubscriptions};
use super::{Shard, large_channels};
use crate::connection::{Connection, ConnectionKey, WriteOutcome};
use crate::session::{Skip, SubscriptionKind};
use crate::socket::Socket;
use crate::wire::WireFormat;

impl<S: Socket> Shard<S> {
    pub(super) fn deliver(&mut self, delivery: &SharedDelivery) {
        let (channel, frames) = (&delivery.channel, delivery.frames());
        match &delivery.body {
            DeliveryBody::Publication {
                message,
                position,
                new_epoch_after,
                include_epoch: announces_epoch,
            } => {
                let span = self.rules.tracer.start_child_span(message, SpanKind::Deliver, channel);
                let subscribers = if new_epoch_after.is_some() && !is_disabled(Rule::ReportEpoch) {
                    self.restart_replays(channel);
                    self.deliver_new_epoch(channel, message, *position)
                } else {
                    let drop_policy = self.subscriptions.drop_policy(channel, &self.rules);
                    let without_epoch =
                        publication_push(channel, message, *position, false).shared(frames);
                    let include_epoch = *announces_epoch && !is_disabled(Rule::ReportEpoch);
                    let with_epoch =
                        include_epoch.then(|| publication_push(channel, message, *position, true));
                    self.fan_out(channel, *position, |it| match &with_epoch {
                        Some(push) if it.kind == SubscriptionKind::EpochAware => {
                            Some((push, DropPolicy::KEEP))
                        }
                        _ => Some((&without_epoch, drop_policy)),
                    })
                };
                self.members.record_event(channel, message, *position);
                self.replays.record_delivery(channel, *position);
                self.await_receipts(channel, *position);
                if subscribers > 0 {
                    self.subscriptions.filters.update_delta_base(channel, message);
                    let sample = LatencySample { received_ms: message.time_ms, span };
                    let size_class = large_channels::size_class_of(subscribers);
                    self.queue.latency.track(sample, size_class, &self.queue.large_channels);
                }
            }
            DeliveryBody::PositionAdvanced { position, last_delivered } => {
                if let Some(from) = *last_delivered {
                    self.record_skip(channel, Skip { from, to: *position });
                }
                self.restart_replays(channel);
                let push = position_push(channel, Some(*position));
                self.fan_out(channel, Some(*position), |it| {
                    (it.kind == SubscriptionKind::ServerSide).then_some((&push, DropPolicy::KEEP))
                });
                self.invalidate_subscriptions(channel, |kind| {
                    kind == SubscriptionKind::Resubscribing
                });
                self.await_receipts(channel, Some(*position));
            }
            DeliveryBody::Join(info) | DeliveryBody::Leave(info) => {
                let name = channel.as_str();
                let push = match &delivery.body {
                    DeliveryBody::Join(_) => Push::Join { channel: name, info },
                    _ => Push::Leave { channel: name, info },
                };
                let push = OutgoingPush::new(push, 0).shared(frames);
                let is_join = matches!(delivery.body, DeliveryBody::Join(_));
                let user_changed = self.members.apply_change(channel, info, is_join);
                self.fan_out(channel, None, |it| {
                    (!it.mutes_join_leave && (user_changed || it.wire != WireFormat::Dialect))
                        .then_some((&push, DropPolicy::KEEP))
                });
            }
            DeliveryBody::Record(user) => {
                for key in self
                    .connections
                    .subscriber_keys(self.subscriptions.hub.subscribers(channel), |_| true)
                {
                    self.with_session(key, |it, ctx, effects| it.apply_record(user, ctx, effects));
                }
            }
            // The state machines expect a response to a control command, even if the connections have just closed.
            DeliveryBody::Control { remote_id: request_id, selection, action } => {
                self.execute_control_command(channel, *request_id, selection, action)
            }
            DeliveryBody::StreamLost => {
                for key in self
                    .connections
                    .subscriber_keys(self.subscriptions.hub.subscribers(channel), |kind| {
                        kind == SubscriptionKind::ServerSide
                    })
                {
                    self.close(key, DisconnectCode::InsufficientState, "");
                }
                self.invalidate_subscriptions(channel, |kind| kind != SubscriptionKind::ServerSide);
                self.close_pending_members(channel, |_| true);
            }
        }
    }

    /// Delivers the first publication of a new epoch. Each client learns the epoch in the way that its SDK supports.
    /// Clients that must resubscribe to learn it get nothing until then. Returns the total number of subscribers.
    fn deliver_new_epoch(
        &mut self,
        channel: &Channel,
        message: &Message,
        position: Option<Position>,
    ) -> usize {
        let without_epoch = publication_push(channel, message, position, false);
        let with_epoch = publication_push(channel, message, position, true);
        // Don't reuse the clients' current offset: if their branch has diverged, it may cover publications that they
        // missed.
        let before = position
            .map(|position| Position { offset: position.offset.saturating_sub(1), ..position });
        let subscribe = position_push(channel, before);
        self.fan_out(channel, None, |it| {
            (it.kind == SubscriptionKind::ServerSide).then_some((&subscribe, DropPolicy::KEEP))
        });
        let drop_policy = self.subscriptions.drop_policy(channel, &self.rules);
        let subscribers = self.fan_out(channel, position, |it| match it.kind {
            SubscriptionKind::Plain | SubscriptionKind::ServerSide => {
                Some((&without_epoch, drop_policy))
            }
            // Without the epoch, the client would attribute later publications to the old one.
            SubscriptionKind::EpochAware => Some((&with_epoch, DropPolicy::KEEP)),
            SubscriptionKind::Resubscribing => None,
        });
        self.invalidate_subscriptions(channel, |kind| kind == SubscriptionKind::Resubscribing);
        subscribers
    }

    /// Records a skip for the clients that learn their position only from the next publication.
    fn record_skip(&mut self, channel: &Channel, skip: Skip) {
        let subscribers = self.subscriptions.hub.subscribers(channel);
        let is_epoch_aware = |kind| kind == SubscriptionKind::EpochAware;
        for key in self.connections.subscriber_keys(subscribers, is_epoch_aware) {
            if let Some(connection) = self.connections.get_open(key) {
                connection.session.subscriptions.set_skip(channel, Some(skip));
            }
        }
    }

    /// Executes a control command on the user's connections, and reports the affected connections to the state
    /// machines.
    fn execute_control_command(
        &mut self,
        inbox: &Channel,
        request_id: RemoteRequestId,
        selection: &ConnectionSelector,
        action: &ConnectionAction,
    ) {
        let mut connections = Vec::new();
        let keys = match inbox.is_anonymous() {
            true => self.connections.keys(|Connection { session, .. }| {
                session.has_alias(selection)
                    || session.is_anonymous() && session.is_selected(selection)
            }),
            false => self
                .connections
                .subscriber_keys(self.subscriptions.hub.subscribers(inbox), |_| true),
        };
        for key in keys {
            let Some(connection) = self.connections.get_mut(key) else { continue };
            let (mut result, unread_bytes) = (None, connection.backlog.bytes());
            self.with_session(key, |session, ctx, effects| {
                result =
                    session.execute_control_command(selection, action, unread_bytes, ctx, effects);
                let changes_expiry =
                    matches!(action, ConnectionAction::Refresh(_) | ConnectionAction::Renew { .. });
                effects.expiry_changed |= result.is_some() && changes_expiry;
            });
            if let (Some(_), ConnectionAction::Close { code, reason }) = (&result, action) {
                self.close_with(key, *code, reason);
            }
            connections.extend(result);
        }
        let request_kind = RequestKind::ControlDone { remote_id: request_id, connections };
        self.requests.notify(inbox.clone(), ChannelOptions::default(), request_kind);
    }

    /// Invalidates the subscriptions of the matching kinds, so that their clients resubscribe.
    fn invalidate_subscriptions(
        &mut self,
        channel: &Channel,
        predicate: impl Fn(SubscriptionKind) -> bool,
    ) {
        for key in
            self.connections.subscriber_keys(self.subscriptions.hub.subscribers(channel), predicate)
        {
            self.invalidate_subscription(key, channel);
        }
    }

    /// Invalidates a client-side subscription, so that its client resubscribes.
    pub(super) fn invalidate_subscription(&mut self, key: ConnectionKey, channel: &Channel) {
        self.with_session(key, |session, ctx, effects| {
            session.subscriptions.invalidate(channel, session.info.client, ctx, effects);
        });
        self.resubscribes.push(key, channel.clone());
    }

    /// Queues the selected push for each subscriber, framed for its transport. The shard writes the frames at the end
    /// of the batch, or in time slices for a large channel. `position` is the subscribers' new position, if it changes.
    /// Returns the total number of subscribers.
    pub(super) fn fan_out<'p>(
        &mut self,
        channel: &Channel,
        position: Option<Position>,
        push: impl Fn(&HubSubscriber) -> Option<(&'p OutgoingPush<'p>, DropPolicy)>,
    ) -> usize {
        let (mut delivered, mut superseded) = (0, 0);
        let mut full = Vec::new();
        let ShardSubscriptions { hub, filters, .. } = &mut self.subscriptions;
        let subscribers = hub.subscribers(channel);
        let (count, size_class) =
            (subscribers.len(), large_channels::size_class_of(subscribers.len()));
        for (index, subscriber) in subscribers {
            if subscriber.is_replaying && position.is_some() {
                continue;
            }
            let Some((push, drop_policy)) = push(subscriber) else { continue };
            let Some(connection) = self.connections.slab.get_mut(*index) else { continue };
            let HubSubscriber { wire, filter_id, .. } = *subscriber;
            let translated;
            let (frame, drop_policy) = match filter_id {
                None if wire == WireFormat::Dialect => {
                    translated = push.translated(&connection.session);
                    let Some(frame) = translated.as_deref() else { continue };
                    (frame, drop_policy)
                }
                None => (push.frame(wire), drop_policy),
                Some(filter_id) => {
                    match filters.frame(filter_id, channel, push, drop_policy, wire) {
                        Some(selected) => selected,
                        None => continue,
                    }
                }
            };
            delivered += 1;
            let is_blocked = connection.writer.is_some();
            if is_blocked || connection.pre_connect.is_some() {
                self.unsent.track(frame);
            }
            if is_blocked && drop_policy.is_keep_latest() {
                superseded += connection.backlog.drop_superseded(drop_policy);
            }
            if connection.delivery_backlog().try_push(frame.clone(), drop_policy).is_err() {
                full.push((connection.key, frame.clone(), drop_policy));
                continue;
            }
            if wire == WireFormat::UniSse {
                advance_position(connection, channel, position);
            }
            self.queue.push_subscriber(connection, size_class);
        }
        self.stats.deliveries.add(delivered);
        if superseded > 0 {
            self.stats.dropped_replaced.add(superseded as u64);
        }
        for (key, frame, drop_policy) in full {
            // One batch can exceed the backlog limit, even for a fast client.
            while self.write(key) == WriteOutcome::Partial {}
            self.push(key, frame, drop_policy);
            if let Some(connection) = self.connections.get_open(key) {
                advance_position(connection, channel, position);
            }
        }
        count
    }
}

/// Advances the position of an `EventSource` client. Call this only after the push is in its backlog: the position may
/// be sent at any time, and the client would never recover a push that was queued after it.
fn advance_position<S>(
    connection: &mut Connection<S>,
    channel: &Channel,
    position: Option<Position>,
) {
    if let Some((sse_cursor, position)) = connection.session.sse_cursor.as_mut().zip(position) {
        sse_cursor.advance(channel, position);
    }
}

pub(super) fn publication_push<'a>(
    channel: &'a Channel,
    message: &'a Message,
    position: Option<Position>,
    announces_epoch: bool,
) -> OutgoingPush<'a> {
    let publication = PublicationFields {
        message,
        offset: position.map_or(0, |position| position.offset),
        epoch: position.filter(|_| announces_epoch).map(|position| position.epoch),
        content: Content::Full,
    };
    let channel = channel.as_str();
    OutgoingPush::new(
        Push::Publication { channel, publication },
        channel.len() + message.data.len(),
    )
}

/// Builds the push that sends a client its position in a server-side subscription.
fn position_push(channel: &Channel, position: Option<Position>) -> OutgoingPush<'_> {
    let result = SubscribeResult { position, ..SubscribeResult::default() };
    OutgoingPush::new(Push::Subscribe { channel: channel.as_str(), result }, 0)
}
