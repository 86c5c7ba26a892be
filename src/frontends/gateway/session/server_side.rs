//! Server-side subscriptions, which come from the client's token, its user's record, or a control command of the server
//! API.
use bytes::Bytes;

use orbweb_centrifuge::{Content, Push, SubscribeResult};
use orbweb_delivery::event::{Recover, Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Publication;
use orbweb_protocol::peer::Subscribed;

use super::subscribe::position_before;
use super::subscription::{can_recover, has_expiry};
use super::{
    ClientSubscription, CommandRefusal, Context, Effects, ExpectedReply, LastPublication,
    NewSubscription, OutboundRequest, Phase, Session, SubscribeParams, SubscriptionKind,
    SubscriptionState, namespace_of,
};
use crate::token::Grant;

/// The result of a server-side subscription, for the connect reply or a push.
#[derive(Debug)]
pub(super) struct ServerSideResult {
    pub(super) channel: Channel,
    pub(super) from: Recover,
    pub(super) position: Option<Position>,
    pub(super) was_recovering: bool,
    pub(super) recovered: bool,
    pub(super) publications: Vec<Publication>,
    pub(super) data: Bytes,
}

impl ServerSideResult {
    /// Notifies the client of a subscription that became ready after the connect reply.
    fn send_late(&self, effects: &mut Effects) {
        let channel = self.channel.as_str();
        let is_announced = match self.from {
            Recover::From(_) if !self.recovered => {
                // The connect reply wrongly reported that the client had missed nothing.
                effects.close = Some(DisconnectCode::InsufficientState);
                return;
            }
            Recover::From(from) => self.position.is_some_and(|latest| latest.epoch == from.epoch),
            Recover::No | Recover::Offset(_) | Recover::Unknown => false,
        };
        if !is_announced {
            let position = position_before(self.position, &self.publications);
            let (data, publications) = (&*self.data, &*self.publications);
            let result =
                SubscribeResult { position, data, publications, ..SubscribeResult::default() };
            effects.push(&Push::Subscribe { channel, result });
        }
        effects.push_all(&self.channel, &self.publications, Content::Full);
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
        last_publication: LastPublication,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let is_configured = ctx.rules.channels.of(channel).is_some();
        if self.subscriptions.all.get(channel).is_some() || !is_configured {
            return;
        }
        effects.expiry_changed |= has_expiry(grant.as_deref());
        let state = SubscriptionState::NotReady {
            params: Box::new(SubscribeParams { from, delivery_options: None, last_publication }),
        };
        let subscription = ClientSubscription { state, kind: SubscriptionKind::ServerSide, grant };
        self.subscriptions.all.insert(channel.clone(), subscription);
        if self.request_server_side(channel, from, last_publication, ctx, effects).is_err() {
            effects.needs_retry = true;
        } else if let Phase::Connecting(connecting) = &mut self.phase {
            connecting.pending += 1;
            connecting.wants_last |= last_publication == LastPublication::Wanted;
        }
    }

    /// Requests a server-side subscription that recovers from `from`.
    pub(super) fn request_server_side(
        &mut self,
        channel: &Channel,
        from: Recover,
        last_publication: LastPublication,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let namespace = namespace_of(channel, ctx)?;
        let attempt = self.subscriptions.next_attempt();
        let Some(subscription) = self.subscriptions.all.get_mut(channel) else { return Ok(()) };
        let request_kind = RequestKind::Subscribe {
            client: self.info.client,
            info: subscription.presence_info(&self.info, &namespace),
            recover: from,
        };
        let expected_reply = Some(ExpectedReply::ServerSide { channel: channel.clone(), attempt });
        let (channel, options) = (channel.clone(), namespace.options());
        let outbound = OutboundRequest { channel, options, kind: request_kind, expected_reply };
        self.requests.send(outbound, &ctx.rules.client_limits, effects)?;
        let params = Box::new(SubscribeParams { from, delivery_options: None, last_publication });
        subscription.state = SubscriptionState::Pending { attempt, params };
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
        let SubscriptionState::Pending { attempt: current, params } = &subscription.state else {
            return;
        };
        let (mut from, last_publication) = (params.from, params.last_publication);
        if *current != attempt {
            return;
        }
        let Reply::Subscribed(Subscribed { position, recovered, publications, user }) = reply
        else {
            // The subscription isn't ready, or its outcome is unknown. The client keeps its position until the retry.
            subscription.state = SubscriptionState::NotReady { params: params.clone() };
            effects.needs_retry = true;
            return self.complete_server_side(None, ctx, effects);
        };
        let namespace = ctx.rules.namespace(&channel);
        let recoverable =
            namespace.is_some_and(|it| can_recover(subscription.grant.as_deref(), &it));
        let position = position.filter(|_| recoverable);
        if last_publication == LastPublication::Wanted
            && self.request_last_publication(&channel, position, ctx, effects)
        {
            return;
        }
        if last_publication == LastPublication::Requested {
            // The client sees this as a new subscription, not as a recovery.
            from = Recover::No;
        }
        let Some(subscription) = self.subscriptions.all.get_mut(&channel) else { return };
        subscription.state = SubscriptionState::Active;
        let data = subscription.data(&user);
        let new_subscription = NewSubscription {
            channel: channel.clone(),
            kind: SubscriptionKind::ServerSide,
            delivery_options: None,
        };
        effects.subscribed.push(new_subscription);
        if let Some(channels) = user.channels()
            && Channel::inbox(&self.info.user).as_ref() == Ok(&channel)
        {
            self.apply_revocations(user.revoked(), ctx, effects);
            if effects.close.is_some() {
                return;
            }
            self.apply_record(channels, ctx, effects);
        }
        let was_recovering = from != Recover::No;
        let recovered = recovered && was_recovering;
        // After the connect reply, a gap closes the connection. The client must reconnect with its old position, so
        // that it learns about the gap.
        let is_late_gap = matches!(from, Recover::From(_)) && !recovered && !self.is_connecting();
        if let Some((sse_cursor, position)) = self.sse_cursor.as_mut().zip(position)
            && !is_late_gap
        {
            sse_cursor.insert(&channel, position);
        }
        let subscribed = ServerSideResult {
            channel,
            from,
            position,
            was_recovering,
            recovered,
            publications,
            data,
        };
        self.complete_server_side(Some(subscribed), ctx, effects);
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
        let not_ready =
            self.subscriptions.not_ready().map(|(it, params)| (it.clone(), params.clone()));
        for (channel, SubscribeParams { from, last_publication, .. }) in
            not_ready.collect::<Vec<_>>()
        {
            // The clients of a dialect request these subscriptions themselves, so rate limits apply.
            let is_limited =
                self.dialect.is_some() && self.quota.count_subscription(channel.as_str()).is_err();
            if is_limited
                || self.request_server_side(&channel, from, last_publication, ctx, effects).is_err()
            {
                effects.needs_retry = true;
            }
        }
    }
}
