//! Ends subscriptions: at the client's request, at the server's request, or when a token expires.
use orbweb_centrifuge::command::ChannelRequest;
use orbweb_centrifuge::{ClientReply, Push};
use orbweb_delivery::event::Recover;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::{ErrorCode, UnsubscribeCode};

use super::{
    ClientSubscription, CommandRefusal, Context, Effects, HookState, Phase, Session, Start,
    SubscriptionKind, SubscriptionState, parse_channel,
};

impl Session {
    pub(super) fn unsubscribe(
        &mut self,
        id: u32,
        request: &ChannelRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let channel = parse_channel(&request.channel)?;
        match self.subscriptions.all.get_mut(&channel) {
            // The inbox subscription marks the user as connected.
            Some(_) if channel.inbox_user().is_some() => {
                let reason = "a client can't unsubscribe from its user's inbox";
                return Err(CommandRefusal::new(ErrorCode::PermissionDenied, reason));
            }
            // Keep a server-side subscription. The client means its own subscription, which was refused.
            Some(ClientSubscription { kind: SubscriptionKind::ServerSide, .. }) | None => {}
            Some(ClientSubscription { state, .. }) => match state {
                SubscriptionState::Cancelled { .. } => {}
                SubscriptionState::Pending { attempt, params } => {
                    *state =
                        SubscriptionState::Cancelled { attempt: *attempt, params: params.clone() };
                }
                _ => self.remove_client_side(&channel, ctx, effects),
            },
        }
        effects.reply(id, &ClientReply::Unsubscribe);
        Ok(())
    }

    /// Ends the subscriptions whose tokens have expired. SDKs fetch new tokens and resubscribe.
    pub(crate) fn unsubscribe_expired(&mut self, ctx: Context<'_>, effects: &mut Effects) {
        let now = ctx.unix_seconds();
        let expired =
            self.subscriptions.expiries(ctx.rules).filter(|(_, expires_at)| *expires_at <= now);
        for channel in expired.map(|(channel, _)| channel.clone()).collect::<Vec<_>>() {
            match self.subscriptions.all.get_mut(&channel) {
                // The user's record also lists the channel, and a record doesn't expire.
                Some(ClientSubscription {
                    kind: SubscriptionKind::ServerSide,
                    grant: Some(grant),
                    ..
                }) if self.assignments.is_in_record(&channel) => {
                    grant.lifetime.expires_at = None;
                }
                _ => self.expire_subscription(&channel, ctx, effects),
            }
        }
    }

    /// Ends a subscription because its token has expired.
    pub(super) fn expire_subscription(
        &mut self,
        channel: &Channel,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(subscription) = self.subscriptions.all.get(channel) else { return };
        if subscription.kind == SubscriptionKind::ServerSide {
            // The server API, a token or a backend created this subscription with an expiry.
            return self.force_unsubscribe(channel, ctx, effects);
        }
        if subscription.state != SubscriptionState::AwaitingResubscribe {
            let reason = UnsubscribeCode::Expired;
            effects.push(&Push::Unsubscribe { channel: channel.as_str(), reason });
        }
        self.remove_client_side(channel, ctx, effects);
    }

    /// Ends a client-side subscription. If it replaced a server-side subscription, that one restarts.
    fn remove_client_side(&mut self, channel: &Channel, ctx: Context<'_>, effects: &mut Effects) {
        self.subscriptions.remove(channel, self.info.client, ctx, effects);
        if let Some(grant) = self.assignments.grant(channel) {
            self.start_server_side(channel, grant, Recover::No, Start::Client, ctx, effects);
        }
    }

    /// Ends a client-side or server-side subscription. The client's SDK doesn't resubscribe automatically.
    pub(super) fn force_unsubscribe(
        &mut self,
        channel: &Channel,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        self.remove_and_notify(channel, ctx, effects);
        self.continue_connect(ctx, effects);
    }

    /// Ends the server-side subscriptions to these channels. Client-side subscriptions are unaffected.
    pub(super) fn remove_server_side(
        &mut self,
        channels: Vec<Channel>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        for channel in channels {
            if self
                .subscriptions
                .all
                .get(&channel)
                .is_some_and(|it| it.kind == SubscriptionKind::ServerSide)
            {
                self.remove_and_notify(&channel, ctx, effects);
            }
        }
    }

    /// Ends any subscription at the server's request. Notifies the client, or omits the channel from a connect reply
    /// that isn't sent yet.
    fn remove_and_notify(&mut self, channel: &Channel, ctx: Context<'_>, effects: &mut Effects) {
        let removed = self.subscriptions.remove(channel, self.info.client, ctx, effects);
        let Some(ClientSubscription { state, kind, .. }) = removed else { return };
        if let Phase::Connecting(connecting) = &mut self.phase {
            connecting.omit(channel);
            return;
        }
        if let SubscriptionState::Pending { attempt, .. } = state
            && kind != SubscriptionKind::ServerSide
        {
            self.subscriptions.abort_attempt(attempt);
        }
        let reason = UnsubscribeCode::Server;
        effects.push(&Push::Unsubscribe { channel: channel.as_str(), reason });
    }

    /// Ends a subscription that failed. `will_retry` is true if the client's SDK retries automatically.
    pub(super) fn fail_subscription(
        &mut self,
        channel: &Channel,
        will_retry: bool,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        effects.subscribed.retain(|new_subscription| new_subscription.channel != *channel);
        match self.subscriptions.all.get_mut(channel) {
            Some(subscription) if will_retry => {
                subscription.state = SubscriptionState::AwaitingResubscribe;
                effects.stop_deliveries(channel.clone(), self.info.client, ctx);
            }
            _ => self.remove_client_side(channel, ctx, effects),
        }
    }

    /// Closes the session and notifies the owners of its channels.
    pub(crate) fn close(&mut self, ctx: Context<'_>, effects: &mut Effects) {
        self.hooks = HookState::default();
        self.subscriptions.remove_all(self.info.client, ctx, effects);
    }
}
