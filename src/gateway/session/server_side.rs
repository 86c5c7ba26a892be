//! Subscriptions that the server begins: for the client's token, for its user's record, or by order of the server API.
use bytes::Bytes;

use crate::delivery::event::{Ask, Recover, Reply};
use crate::protocol::channel::Channel;
use crate::protocol::client::{Content, Push, SubscribeResult};
use crate::protocol::codes::Disconnect;
use crate::protocol::ids::Position;
use crate::protocol::message::Publication;
use crate::protocol::peer::Subscribed;

use super::subscribe::place_before;
use super::subscription::{can_recover, ends};
use super::{
    Asked, ClientSubscription, CommandRefusal, Effects, Expects, Joined, Kind, Last, Phase, Scene,
    Session, SubscriptionState, WantedPublications, namespace,
};
use crate::gateway::token::Grant;

/// The answer to a server-side subscription, for the connect reply or a push.
#[derive(Debug)]
pub(super) struct ServerSide {
    pub(super) channel: Channel,
    pub(super) from: Recover,
    pub(super) position: Option<Position>,
    pub(super) was_recovering: bool,
    pub(super) recovered: bool,
    pub(super) publications: Vec<Publication>,
    pub(super) data: Bytes,
}

impl ServerSide {
    /// Tells the client of a subscription that was ready after the connect reply.
    fn tell_late(&self, effects: &mut Effects) {
        let channel = self.channel.as_str();
        let told = match self.from {
            Recover::From(_) if !self.recovered => {
                // The connect reply said that the client had missed nothing.
                effects.close = Some(Disconnect::InsufficientState);
                return;
            }
            Recover::From(from) => self.position.is_some_and(|top| top.epoch == from.epoch),
            Recover::No | Recover::Offset(_) | Recover::Unknown => false,
        };
        if !told {
            let position = place_before(self.position, &self.publications);
            let (data, publications) = (&*self.data, &*self.publications);
            let result =
                SubscribeResult { position, data, publications, ..SubscribeResult::default() };
            effects.push(&Push::Subscribe { channel, result });
        }
        effects.push_all(&self.channel, &self.publications, Content::Plain);
    }
}

impl Session {
    /// Begins a server-side subscription, unless the client has one to this channel already. If the cores can't be
    /// asked now, the session asks them later.
    pub(super) fn begin_server_side(
        &mut self,
        channel: &Channel,
        grant: Option<Box<Grant>>,
        from: Recover,
        last: Last,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let is_configured = scene.rules.channels.of(channel).is_some();
        if self.subscriptions.all.get(channel).is_some() || !is_configured {
            return;
        }
        effects.ends_anew |= ends(grant.as_deref());
        let state = SubscriptionState::Unready {
            wanted: Box::new(WantedPublications { from, wishes: None, last }),
        };
        let subscription = ClientSubscription { state, kind: Kind::ServerSide, grant };
        self.subscriptions.all.insert(channel.clone(), subscription);
        if self.ask_server_side(channel, from, last, scene, effects).is_err() {
            effects.unready = true;
        } else if let Phase::Connecting(connecting) = &mut self.phase {
            connecting.waiting += 1;
            connecting.wants_last |= last == Last::Wanted;
        }
    }

    /// Asks for a server-side subscription that continues `from`.
    pub(super) fn ask_server_side(
        &mut self,
        channel: &Channel,
        from: Recover,
        last: Last,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        let namespace = namespace(channel, scene)?;
        let attempt = self.subscriptions.next_attempt();
        let Some(subscription) = self.subscriptions.all.get_mut(channel) else { return Ok(()) };
        let ask = Ask::Subscribe {
            client: self.info.client,
            info: subscription.shown(&self.info, &namespace),
            recover: from,
        };
        let expects = Some(Expects::ServerSide { channel: channel.clone(), attempt });
        let (channel, options) = (channel.clone(), namespace.options());
        let asked = Asked { channel, options, ask, expects };
        self.requests.ask(asked, &scene.rules.bounds, effects)?;
        let wanted = Box::new(WantedPublications { from, wishes: None, last });
        subscription.state = SubscriptionState::Asked { attempt, wanted };
        Ok(())
    }

    pub(super) fn server_side_subscribed(
        &mut self,
        channel: Channel,
        attempt: u64,
        reply: Reply,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let Some(subscription) = self.subscriptions.all.get_mut(&channel) else { return };
        let SubscriptionState::Asked { attempt: current, wanted } = &subscription.state else {
            return;
        };
        let (mut from, last) = (wanted.from, wanted.last);
        if *current != attempt {
            return;
        }
        let Reply::Subscribed(Subscribed { position, recovered, publications, user }) = reply
        else {
            // It isn't ready, or nobody knows whether it is. Meanwhile the client keeps its position.
            subscription.state = SubscriptionState::Unready { wanted: wanted.clone() };
            effects.unready = true;
            return self.settle(None, scene, effects);
        };
        let namespace = scene.rules.of(&channel);
        let recoverable =
            namespace.is_some_and(|it| can_recover(subscription.grant.as_deref(), &it));
        let position = position.filter(|_| recoverable);
        if last == Last::Wanted && self.ask_for_last(&channel, position, scene, effects) {
            return;
        }
        if last == Last::Asked {
            // For the client, this is where it begins.
            from = Recover::No;
        }
        let Some(subscription) = self.subscriptions.all.get_mut(&channel) else { return };
        subscription.state = SubscriptionState::Active;
        let data = subscription.data(&user);
        let joined = Joined { channel: channel.clone(), kind: Kind::ServerSide, wishes: None };
        effects.joined.push(joined);
        if let Some(channels) = user.channels()
            && Channel::inbox(&self.info.user).as_ref() == Ok(&channel)
        {
            self.heed(user.revoked(), scene, effects);
            if effects.close.is_some() {
                return;
            }
            self.follow_record(channels, scene, effects);
        }
        let was_recovering = from != Recover::No;
        let recovered = recovered && was_recovering;
        // After the connect reply, a gap closes the connection. The client must come back with its old place, and then
        // hear that it has missed something.
        let is_late_gap = matches!(from, Recover::From(_)) && !recovered && !self.is_connecting();
        if let Some((bookmark, position)) = self.bookmark.as_mut().zip(position)
            && !is_late_gap
        {
            bookmark.begin(&channel, position);
        }
        let subscribed =
            ServerSide { channel, from, position, was_recovering, recovered, publications, data };
        self.settle(Some(subscribed), scene, effects);
    }

    /// Takes the answer to a server-side subscription, in time for the connect reply or late.
    fn settle(&mut self, ready: Option<ServerSide>, scene: Scene<'_>, effects: &mut Effects) {
        if let Phase::Connecting(connecting) = &mut self.phase {
            connecting.waiting -= 1;
            connecting.ready.extend(ready);
            self.finish_connect_if_ready(scene, effects);
        } else if let Some(late) = ready {
            late.tell_late(effects);
        }
    }

    /// Asks again for the server-side subscriptions that weren't ready.
    pub(in crate::gateway) fn retry_unready(&mut self, scene: Scene<'_>, effects: &mut Effects) {
        let unready = self.subscriptions.unready().map(|(it, wanted)| (it.clone(), wanted.clone()));
        for (channel, WantedPublications { from, last, .. }) in unready.collect::<Vec<_>>() {
            if self.ask_server_side(&channel, from, last, scene, effects).is_err() {
                effects.unready = true;
            }
        }
    }
}
