//! The client protocol state machine for one connection, without I/O. A shard calls it with client commands, with
//! replies from the node's state machines, and on timers. It returns [`Effects`]: replies, requests and closes. Each
//! submodule handles one kind of command.
//!
//! A *grant* is the set of permissions that a token or a backend gives a client in one channel. *Claims* are those of a
//! JWT here, not claims of slots. A *server-side* subscription is one that the client didn't request with a subscribe
//! command.
use std::sync::Arc;

use bytes::Bytes;

use orbweb_centrifuge::command::{Command, Method};
use orbweb_centrifuge::{ClientReply, MalformedCommand};
use orbweb_delivery::event::Reply;
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::peer::Query;

use super::dialect::client::DialectClient;
use super::forwarding::EmulationAddress;
use super::limits::ConnectionQuota;
use super::refusals::Cause;
use super::rules::Rules;
use super::sse_cursor::SseCursor;

mod assignments;
mod attributes;
mod auth;
mod connect;
mod control;
mod delivery_options;
mod dialect;
mod effects;
mod entitlement;
mod hook_fields;
mod hook_state;
mod hooks;
mod identity;
mod one_way;
mod publish;
mod recovery;
mod refresh;
mod refusal;
mod renewals;
mod replies;
mod request_builder;
mod requests;
mod rpc;
mod server_side;
mod subscribe;
mod subscription;
mod subscriptions;
mod unsubscribe;
mod user_record;

use assignments::Assignments;
use auth::AuthState;
use connect::Connecting;
use control::ConnectionMetadata;
pub(super) use delivery_options::{DeliveryOptions, TrackedFilter};
pub(super) use effects::{
    BackendCall, CallSubject, Effects, ExpectedReply, NewSubscription, OutboundRequest,
};
use hook_state::HookState;
pub(super) use recovery::PendingReplay;
use recovery::Start;
use refusal::{
    CommandRefusal, RefusalCode, limit_refusal, namespace_of, parse_channel, setting_disabled,
};
use requests::PendingRequests;
pub(super) use subscription::SubscriptionKind;
use subscription::{ClientSubscription, SubscribeParams, SubscriptionState};
use subscriptions::ClientSubscriptions;
pub(super) use subscriptions::Skip;

/// The protocol state of one connection.
#[derive(Debug)]
pub(super) struct Session {
    /// The client's identity as other clients see it. The user id is empty before the connect command.
    pub(super) info: ClientInfo,
    phase: Phase,
    pub(super) auth: AuthState,
    metadata: ConnectionMetadata,
    pub(super) subscriptions: ClientSubscriptions,
    /// The channels to which the token or the user's record subscribes the client.
    assignments: Assignments,
    /// Whether the client has learned its user's stored subscriptions, on this connection or an earlier one.
    knows_record: bool,
    /// The fingerprint of the attributes that the client has; `None` if they are unknown.
    pushed_attributes: Option<std::num::NonZeroU64>,
    pub(super) requests: PendingRequests,
    pub(super) hooks: HookState,
    /// Whether the gateway sends WebSocket ping frames. The connect reply then announces no protocol pings.
    pub(super) frame_pings: bool,
    /// The stream positions of an `EventSource` client.
    pub(super) sse_cursor: Option<Box<SseCursor>>,
    /// The address to which the client sends commands in separate HTTP requests. The connect reply includes it.
    pub(super) address: Option<Box<EmulationAddress>>,
    /// Set if the client uses another protocol.
    pub(super) dialect: Option<Arc<DialectClient>>,
    /// The limits for the client's address and user; see [`super::limits`].
    pub(super) quota: ConnectionQuota,
}

#[derive(Debug)]
enum Phase {
    New,
    Connecting(Box<Connecting>),
    Connected,
    /// A connected client of a dialect has named its user, and gets this confirmation with the user's record.
    SigningIn(Box<Bytes>),
    /// The connect command failed with an error reply. The session ignores the commands that were pipelined with it.
    Failed,
}

/// The configuration and the current time for one call into a session.
#[derive(Debug, Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) rules: &'a Rules,
    /// Wall-clock time, in milliseconds since the Unix epoch.
    pub(super) unix_ms: u64,
    /// The same time in microseconds.
    pub(super) unix_us: u64,
}

impl<'a> Context<'a> {
    /// Reads the clock of these rules.
    pub(super) fn new(rules: &'a Rules) -> Self {
        let unix_us = rules.unix_us();
        Self { rules, unix_ms: unix_us / 1_000, unix_us }
    }

    fn unix_seconds(&self) -> u64 {
        self.unix_ms / 1000
    }
}

impl Session {
    pub(super) fn new(client: ClientId, query_user: Option<Box<str>>) -> Self {
        let (conn_info, chan_info) = (Bytes::new(), Bytes::new());
        Self {
            info: ClientInfo { user: "".into(), client, conn_info, chan_info },
            phase: Phase::New,
            auth: AuthState::new(query_user),
            metadata: ConnectionMetadata::empty(),
            subscriptions: ClientSubscriptions::default(),
            assignments: Assignments::default(),
            knows_record: false,
            pushed_attributes: None,
            requests: PendingRequests::default(),
            hooks: HookState::default(),
            frame_pings: false,
            sse_cursor: None,
            address: None,
            dialect: None,
            quota: ConnectionQuota::default(),
        }
    }

    /// Whether commands must wait for the connect reply.
    pub(super) fn is_connecting(&self) -> bool {
        matches!(self.phase, Phase::Connecting(_))
    }

    /// Whether the session is waiting for a reply from the state machines or from a backend.
    pub(super) fn has_pending_requests(&self) -> bool {
        !self.requests.is_empty() || self.hooks.has_waiting_commands()
    }

    pub(super) fn is_connected(&self) -> bool {
        matches!(self.phase, Phase::Connected | Phase::SigningIn(_))
    }

    /// Whether commands must wait for the confirmation of a sign-in.
    pub(super) fn is_signing_in(&self) -> bool {
        matches!(self.phase, Phase::SigningIn(_))
    }

    /// Whether the client has authenticated, or doesn't need to.
    pub(super) fn is_authenticated(&self) -> bool {
        self.is_connecting() || self.is_connected()
    }

    /// Whether the client was accepted without a user id.
    pub(super) fn is_anonymous(&self) -> bool {
        self.info.user.is_empty() && self.is_authenticated()
    }

    /// Refuses a command that can't be parsed. A command without an id can't get a reply, so the connection is closed.
    pub(super) fn handle_malformed(
        &mut self,
        malformed: MalformedCommand,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let MalformedCommand { id, reason } = malformed;
        if id != 0 && self.is_connected() && self.try_binary_rpc(id, ctx, effects) {
            return self.hooks.clear_current_command();
        }
        let refusal = match id {
            0 => CommandRefusal::new(DisconnectCode::BadRequest, reason),
            _ => CommandRefusal::new(ErrorCode::BadRequest, reason),
        };
        refusal.record(&ctx.rules.refusals, &self.info);
        if !matches!(self.phase, Phase::Failed) {
            effects.refuse(id, refusal);
        }
        self.hooks.clear_current_command();
    }

    /// Refuses a command that exceeds the size limit.
    pub(super) fn handle_oversized(
        &mut self,
        id: u32,
        bytes: usize,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let max = ctx.rules.client_limits.message_max.0;
        let reason = format!("the command has {bytes} bytes; at most {max} are allowed");
        let refusal = CommandRefusal::new(ErrorCode::LimitExceeded, reason);
        refusal.record(&ctx.rules.refusals, &self.info);
        if id != 0 && !matches!(self.phase, Phase::Failed) {
            effects.refuse(id, refusal);
        }
        self.hooks.clear_current_command();
    }

    /// Validates and executes one client command.
    pub(super) fn handle(&mut self, command: Command<'_>, ctx: Context<'_>, effects: &mut Effects) {
        let (id, is_v1) = (command.id, command.params.is_some());
        let method = command.method();
        let violation = match (&self.phase, &method) {
            (Phase::Connected, Method::Connect(_)) => Some("the client is already connected"),
            (Phase::Connected, Method::Send(_) | Method::Empty) => None,
            (Phase::New | Phase::Failed, Method::Connect(_)) | (Phase::Connected, _) => {
                (id == 0).then_some("the command has no id")
            }
            (Phase::Failed, _) => return,
            (Phase::New, Method::Empty) if is_v1 => {
                let reason = "version 1; use npm centrifuge 3 or later";
                let refusal = CommandRefusal::with_cause(
                    DisconnectCode::InappropriateProtocol,
                    reason,
                    Cause::Protocol,
                );
                refusal.record(&ctx.rules.refusals, &self.info);
                return effects.refuse(id, refusal);
            }
            _ => Some("the first command must be connect"),
        };
        let result = match violation {
            Some(reason) => Err(CommandRefusal::new(DisconnectCode::BadRequest, reason)),
            None => self.execute(id, method, ctx, effects),
        };
        if let Err(refusal) = result {
            refusal.record(&ctx.rules.refusals, &self.info);
            effects.refuse(id, refusal);
        }
        self.hooks.clear_current_command();
    }

    fn execute(
        &mut self,
        id: u32,
        method: Method<'_>,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Result<(), CommandRefusal> {
        // A command that is replayed with its hook response was already counted.
        if !self.hooks.has_response() {
            let allowed = self.quota.count_request(&method);
            allowed.map_err(|exceeded| limit_refusal(ErrorCode::TooManyRequests, exceeded))?;
        }
        match method {
            Method::Connect(request) => self.connect(id, &request, ctx, effects),
            Method::Subscribe(request) => self.subscribe(id, &request, ctx, effects),
            Method::Unsubscribe(request) => self.unsubscribe(id, &request, ctx, effects),
            Method::Publish(request) => self.publish(id, &request, ctx, effects),
            Method::Presence(request) => {
                let outbound = self.request_builder(ctx).presence(id, &request, Query::Presence)?;
                self.requests.send(outbound, &ctx.rules.client_limits, effects)
            }
            Method::PresenceStats(request) => {
                let outbound =
                    self.request_builder(ctx).presence(id, &request, Query::PresenceStats)?;
                self.requests.send(outbound, &ctx.rules.client_limits, effects)
            }
            Method::History(request) => {
                let outbound = self.request_builder(ctx).history(id, &request)?;
                self.requests.send(outbound, &ctx.rules.client_limits, effects)
            }
            Method::Rpc(request) => self.rpc(id, &request, ctx, effects),
            Method::Refresh(request) => self.refresh(id, &request, ctx, effects),
            Method::SubRefresh(request) => self.sub_refresh(id, &request, ctx, effects),
            Method::Ping => {
                effects.reply(id, &ClientReply::Ping);
                Ok(())
            }
            Method::Send(_) => self.send(ctx, effects),
            Method::Empty if id == 0 => {
                effects.pong = true;
                Ok(())
            }
            Method::Empty => Err(CommandRefusal::new(ErrorCode::MethodNotFound, "unknown command")),
        }
    }

    /// Handles a reply from the state machines.
    pub(super) fn handle_reply(
        &mut self,
        expected_reply: ExpectedReply,
        reply: Reply,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        self.requests.finish_one();
        match expected_reply {
            ExpectedReply::Subscribe(subscribe) => {
                self.handle_subscribe_reply(subscribe, check_memory(reply, ctx), ctx, effects)
            }
            ExpectedReply::ServerSide { channel, attempt } => {
                let reply = check_memory(reply, ctx);
                self.handle_server_side_reply(channel, attempt, reply, ctx, effects);
            }
            ExpectedReply::HistoryEpoch(since) => {
                let (id, outbound) = (since.id, since.into_request(&reply, ctx));
                let result = outbound
                    .and_then(|it| self.requests.send(it, &ctx.rules.client_limits, effects));
                if let Err(refusal) = result {
                    effects.refuse(id, refusal);
                }
            }
            ExpectedReply::Attributes(id) => effects.forward_attributes(id, reply, ctx),
            ExpectedReply::Publish { id, .. }
            | ExpectedReply::Large(id)
            | ExpectedReply::Small(id) => {
                effects.forward_reply(id, reply, self.metadata.uses_sdk("python"), ctx);
            }
        }
    }
}

/// While slow consumers exhaust the memory budget, a client that missed any publication must retry.
fn check_memory(reply: Reply, ctx: Context<'_>) -> Reply {
    match reply {
        Reply::Subscribed(missed)
            if !missed.publications.is_empty() && !ctx.rules.memory.has_unsent_capacity(0) =>
        {
            Reply::Failed(ErrorCode::NoMemory)
        }
        reply => reply,
    }
}
