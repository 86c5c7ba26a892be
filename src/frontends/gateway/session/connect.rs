//! Handles the connect command: starts the server-side subscriptions and builds the connect reply. `identity.rs`
//! authenticates the client.
//!
//! The reply needs the user's record, and the owner's response to each subscription. If one of them is missing at the
//! deadline, the command fails with a temporary error.
use std::collections::BTreeMap;

use bytes::Bytes;

use super::recovery::Recovery;
use orbweb_centrifuge::command::ConnectRequest;
use orbweb_centrifuge::{ClientReply, ConnectResult, Content, Push, SubscribeResult};
use orbweb_delivery::event::Recover;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};
use orbweb_protocol::message::Message;
use orbweb_protocol::user::USER_SUBSCRIPTIONS_MAX;

use super::assignments::Assignments;
use super::control::ConnectionMetadata;
use super::one_way::{requested_start, start_position};
use super::server_side::ServerSideResult;
use super::subscribe::{recovery_position, split_for_frame};
use super::{
    CommandRefusal, Context, Effects, Phase, RefusalCode, Session, SubscriptionState, limit_refusal,
};
use crate::mutant::{Rule, is_disabled};
use crate::refusals::Cause;
use crate::rules::VERSION;
use crate::token::hook_results::ConnectHookResult;
use crate::token::{ConnectClaims, Grant};
use crate::wire::FRAME_BYTES;

/// A connect command that is waiting for its server-side subscriptions.
#[derive(Debug)]
pub(super) struct Connecting {
    id: u32,
    /// Data from the connect hook for the client; empty = none.
    data: Bytes,
    /// Set until the user's record arrives: the client's positions in the channels that it may list.
    pub(super) awaits_record: Option<BTreeMap<Channel, Recover>>,
    /// The latest reason why an owner has refused a subscription.
    pub(super) error: ErrorCode,
    /// The subscriptions that have started, for the connect reply.
    pub(super) ready: Vec<ServerSideResult>,
    /// Channels that a one-way client requested but may not subscribe to.
    pub(super) refused: Vec<(Channel, CommandRefusal)>,
    /// Whether the client requested the last publication of any channel.
    pub(super) wants_last: bool,
    /// The user's attributes, to push after the reply.
    pub(super) attributes: Option<Message>,
}

impl Connecting {
    /// Removes a subscription from the reply.
    pub(super) fn omit(&mut self, channel: &Channel) {
        self.ready.retain(|ready| ready.channel != *channel);
    }
}

impl Session {
    pub(super) fn connect(
        &mut self,
        id: u32,
        request: &ConnectRequest<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        self.phase = Phase::Failed;
        let identity = self.identify(id, request, ctx, effects);
        if self.hooks.has_pending() {
            self.phase = Phase::New;
        }
        let Some(ConnectHookResult { claims, data }) = identity? else { return Ok(()) };
        let by_backend = claims.lifetime.by_backend;
        let channels = server_side_channels(&claims, ctx).map_err(|reason| {
            // A retry may succeed with another token or another backend response.
            let code = if by_backend { ErrorCode::Internal } else { ErrorCode::TokenExpired };
            CommandRefusal::with_cause(code, reason, Cause::TokenClaim)
        })?;

        // A client without an inbox has no record.
        let has_inbox = channels.first().is_some_and(|(first, _)| first.inbox_user().is_some());
        let awaits_record = has_inbox.then(|| client_positions(request, &channels, ctx));

        self.info.user = claims.user.into();
        let acquired = self.quota.acquire_for_user(&self.info.user);
        acquired.map_err(|exceeded| limit_refusal(exceeded.disconnect(), exceeded))?;
        self.info.conn_info = claims.info;
        self.auth.lifetime = claims.lifetime;
        self.auth.credentials = claims.credentials;
        self.metadata = ConnectionMetadata::new(request, ctx);
        if let Some(address) = &self.address {
            self.metadata.session = address.session;
        }
        self.phase = Phase::Connecting(Box::new(Connecting {
            id,
            data,
            awaits_record,
            error: ErrorCode::Internal,
            ready: Vec::new(),
            refused: Vec::new(),
            wants_last: false,
            attributes: None,
        }));

        for (channel, grant) in channels {
            let grant = grant.into_non_default();
            if channel.inbox_user().is_none() {
                self.assignments.add_from_token(channel.clone(), grant.clone());
            }
            let subscribe_request = request.subs.get(channel.as_str());
            let from = start_position(self.sse_cursor.as_deref(), &channel, subscribe_request);
            let start = requested_start(
                subscribe_request.filter(|_| effects.wire.is_unidirectional()),
                from,
            );
            self.knows_record |= channel.inbox_user().is_some() && from != Recover::No;
            self.start_server_side(&channel, grant, from, start, ctx, effects);
        }

        // A client that reconnects may have attributes that were deleted meanwhile.
        let is_new_page = ctx.rules.channels.inbox.recovery && !self.knows_record;
        self.pushed_attributes = is_new_page.then_some(super::attributes::NO_ATTRIBUTES);

        // A connect hook has already seen the requested channels and selected among them.
        if effects.wire.is_unidirectional() && !by_backend {
            self.subscribe_requested(request, ctx, effects)?;
        }
        self.continue_connect(ctx, effects);
        Ok(())
    }

    /// Continues a connect whose requests all have their replies: requests the remaining subscriptions, or else replies.
    pub(super) fn continue_connect(&mut self, ctx: Context<'_>, effects: &mut Effects) {
        let Phase::Connecting(connecting) = &self.phase else { return };

        // The inbox is active before its record has added the stored subscriptions.
        let states = || self.subscriptions.all.iter().map(|(_, subscription)| &subscription.state);
        if connecting.awaits_record.is_none()
            && states().all(|state| *state == SubscriptionState::Active)
        {
            self.finish_connect(ctx, effects);
        } else if self.requests.is_empty() {
            self.retry_not_ready(ctx, effects);
        }
    }

    /// Fails the connect or sign-in that is still waiting, if there is one. The client's SDK tries again.
    pub(crate) fn handle_connect_timeout(&mut self, ctx: Context<'_>, effects: &mut Effects) {
        let error = match &self.phase {
            Phase::Connecting(_) if is_disabled(Rule::ConnectNeedsOwners) => {
                return self.finish_connect(ctx, effects);
            }
            Phase::Connecting(connecting) => connecting.error,
            Phase::SigningIn(_) => ErrorCode::Internal,
            Phase::New | Phase::Connected | Phase::Failed => return,
        };

        let reason = "the user's session, or one of its channels, isn't available yet";
        self.fail_login(error, reason, Cause::Session, ctx, effects);
    }

    /// Fails the connect that is waiting with this error, or the sign-in.
    pub(super) fn fail_login(
        &mut self,
        error: ErrorCode,
        reason: &'static str,
        cause: Cause,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let (id, code) = match &self.phase {
            Phase::Connecting(connecting) => (connecting.id, RefusalCode::Error(error)),
            // These clients sign in again only after a reconnect.
            _ => (0, DisconnectCode::ServerError.into()),
        };
        let refusal = CommandRefusal::with_cause(code, reason, cause);
        refusal.record(&ctx.rules.refusals, &self.info);
        effects.refuse(id, refusal);

        // The client may repeat its command on this connection.
        self.phase = Phase::Failed;
        self.subscriptions.remove_all(self.info.client, ctx, effects);
        self.assignments = Assignments::default();
        self.quota.release_user();
        self.knows_record = false;
    }

    /// Sends the connect reply.
    fn finish_connect(&mut self, ctx: Context<'_>, effects: &mut Effects) {
        let Phase::Connecting(connecting) = std::mem::replace(&mut self.phase, Phase::Connected)
        else {
            unreachable!("only a connect command gets this reply");
        };

        // A one-way client may receive its missed publications as ordinary pushes.
        let is_reconnect =
            self.sse_cursor.as_ref().is_some_and(|sse_cursor| sse_cursor.is_reconnect());
        let mut capacity = if connecting.wants_last || is_reconnect { 0 } else { FRAME_BYTES };
        let mut subs: Vec<(&str, SubscribeResult<'_>)> = Vec::new();
        let mut remaining = Vec::new();
        for ready in &connecting.ready {
            let Recovery { position, was_recovering, recovered, ref publications, .. } =
                ready.recovery;
            // SDKs read the publications of a reply only if it reports a recovery.
            let capacity = if recovered { &mut capacity } else { &mut 0 };
            let (in_reply, rest) = split_for_frame(publications, capacity);
            remaining.push((&ready.channel, rest));
            let result = SubscribeResult {
                position,
                was_recovering,
                recovered,
                publications: in_reply,
                data: &ready.data,
                ..SubscribeResult::default()
            };
            subs.push((ready.channel.as_str(), result));
        }

        let address = self.address.take();
        let result = ConnectResult {
            client: self.info.client,
            version: VERSION,
            ttl: self.auth.ttl(ctx),
            data: &connecting.data,
            subs,
            ping: if self.frame_pings { 0 } else { ctx.rules.timeouts.ping_interval.as_secs() },
            pong: !self.frame_pings && !effects.wire.is_unidirectional(),
            session: self.metadata.session,
            node: address.as_ref().map_or(ctx.rules.node.as_str(), |it| &it.node),
            time_ms: ctx.unix_ms,
        };
        effects.wire.format().reply(
            &mut effects.replies,
            connecting.id,
            &ClientReply::Connect(result),
        );

        for (channel, publications) in remaining {
            effects.push_all(channel, publications, Content::Full);
        }
        if let Some(attributes) = &connecting.attributes {
            effects.push_attributes(&self.info.user, attributes);
        }
        for (channel, refusal) in &connecting.refused {
            // The user's record may have subscribed the client to this channel.
            let is_assigned = self.subscriptions.all.get(channel).is_some();
            if let (false, RefusalCode::Error(code)) = (is_assigned, refusal.code) {
                refusal.record(&ctx.rules.refusals, &self.info);
                let (channel, reason) = (channel.as_str(), &*refusal.reason);
                effects.push(&Push::Refused { channel, code, reason });
            }
        }
        effects.connected = true;
    }
}

/// The client's positions in all channels except its server-side ones.
fn client_positions(
    request: &ConnectRequest<'_>,
    server_side: &[(Channel, Grant)],
    ctx: Context<'_>,
) -> BTreeMap<Channel, Recover> {
    let channels = request.subs.iter().filter_map(|(name, subscribe)| {
        let channel = Channel::parse(name).ok()?;
        let is_server_side = server_side.iter().any(|(server_side, _)| *server_side == channel);
        (!is_server_side).then(|| (channel, recovery_position(subscribe)))
    });
    channels.take(ctx.rules.client_limits.channels() + USER_SUBSCRIPTIONS_MAX).collect()
}

/// Returns the user's inbox and the channels that a token or a backend lists, deduplicated, with their grants. The
/// error describes what is invalid in the list.
pub(super) fn server_side_channels(
    claims: &ConnectClaims,
    ctx: Context<'_>,
) -> Result<Vec<(Channel, Grant)>, String> {
    // A user whose id is too long for a channel name has no inbox.
    let inbox = Channel::inbox(&claims.user).ok().filter(|_| !claims.user.is_empty());
    let mut channels: Vec<_> = inbox.map(|inbox| (inbox, Grant::default())).into_iter().collect();
    for (name, grant) in &claims.channels {
        let channel =
            Channel::parse(name).map_err(|error| format!("server-side subscriptions: {error}"))?;
        if ctx.rules.namespace(&channel).is_none() {
            return Err(format!(
                "the server-side subscription {name:?} is in a namespace that isn't configured"
            ));
        }
        if !channels.iter().any(|(existing, _)| *existing == channel) {
            channels.push((channel, grant.clone()));
        }
        let max = ctx.rules.client_limits.channels();
        if channels.len() > max {
            return Err(format!(
                "there are more than {} server-side subscriptions: see `client.channels_max`",
                max - 1
            ));
        }
    }
    Ok(channels)
}
