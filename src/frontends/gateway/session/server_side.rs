//! Server-side subscriptions, which come from the client's token, its user's record, or a control command of the server
//! API.
use bytes::Bytes;

use crate::rules::Rules;
use orbweb_centrifuge::{Content, Push, SubscribeResult};
use orbweb_delivery::event::{Recover, Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::DisconnectCode;

use super::late_start::LateStart;
use super::recovery::Recovery;
use super::subscribe::REPLACED;
use super::subscription::{can_recover, has_expiry};
use super::{
    ClientSubscription, CommandRefusal, Context, DeliveryOptions, Effects, ExpectedReply,
    NewSubscription, OutboundRequest, Phase, Session, Start, SubscribeParams, SubscriptionKind,
    SubscriptionState, namespace_of,
};
use crate::token::Grant;

/// The result of a server-side subscription, for the connect reply or a push.
#[derive(Debug)]
pub(super) struct ServerSideResult {
    pub(super) channel: Channel,
    pub(super) from: Recover,
    pub(super) recovery: Recovery,
    pub(super) data: Bytes,
}

impl ServerSideResult {
    /// Notifies the client of a subscription that became ready after the connect reply.
    fn send_late(&self, effects: &mut Effects) {
        let channel = self.channel.as_str();
        let Recovery { position, recovered, ref publications, .. } = self.recovery;
        let is_announced = match self.from {
            Recover::From(_) if !recovered => {
                // The connect reply wrongly reported that the client had missed nothing.
                effects.close = Some(DisconnectCode::InsufficientState);
                return;
            }
            Recover::From(from) => position.is_some_and(|it| it.epoch == from.epoch),
            _ => false,
        };
        if !is_announced {
            let data = &*self.data;
            let result =
                SubscribeResult { position, data, publications, ..SubscribeResult::default() };
            effects.push(&Push::Subscribe { channel, result });
        }
        effects.push_all(&self.channel, publications, Content::Full);
    }
}

impl Session {
    /// Starts a server-side subscription, unless the client is already subscribed to the channel. If the request can't
    /// be sent now, the session retries later.
    pub(super) fn start_server_side(
        &mut self,
        channel: &Channel,
        grant: Option<Box<Grant>>,
        from: Recover,
        start: Start,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let is_configured = ctx.rules.channels.of(channel).is_some();
        if self.subscriptions.all.get(channel).is_some() || !is_configured {
            return;
        }
        effects.expiry_changed |= has_expiry(grant.as_deref());
        let params = Box::new(self.server_side_params(channel, grant.as_deref(), from, start, ctx));
        let state = SubscriptionState::NotReady { params };
        let subscription = ClientSubscription { state, kind: SubscriptionKind::ServerSide, grant };
        self.subscriptions.all.insert(channel.clone(), subscription);
        if self.request_server_side(channel, None, ctx, effects).is_err() {
            effects.needs_retry = true;
        } else if let Phase::Connecting(connecting) = &mut self.phase {
            connecting.pending += 1;
            connecting.wants_last |= start == Start::Last;
        }
    }

    /// Combines the start that the client or the record asks for with the channel's options and the grant.
    pub(super) fn server_side_params(
        &self,
        channel: &Channel,
        grant: Option<&Grant>,
        from: Recover,
        start: Start,
        ctx: Context<'_>,
    ) -> SubscribeParams {
        let delivery_options = DeliveryOptions::from_grant(grant, ctx);
        if from == Recover::From(REPLACED) {
            return SubscribeParams { from: Recover::No, delivery_options, start: Start::Client };
        }
        let recoverable = ctx.rules.channels.of(channel).filter(|it| can_recover(grant, it));
        let start = match recoverable.map(Start::default_in) {
            None => Start::Client,
            Some(_) if self.dialect.is_some() && start != Start::Last => Start::Client,
            Some(Start::Last) => Start::Last,
            Some(_) if self.confirms_receipts(channel, ctx.rules) => Start::Unread,
            Some(_) => start,
        };
        SubscribeParams { from, delivery_options, start }
    }

    /// Whether the channel is an inbox whose messages wait until a connection like this one has received them.
    pub(crate) fn confirms_receipts(&self, channel: &Channel, rules: &Rules) -> bool {
        rules.offline_messages && self.dialect.is_none() && channel.inbox_user().is_some()
    }

    /// Makes the pending subscriptions that would start with their owner's response start at the current time.
    pub(super) fn start_pending_from_now(&mut self, ctx: Context<'_>) {
        for (channel, ClientSubscription { state, grant, .. }) in &mut self.subscriptions.all {
            if let SubscriptionState::NotReady { params }
            | SubscriptionState::Pending { params, .. } = state
                && params.recover() == Recover::No
                && self.dialect.is_none()
                && ctx.rules.namespace(channel).is_some_and(|it| can_recover(grant.as_deref(), &it))
            {
                params.start = Start::ReportedAt(ctx.unix_ms);
            }
        }
    }

    /// Requests a server-side subscription that isn't ready, or sends a `read` that must precede it.
    fn request_server_side(
        &mut self,
        channel: &Channel,
        read: Option<RequestKind>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let namespace = namespace_of(channel, ctx)?;
        let attempt = self.subscriptions.next_attempt();
        let subscription =
            self.subscriptions.all.get_mut(channel).expect("the caller has the subscription");
        let SubscriptionState::NotReady { params } = &subscription.state else {
            unreachable!("the subscription was requested already: {subscription:?}");
        };
        let request_kind = read.unwrap_or_else(|| RequestKind::Subscribe {
            client: self.info.client,
            info: subscription.presence_info(&self.info, &namespace),
            recover: params.recover(),
        });
        let expected_reply = Some(ExpectedReply::ServerSide { channel: channel.clone(), attempt });
        let (channel, options) = (channel.clone(), namespace.options());
        let outbound = OutboundRequest { channel, options, kind: request_kind, expected_reply };
        self.requests.send(outbound, &ctx.rules.client_limits, effects)?;
        subscription.state = SubscriptionState::Pending { attempt, params: params.clone() };
        Ok(())
    }

    pub(super) fn handle_server_side_reply(
        &mut self,
        channel: Channel,
        attempt: u64,
        reply: Reply,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(subscription) = self.subscriptions.all.get_mut(&channel) else { return };
        let SubscriptionState::Pending { attempt: current, params } = &mut subscription.state
        else {
            return;
        };

        if *current != attempt {
            return;
        }
        if let Start::ReportedAt(time_ms) = params.start
            && let Some(next) = LateStart::after(&reply, time_ms)
        {
            let read = match next {
                LateStart::Read(read) => Some(read),
                LateStart::Subscribe(start) => {
                    params.start = start;
                    None
                }
            };
            subscription.state = SubscriptionState::NotReady { params: params.clone() };
            effects.needs_retry |= self.request_server_side(&channel, read, ctx, effects).is_err();
            return;
        }
        let Reply::Subscribed(mut subscribed) = reply else {
            // The subscription isn't ready, or its outcome is unknown. The client keeps its position until the retry.
            subscription.state = SubscriptionState::NotReady { params: params.clone() };
            effects.needs_retry = true;
            return self.complete_server_side(None, ctx, effects);
        };
        if params.rewind_if_lost(&subscribed) {
            subscription.state = SubscriptionState::NotReady { params: params.clone() };
            effects.needs_retry |= self.request_server_side(&channel, None, ctx, effects).is_err();
            return;
        }

        let namespace = ctx.rules.namespace(&channel);
        let recoverable =
            namespace.is_some_and(|it| can_recover(subscription.grant.as_deref(), &it));
        subscribed.position.take_if(|_| !recoverable);
        let (from, user) = (params.from, std::mem::take(&mut subscribed.user));
        let recovery = params.recovery(subscribed, &channel, &self.info.user, ctx);
        effects.subscribed.push(NewSubscription {
            channel: channel.clone(),
            kind: SubscriptionKind::ServerSide,
            delivery_options: params.delivery_options.clone(),
            replay: recovery.replay,
        });
        subscription.state = SubscriptionState::Active;
        let data = subscription.data(&user);
        let is_own_inbox = Channel::inbox(&self.info.user).as_ref() == Ok(&channel);
        if is_own_inbox {
            self.apply_subscriptions(&user, ctx, effects);
            if effects.close.is_some() {
                return;
            }
        }
        // After the connect reply, a gap closes the connection. The client must reconnect with its old position, so
        // that it learns about the gap.
        let is_late_gap =
            matches!(from, Recover::From(_)) && !recovery.recovered && !self.is_connecting();
        if let Some(reached) = recovery.reached.filter(|_| !is_late_gap) {
            if let Some(sse_cursor) = &mut self.sse_cursor {
                sse_cursor.insert(&channel, reached);
            }
            if !recovery.publications.is_empty() && self.confirms_receipts(&channel, ctx.rules) {
                effects.inbox_position = Some(reached);
            }
        }
        self.complete_server_side(
            Some(ServerSideResult { channel, from, recovery, data }),
            ctx,
            effects,
        );
        if is_own_inbox {
            self.apply_attributes(&user, ctx, effects);
        }
    }

    /// Adds the result of a server-side subscription to the connect reply, or pushes it if that reply was already sent.
    fn complete_server_side(
        &mut self,
        ready: Option<ServerSideResult>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        if let Phase::Connecting(connecting) = &mut self.phase {
            connecting.pending -= 1;
            connecting.ready.extend(ready);
            self.finish_connect_if_ready(ctx, effects);
        } else if let Some(late) = ready {
            late.send_late(effects);
        }
    }

    /// Retries the server-side subscriptions that weren't ready.
    pub(crate) fn retry_not_ready(&mut self, ctx: Context<'_>, effects: &mut Effects) {
        let not_ready: Vec<Channel> = self.subscriptions.not_ready().cloned().collect();
        for channel in not_ready {
            // The clients of a dialect request these subscriptions themselves, so rate limits apply.
            let is_limited =
                self.dialect.is_some() && self.quota.count_subscription(channel.as_str()).is_err();
            if is_limited || self.request_server_side(&channel, None, ctx, effects).is_err() {
                effects.needs_retry = true;
            }
        }
    }
}
