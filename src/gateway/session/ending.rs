//! The ends of subscriptions: by the client, by the server, or with a token.
use crate::delivery::event::Recover;
use crate::protocol::channel::Channel;
use crate::protocol::client::command::ChannelRequest;
use crate::protocol::client::{ClientReply, Push};
use crate::protocol::codes::{ErrorCode, Unsubscribe};

use super::{
    ClientSubscription, CommandRefusal, Effects, Inquiries, Kind, Last, Phase, Scene, Session,
    SubscriptionState, channel,
};

impl Session {
    pub(super) fn unsubscribe(
        &mut self,
        id: u32,
        request: &ChannelRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let channel = channel(&request.channel)?;
        match self.subscriptions.all.get_mut(&channel) {
            // The subscription to the inbox shows that the user is connected.
            Some(_) if channel.inbox_user().is_some() => {
                let why = "no client can leave its user's inbox";
                return Err(CommandRefusal::because(ErrorCode::PermissionDenied, why));
            }
            // The server-side subscription stays. The client means one of its own, which was refused.
            Some(ClientSubscription { kind: Kind::ServerSide, .. }) | None => {}
            Some(ClientSubscription { state, .. }) => match state {
                SubscriptionState::Dropped { .. } => {}
                SubscriptionState::Asked { attempt, wanted } => {
                    *state =
                        SubscriptionState::Dropped { attempt: *attempt, wanted: wanted.clone() };
                }
                _ => self.end_own(&channel, scene, effects),
            },
        }
        effects.reply(id, &ClientReply::Unsubscribe);
        Ok(())
    }

    /// Ends the subscriptions whose tokens have ended. SDKs get new ones and subscribe again.
    pub(in crate::gateway) fn end_expired(&mut self, scene: Scene<'_>, effects: &mut Effects) {
        let now = scene.unix_seconds();
        let ended = self.subscriptions.ends(scene.rules).filter(|(_, end)| *end <= now);
        for channel in ended.map(|(channel, _)| channel.clone()).collect::<Vec<_>>() {
            match self.subscriptions.all.get_mut(&channel) {
                // The user's record names the channel, too, and has no end.
                Some(ClientSubscription { kind: Kind::ServerSide, grant: Some(grant), .. })
                    if self.assignments.is_recorded(&channel) =>
                {
                    grant.lifetime.expires = None;
                }
                _ => self.end_subscription(&channel, scene, effects),
            }
        }
    }

    /// Ends a subscription because its token has ended.
    pub(super) fn end_subscription(
        &mut self,
        channel: &Channel,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let Some(subscription) = self.subscriptions.all.get(channel) else { return };
        if subscription.kind == Kind::ServerSide {
            // The server API has begun it for a while.
            return self.end_by_order(channel, scene, effects);
        }
        if subscription.state != SubscriptionState::Awaited {
            let why = Unsubscribe::Expired;
            effects.push(&Push::Unsubscribe { channel: channel.as_str(), why });
        }
        self.end_own(channel, scene, effects);
    }

    /// Ends the client's own subscription. That of the server, for which it counted, too, begins again.
    fn end_own(&mut self, channel: &Channel, scene: Scene<'_>, effects: &mut Effects) {
        self.subscriptions.remove(channel, self.info.client, scene, effects);
        if let Some(grant) = self.assignments.grant(channel) {
            self.begin_server_side(channel, grant, Recover::No, Last::No, scene, effects);
        }
    }

    /// Ends a subscription, whoever began it. The client's SDK doesn't subscribe again by itself.
    pub(super) fn end_by_order(
        &mut self,
        channel: &Channel,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        self.withdraw(channel, scene, effects);
        self.finish_connect_if_ready(scene, effects);
    }

    /// Ends server-side subscriptions. The client's own stay.
    pub(super) fn end_server_side(
        &mut self,
        channels: Vec<Channel>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        for channel in channels {
            if self.subscriptions.all.get(&channel).is_some_and(|it| it.kind == Kind::ServerSide) {
                self.withdraw(&channel, scene, effects);
            }
        }
    }

    /// Ends a subscription because the server wants it, whoever began it. Tells the client so, or leaves the
    /// channel out of a connect reply that isn't sent yet.
    fn withdraw(&mut self, channel: &Channel, scene: Scene<'_>, effects: &mut Effects) {
        let removed = self.subscriptions.remove(channel, self.info.client, scene, effects);
        let Some(ClientSubscription { state, kind, .. }) = removed else { return };
        if let Phase::Connecting(connecting) = &mut self.phase {
            connecting.waiting -= usize::from(matches!(state, SubscriptionState::Asked { .. }));
            connecting.leave_out(channel);
            return;
        }
        if let SubscriptionState::Asked { attempt, .. } = state
            && kind != Kind::ServerSide
        {
            self.subscriptions.withdraw(attempt);
        }
        let why = Unsubscribe::Server;
        effects.push(&Push::Unsubscribe { channel: channel.as_str(), why });
    }

    /// Ends a subscription that failed. `again`: the client's SDK will try once more by itself.
    pub(super) fn give_up(
        &mut self,
        channel: &Channel,
        again: bool,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        effects.joined.retain(|joined| joined.channel != *channel);
        match self.subscriptions.all.get_mut(channel) {
            Some(subscription) if again => {
                subscription.state = SubscriptionState::Awaited;
                effects.let_go(channel.clone(), self.info.client, scene);
            }
            _ => self.end_own(channel, scene, effects),
        }
    }

    /// Ends the session and tells the owners.
    pub(in crate::gateway) fn end(&mut self, scene: Scene<'_>, effects: &mut Effects) {
        self.inquiries = Inquiries::default();
        self.subscriptions.end(self.info.client, scene, effects);
    }
}
