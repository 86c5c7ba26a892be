//! Connecting: the server-side subscriptions and the connect reply. `identity` says who the client is.
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::delivery::event::Recover;
use crate::protocol::channel::Channel;
use crate::protocol::client::command::ConnectRequest;
use crate::protocol::client::{ClientReply, ConnectResult, Content, Push, SubscribeResult};
use crate::protocol::codes::ErrorCode;

use super::frames::FRAME_BYTES;
use super::named::{last, place_in};
use super::orders::About;
use super::server_side::ServerSide;
use super::subscribe::{place_before, recover, split};
use super::{Code, CommandRefusal, Effects, Phase, Scene, Session, SubscriptionState, limited};
use crate::gateway::refusals::Cause;
use crate::gateway::rules::VERSION;
use crate::gateway::token::granted::Connected;
use crate::gateway::token::{ConnectClaims, Grant};

/// A connect command that waits for its server-side subscriptions.
#[derive(Debug)]
pub(super) struct Connecting {
    id: u32,
    /// Data for the client by which a backend answered; empty = none.
    data: Bytes,
    pub(super) waiting: usize,
    pub(super) ready: Vec<ServerSide>,
    /// Channels that a client asks for which only receives, and that it may not have.
    pub(super) refused: Vec<(Channel, CommandRefusal)>,
    /// Whether the client wants the last publication of a channel.
    pub(super) wants_last: bool,
}

impl Connecting {
    /// Takes a subscription out of the reply.
    pub(super) fn leave_out(&mut self, channel: &Channel) {
        self.ready.retain(|ready| ready.channel != *channel);
    }
}

impl Session {
    pub(super) fn connect(
        &mut self,
        id: u32,
        request: &ConnectRequest<'_>,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        self.phase = Phase::Failed;
        let identified = self.identify(id, request, scene, effects);
        if self.inquiries.has_pending() {
            self.phase = Phase::New;
        }
        let Some(Connected { claims, data }) = identified? else { return Ok(()) };
        let by_backend = claims.lifetime.by_backend;
        let channels = server_side_channels(&claims, scene).map_err(|why| {
            // Another token may be right, or another answer of the backend.
            let code = if by_backend { ErrorCode::Internal } else { ErrorCode::TokenExpired };
            CommandRefusal::of(code, why, Cause::TokenClaim)
        })?;
        // Without an inbox, there is no record that could name further channels.
        if channels.first().is_some_and(|(first, _)| first.inbox_user().is_some()) {
            self.assignments.claim(claimed(request, &channels, scene));
        }
        self.info.user = claims.user.into();
        let signed_in = self.allowance.sign_in(&self.info.user);
        signed_in.map_err(|over| limited(over.closing(), over))?;
        self.info.conn_info = claims.info;
        self.login.lifetime = claims.lifetime;
        self.login.credentials = claims.credentials;
        self.about = About::new(request, scene);
        if let Some(address) = &self.address {
            self.about.session = address.session;
        }
        let (waiting, ready, refused) = (0, Vec::new(), Vec::new());
        let connecting = Connecting { id, data, waiting, ready, refused, wants_last: false };
        self.phase = Phase::Connecting(Box::new(connecting));
        for (channel, grant) in channels {
            let grant = grant.if_any();
            if channel.inbox_user().is_none() {
                self.assignments.add(channel.clone(), grant.clone());
            }
            let wanted = request.subs.get(channel.as_str());
            let from = place_in(self.bookmark.as_deref(), &channel, wanted);
            let last = last(wanted.filter(|_| effects.wire.is_one_way()), from);
            self.begin_server_side(&channel, grant, from, last, scene, effects);
        }
        // A backend has heard which channels the client names, and has chosen.
        if effects.wire.is_one_way() && !by_backend {
            self.subscribe_named(request, scene, effects)?;
        }
        self.finish_connect_if_ready(scene, effects);
        Ok(())
    }

    pub(super) fn finish_connect_if_ready(&mut self, scene: Scene<'_>, effects: &mut Effects) {
        if matches!(&self.phase, Phase::Connecting(connecting) if connecting.waiting == 0) {
            self.finish_connect(scene, effects);
        }
    }

    /// Answers the connect command with the subscriptions that are ready. For the others, the reply says that
    /// the client has missed nothing, because SDKs forget subscriptions that are left out, with their
    /// positions. The session pushes what the client missed later. For one without a position, the reply says
    /// that it has begun.
    pub(in crate::gateway) fn finish_connect(&mut self, scene: Scene<'_>, effects: &mut Effects) {
        let Phase::Connecting(connecting) = std::mem::replace(&mut self.phase, Phase::Connected)
        else {
            return;
        };
        // A client that only receives may get what it missed as events like others.
        let is_back = self.bookmark.as_ref().is_some_and(|bookmark| bookmark.is_back());
        let mut room = if connecting.wants_last || is_back { 0 } else { FRAME_BYTES };
        let mut subs: Vec<(&str, SubscribeResult<'_>)> = Vec::new();
        let mut behind = Vec::new();
        for ready in &connecting.ready {
            let (with_answer, rest) = split(&ready.publications, &mut room);
            behind.push((&ready.channel, rest));
            let result = SubscribeResult {
                position: place_before(ready.position, &ready.publications),
                was_recovering: ready.was_recovering,
                recovered: ready.recovered,
                publications: with_answer,
                data: &ready.data,
                ..SubscribeResult::default()
            };
            subs.push((ready.channel.as_str(), result));
        }
        for (channel, subscription) in self.subscriptions.all.iter() {
            let from = match &subscription.state {
                SubscriptionState::Unready { wanted } | SubscriptionState::Asked { wanted, .. } => {
                    wanted.from
                }
                _ => continue,
            };
            // Python SDKs before 0.7 can't learn of a subscription later.
            let begun = || (channel.as_str(), SubscribeResult::default());
            subs.push(kept(channel, from).unwrap_or_else(begun));
        }
        // The user's record isn't known yet, and may name these channels.
        let claimed = self.assignments.claimed();
        subs.extend(
            claimed.into_iter().flatten().filter_map(|(channel, from)| kept(channel, *from)),
        );
        let address = self.address.take();
        let result = ConnectResult {
            client: self.info.client,
            version: VERSION,
            ttl: self.login.ttl(scene),
            data: &connecting.data,
            subs,
            ping: if self.frame_pings { 0 } else { scene.rules.times.ping_interval.as_secs() },
            pong: !self.frame_pings && !effects.wire.is_one_way(),
            session: self.about.session,
            node: address.as_ref().map_or(scene.rules.node.as_str(), |it| &it.node),
            time_ms: scene.unix_ms,
        };
        effects.wire.format().reply(
            &mut effects.replies,
            connecting.id,
            &ClientReply::Connect(result),
        );
        for (channel, publications) in behind {
            effects.push_all(channel, publications, Content::Plain);
        }
        for (channel, refusal) in &connecting.refused {
            // The user's record may have brought it, or may still do so.
            let comes = self.subscriptions.all.get(channel).is_some()
                || claimed.is_some_and(|claimed| claimed.contains_key(channel));
            if let (false, Code::Error(code)) = (comes, refusal.code) {
                refusal.note(&scene.rules.refusals, &self.info.user);
                let (channel, why) = (channel.as_str(), &*refusal.why);
                effects.push(&Push::Refused { channel, code, why });
            }
        }
        effects.connected = true;
    }
}

/// The result for a subscription that isn't ready: it says that the client has missed nothing. `None` if the
/// client has no position in it.
fn kept(channel: &Channel, from: Recover) -> Option<(&str, SubscribeResult<'static>)> {
    let Recover::From(position) = from else { return None };
    let result = SubscribeResult {
        position: Some(position),
        was_recovering: true,
        recovered: true,
        ..SubscribeResult::default()
    };
    Some((channel.as_str(), result))
}

/// The client's positions in all channels except `known`, which are its server-side ones.
fn claimed(
    request: &ConnectRequest<'_>,
    known: &[(Channel, Grant)],
    scene: Scene<'_>,
) -> BTreeMap<Channel, Recover> {
    let channels = request.subs.iter().filter_map(|(name, subscribe)| {
        let channel = Channel::parse(name).ok()?;
        let is_known = known.iter().any(|(known, _)| *known == channel);
        (!is_known).then(|| (channel, recover(subscribe)))
    });
    channels.take(scene.rules.bounds.channels()).collect()
}

/// The user's inbox and the channels that a token or a backend names, each once, with what that gives there. Fails with
/// the mistake in them.
pub(super) fn server_side_channels(
    claims: &ConnectClaims,
    scene: Scene<'_>,
) -> Result<Vec<(Channel, Grant)>, String> {
    // A user whose id is longer than the name of a channel has no inbox.
    let inbox = Channel::inbox(&claims.user).ok().filter(|_| !claims.user.is_empty());
    let mut channels: Vec<_> = inbox.map(|inbox| (inbox, Grant::default())).into_iter().collect();
    for (name, grant) in &claims.channels {
        let channel =
            Channel::parse(name).map_err(|error| format!("server-side subscriptions: {error}"))?;
        if scene.rules.of(&channel).is_none() {
            return Err(format!(
                "the server-side subscription {name:?} is of a namespace that isn't configured"
            ));
        }
        if !channels.iter().any(|(known, _)| *known == channel) {
            channels.push((channel, grant.clone()));
        }
        let most = scene.rules.bounds.channels();
        if channels.len() > most {
            return Err(format!("there are more than {} server-side subscriptions", most - 1));
        }
    }
    Ok(channels)
}
