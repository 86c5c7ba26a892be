//! Executes control commands of the server API on a connection: token revocation, subscribe, unsubscribe, changing the
//! expiry, and describing the connection.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;

use orbweb_centrifuge::command::ConnectRequest;
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector, Subscription};
use orbweb_protocol::removal::Alias;
use orbweb_protocol::user::TokenRevocation;

use super::auth::REVOKED;
use super::{Context, Effects, Session, Start};
use crate::refusals::Cause;
use crate::token::{Grant, Lifetime};
use crate::wire::WireFormat;
use orbweb_runtime::log::span;

/// Maximum length of the name or version that a client reports, in characters.
const NAME_CHARS_MAX: usize = 32;

/// The metadata of a connection for the server API, besides its user.
#[derive(Debug)]
pub(super) struct ConnectionMetadata {
    /// The secret session id that the client receives in the connect reply.
    pub(super) session: ClientId,
    app_name: Box<str>,
    app_version: Box<str>,
    connected_ms: u64,
}

impl ConnectionMetadata {
    /// The metadata of a connection that hasn't sent its connect command.
    pub(super) fn empty() -> Self {
        Self {
            session: ClientId(0),
            app_name: Box::default(),
            app_version: Box::default(),
            connected_ms: 0,
        }
    }

    pub(super) fn new(request: &ConnectRequest<'_>, ctx: Context<'_>) -> Self {
        let truncate = |text: &str| text.chars().take(NAME_CHARS_MAX).collect();
        Self {
            session: ClientId(rand::random()),
            app_name: truncate(&request.name),
            app_version: truncate(&request.version),
            connected_ms: ctx.unix_ms,
        }
    }

    /// Whether the client reported this SDK name.
    pub(super) fn uses_sdk(&self, name: &str) -> bool {
        *self.app_name == *name
    }
}

/// A connection in Centrifugo's format, plus its node and its age.
#[derive(Serialize)]
struct ClientDescription<'a> {
    client: String,
    user: &'a str,
    app_name: &'a str,
    app_version: &'a str,
    transport: &'a str,
    protocol: &'a str,
    node: &'a str,
    connected_ms_ago: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    expire_at: Option<u64>,
    unread_bytes: usize,
    state: StateDescription<'a>,
}

#[derive(Serialize)]
struct StateDescription<'a> {
    channels: BTreeMap<&'a str, BTreeMap<(), ()>>,
    connection_token: TokenDescription<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct TokenDescription<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    uid: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    issued_at: Option<u64>,
}

impl Session {
    /// Applies the user's token revocations. Closes the connection if its connect token is revoked, and ends the
    /// subscriptions whose tokens are revoked.
    pub(super) fn apply_revocations(
        &mut self,
        revoked: &[TokenRevocation],
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        if self.auth.apply_revocations(revoked) {
            let _span = span::client(self.info.client).entered();
            ctx.rules.refusals.record(Cause::TokenRevoked, || format!("user {}", self.info.user));
            effects.close = Some(DisconnectCode::InvalidToken);
            effects.close_reason = REVOKED.into();
            return;
        }
        let affected = self.subscriptions.all.iter().filter(|(_, subscription)| {
            let token = subscription.grant.as_ref().and_then(|grant| grant.credentials.as_deref());
            token.is_some_and(|token| self.auth.is_revoked(token))
        });
        for channel in affected.map(|(channel, _)| channel.clone()).collect::<Vec<_>>() {
            self.expire_subscription(&channel, ctx, effects);
        }
    }

    /// Whether a control command is for this connection.
    pub(crate) fn is_selected(&self, selection: &ConnectionSelector) -> bool {
        selection.matches(self.info.client, self.metadata.session) || self.has_alias(selection)
    }

    /// Whether a control command selects this connection by an alias.
    pub(crate) fn has_alias(&self, selection: &ConnectionSelector) -> bool {
        self.dialect.as_ref().zip(selection.session).is_some_and(|(client, alias)| {
            client.access.has_alias(Alias(alias)) && selection.matches(self.info.client, alias)
        })
    }

    /// Executes a control command. Returns `None` if the command doesn't select this connection. Otherwise returns the
    /// requested description, which is empty for most commands. `unread_bytes` is the size of the client's backlog. The
    /// shard closes connections itself.
    pub(crate) fn execute_control_command(
        &mut self,
        selection: &ConnectionSelector,
        action: &ConnectionAction,
        unread_bytes: usize,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) -> Option<Bytes> {
        if !self.is_selected(selection) {
            return None;
        }
        match action {
            ConnectionAction::Describe => {
                return Some(self.describe(unread_bytes, effects.wire, ctx));
            }
            // The caller compares two lists of the connections that have no user.
            ConnectionAction::Count if self.has_alias(selection) => {
                return Some(Bytes::copy_from_slice(&self.info.client.0.to_le_bytes()));
            }
            ConnectionAction::Count | ConnectionAction::Close { .. } => {}
            ConnectionAction::Unsubscribe(channel) => {
                self.revoke_signature(channel, selection, effects);
                self.assignments.suppress(channel);
                self.force_unsubscribe(channel, ctx, effects);
            }
            ConnectionAction::Subscribe(subscription) => {
                self.force_subscribe(subscription, ctx, effects)
            }
            ConnectionAction::Refresh(expires_at) => self.auth.lifetime.renew(*expires_at),
            ConnectionAction::Renew { expires: expires_at, info } => {
                let presence_before = self.subscriptions.presence_infos(&self.info, ctx);
                self.auth.lifetime.renew(*expires_at);
                self.info.conn_info = ctx.rules.memory.track_client_bytes(info.clone());
                self.subscriptions.update_presence(&presence_before, &self.info, ctx, effects);
            }
        }
        Some(Bytes::new())
    }

    /// Starts a server-side subscription, unless the client is already subscribed.
    fn force_subscribe(
        &mut self,
        subscription: &Subscription,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let channel = &subscription.channel;
        self.assignments.restore(channel);
        if self.subscriptions.all.get(channel).is_some() {
            return;
        }
        let grant = Grant {
            lifetime: Lifetime::until(subscription.expires),
            info: subscription.info.clone(),
            data: subscription.data.clone(),
            hidden: subscription.hidden,
            recovery: subscription.recovery,
            mutes_join_leave: subscription.mutes_join_leave,
            ..Grant::default()
        };
        let grant = grant.tracked(&ctx.rules.memory).into_non_default();
        self.start_server_side(channel, grant, subscription.recover, Start::Client, ctx, effects);
    }

    fn describe(&self, unread_bytes: usize, wire: WireFormat, ctx: Context<'_>) -> Bytes {
        let channels = self.subscriptions.all.iter().map(|(it, _)| (it.as_str(), BTreeMap::new()));
        let token = &self.auth.credentials;
        let description = ClientDescription {
            client: self.info.client.to_string(),
            user: &self.info.user,
            app_name: &self.metadata.app_name,
            app_version: &self.metadata.app_version,
            transport: wire.transport(),
            protocol: self.dialect.as_ref().map_or(wire.protocol(), |dialect| dialect.name()),
            node: ctx.rules.node.as_str(),
            connected_ms_ago: ctx.unix_ms.saturating_sub(self.metadata.connected_ms),
            expire_at: self.auth.lifetime.expires_at,
            unread_bytes,
            state: StateDescription {
                channels: channels.collect(),
                connection_token: TokenDescription {
                    uid: token.id.as_deref(),
                    issued_at: token.issued_at,
                },
                meta: token.meta().and_then(|meta| serde_json::from_str(meta).ok()),
            },
        };
        serde_json::to_vec(&description).unwrap_or_default().into()
    }
}
