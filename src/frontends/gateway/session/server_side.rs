//! Server-side subscriptions, which come from the client's token, its user's record, or a control command of the server
//! API.
use bytes::Bytes;

use crate::rules::Rules;
use orbweb_centrifuge::{Content, Push, SubscribeResult};
use orbweb_delivery::event::{Recover, Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::peer::{Query, Response, Subscribed};
use orbweb_protocol::removal::{LOG_OPTIONS, LOG_QUERY};

use super::recovery::{PendingReplay, Recovery};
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
    pub(super) recovery: Recovery,
    pub(super) data: Bytes,
}

impl ServerSideResult {
    /// Notifies the client of a subscription that has started after the connect reply.
    fn push(&self, effects: &mut Effects) {
        let Recovery { position, was_recovering, recovered, ref publications, .. } = self.recovery;
        let result = SubscribeResult {
            position,
            was_recovering,
            recovered,
            data: &self.data,
            publications,
            ..SubscribeResult::default()
        };
        effects.push(&Push::Subscribe { channel: self.channel.as_str(), result });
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
        let subscription = ClientSubscription::server_side(state, grant);
        self.subscriptions.all.insert(channel.clone(), subscription);

        effects.needs_retry |= self.request_server_side(channel, ctx, effects).is_err();
        if let Phase::Connecting(connecting) = &mut self.phase {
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
            Some(_) if matches!(start, Start::Unchecked(_)) => start,
            Some(_) if ctx.rules.offline_messages && self.is_own_inbox(channel) => Start::Unread,
            Some(_) if self.dialect.is_some() && start != Start::Last => Start::Client,
            Some(Start::Last) => Start::Last,
            Some(_) => start,
        };
        SubscribeParams { from, delivery_options, start }
    }

    /// Whether the channel is an inbox whose owner learns how far this connection has received it.
    pub(crate) fn confirms_receipts(&self, channel: &Channel, rules: &Rules) -> bool {
        rules.tracks_receipts() && self.is_own_inbox(channel)
    }

    /// Requests a server-side subscription that isn't ready, or the log of removals that it waits for.
    fn request_server_side(
        &mut self,
        channel: &Channel,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // The record may revoke the token. Until it arrives, the client must not appear in any channel.
        let awaits_record =
            matches!(&self.phase, Phase::Connecting(it) if it.awaits_record.is_some());
        if awaits_record && !self.is_own_inbox(channel) {
            return Ok(());
        }

        let namespace = namespace_of(channel, ctx)?;
        let attempt = self.subscriptions.next_attempt();
        let subscription =
            self.subscriptions.all.get_mut(channel).expect("the caller has the subscription");
        let SubscriptionState::NotReady { params } = &subscription.state else {
            unreachable!("the subscription was requested already: {subscription:?}");
        };
        let expected_reply = Some(ExpectedReply::ServerSide { channel: channel.clone(), attempt });
        let outbound = match params.start {
            Start::Unchecked(check) => OutboundRequest {
                channel: check.subject.log(),
                options: LOG_OPTIONS,
                kind: RequestKind::Read(Query::History(LOG_QUERY)),
                expected_reply,
            },
            _ => OutboundRequest {
                channel: channel.clone(),
                options: namespace.options(),
                kind: RequestKind::Subscribe {
                    client: self.info.client,
                    info: subscription.presence_info(&self.info, &namespace),
                    recover: params.recover(),
                },
                expected_reply,
            },
        };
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
        let is_own_inbox = self.is_own_inbox(&channel);
        let Some(subscription) = self.subscriptions.all.get_mut(&channel) else { return };
        let mut params = match &subscription.state {
            SubscriptionState::Pending { attempt: current, params } if *current == attempt => {
                params.clone()
            }
            _ => return,
        };

        if let (Start::Unchecked(check), Reply::Read(response)) = (params.start, &reply)
            && let Response::History { publications, .. } = &**response
        {
            check.apply(publications, &channel, &mut params);
            subscription.state = SubscriptionState::NotReady { params };
            effects.needs_retry |= self.request_server_side(&channel, ctx, effects).is_err();
            return;
        }

        match reply {
            // No session starts without its record, which has the revocations.
            Reply::Subscribed(subscribed)
                if !is_own_inbox || subscribed.user.channels().is_some() =>
            {
                if params.rewind_to_start(&subscribed) {
                    subscription.state = SubscriptionState::NotReady { params };
                    effects.needs_retry |=
                        self.request_server_side(&channel, ctx, effects).is_err();
                } else {
                    self.activate_server_side(channel, &params, subscribed, ctx, effects);
                }
            }
            failure => {
                subscription.state = SubscriptionState::NotReady { params };
                effects.needs_retry = true;
                if let (Phase::Connecting(connecting), Reply::Failed(code)) =
                    (&mut self.phase, failure)
                    && code.is_temporary()
                {
                    connecting.error = code;
                }
            }
        }
    }

    fn is_own_inbox(&self, channel: &Channel) -> bool {
        channel.inbox_user().is_some() && Channel::inbox(&self.info.user).as_ref() == Ok(channel)
    }

    /// Starts the deliveries of a subscription, and adds its result to the connect reply or pushes it.
    fn activate_server_side(
        &mut self,
        channel: Channel,
        params: &SubscribeParams,
        mut subscribed: Subscribed,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let is_own_inbox = self.is_own_inbox(&channel);
        if is_own_inbox && !self.admit_despite_loss(&subscribed.user, ctx, effects) {
            return;
        }

        let subscription =
            self.subscriptions.all.get_mut(&channel).expect("the caller has the subscription");
        let namespace = ctx.rules.namespace(&channel);
        let recoverable =
            namespace.is_some_and(|it| can_recover(subscription.grant.as_deref(), &it));
        subscribed.position.take_if(|_| !recoverable);
        let user = std::mem::take(&mut subscribed.user);
        let recovery = params.recovery(subscribed, &channel, &self.info.user, ctx);

        // Such a client first waits for the member list. The shard extends the replay by what is published meanwhile.
        let resumes_later =
            self.dialect.as_ref().is_some_and(|it| it.resumes() && it.has_members(&channel));
        let replay = match (recovery.replay, recovery.reached) {
            (None, Some(position)) if resumes_later => Some(PendingReplay::empty(position)),
            (replay, _) => replay,
        };

        effects.subscribed.push(NewSubscription {
            channel: channel.clone(),
            kind: SubscriptionKind::ServerSide,
            delivery_options: params.delivery_options.clone(),
            replay,
        });
        subscription.state = SubscriptionState::Active;
        let data = subscription.data(&user);

        if is_own_inbox {
            self.apply_subscriptions(&user, ctx, effects);
            if effects.close.is_some() {
                return;
            }
            self.confirm_sign_in(effects);
            if self.is_connecting() {
                self.retry_not_ready(ctx, effects);
            }
        }

        if let Some(reached) = recovery.reached {
            if let Some(sse_cursor) = &mut self.sse_cursor {
                sse_cursor.insert(&channel, reached);
            }
            if !recovery.publications.is_empty() && self.confirms_receipts(&channel, ctx.rules) {
                effects.inbox_position = Some(reached);
            }
        }

        let result = ServerSideResult { channel, recovery, data };
        match &mut self.phase {
            Phase::Connecting(connecting) => connecting.ready.push(result),
            _ => result.push(effects),
        }
        if is_own_inbox {
            self.apply_attributes(&user, ctx, effects);
        }
        self.continue_connect(ctx, effects);
    }

    /// Retries the server-side subscriptions that weren't ready.
    pub(crate) fn retry_not_ready(&mut self, ctx: Context<'_>, effects: &mut Effects) {
        let not_ready: Vec<Channel> = self.subscriptions.not_ready().cloned().collect();
        for channel in not_ready {
            // The clients of a dialect request these subscriptions themselves, so rate limits apply.
            let is_limited =
                self.dialect.is_some() && self.quota.count_subscription(channel.as_str()).is_err();
            if is_limited || self.request_server_side(&channel, ctx, effects).is_err() {
                effects.needs_retry = true;
            }
        }
    }
}
