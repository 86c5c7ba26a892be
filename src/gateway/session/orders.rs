//! Carries out orders of the server API at a connection: closes it over a revoked token, begins and ends its
//! subscriptions, changes the end of its credentials, describes it.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::protocol::client::command::ConnectRequest;
use crate::protocol::codes::Disconnect;
use crate::protocol::ids::ClientId;
use crate::protocol::peer::{Act, Selection, Subscription};
use crate::protocol::user::Revoked;

use super::login::REVOKED;
use super::{Effects, Last, Scene, Session};
use crate::gateway::refusals::Cause;
use crate::gateway::token::{Grant, Lifetime};
use crate::gateway::wire::Wire;

/// Letters of a name or a version that a client gives of itself.
const NAME_MAX: usize = 32;

/// The facts by which the server API knows a connection, beside its user.
#[derive(Debug)]
pub(super) struct About {
    /// The secret that the connect reply tells the client.
    pub(super) session: ClientId,
    app_name: Box<str>,
    app_version: Box<str>,
    connected_ms: u64,
}

impl About {
    /// A connection that hasn't sent its connect command.
    pub(super) fn nothing() -> Self {
        Self {
            session: ClientId(0),
            app_name: Box::default(),
            app_version: Box::default(),
            connected_ms: 0,
        }
    }

    pub(super) fn new(request: &ConnectRequest<'_>, scene: Scene<'_>) -> Self {
        let short = |text: &str| text.chars().take(NAME_MAX).collect();
        Self {
            session: ClientId(rand::random()),
            app_name: short(&request.name),
            app_version: short(&request.version),
            connected_ms: scene.unix_ms,
        }
    }

    /// Whether the client has the SDK that gives itself this name.
    pub(super) fn has_sdk(&self, name: &str) -> bool {
        *self.app_name == *name
    }
}

/// A connection in the format of Centrifugo, with the node and the time that it has been there.
#[derive(Serialize)]
struct DescribedClient<'a> {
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
    state: DescribedState<'a>,
}

#[derive(Serialize)]
struct DescribedState<'a> {
    channels: BTreeMap<&'a str, BTreeMap<(), ()>>,
    connection_token: DescribedToken<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    meta: Option<&'a RawValue>,
}

#[derive(Serialize)]
struct DescribedToken<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    uid: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    issued_at: Option<u64>,
}

impl Session {
    /// Notes which tokens of the user are revoked. Closes the connection if its own is one of them, and ends the
    /// subscriptions of others.
    pub(in crate::gateway) fn heed(
        &mut self,
        revoked: &[Revoked],
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        if self.login.heed(revoked) {
            scene.rules.refusals.note(Cause::TokenRevoked, || format!("user {}", self.info.user));
            effects.close = Some(Disconnect::InvalidToken);
            effects.why = REVOKED.into();
            return;
        }
        let ended = self.subscriptions.all.iter().filter(|(_, subscription)| {
            let token = subscription.grant.as_ref().and_then(|grant| grant.credentials.as_deref());
            token.is_some_and(|token| self.login.is_revoked(token))
        });
        for channel in ended.map(|(channel, _)| channel.clone()).collect::<Vec<_>>() {
            self.end_subscription(&channel, scene, effects);
        }
    }

    /// Carries out an order, if this connection is one of those that it concerns. Returns the description that it
    /// asks for, which is empty for most orders. `unread` bytes wait for the client. The shard closes connections
    /// itself.
    pub(in crate::gateway) fn obey(
        &mut self,
        (selection, act): (&Selection, &Act),
        unread: usize,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) -> Option<Bytes> {
        if !selection.has(self.info.client, self.about.session) {
            return None;
        }
        match act {
            Act::Describe => return Some(self.describe(unread, effects.wire, scene)),
            Act::Count | Act::Close { .. } => {}
            Act::Unsubscribe(channel) => {
                self.assignments.take_away(channel);
                self.end_by_order(channel, scene, effects);
            }
            Act::Subscribe(subscription) => self.begin_by_order(subscription, scene, effects),
            Act::Refresh(expires) => self.login.lifetime.renew(*expires),
            Act::Renew { expires, info } => {
                let shown = self.subscriptions.shown(&self.info, scene);
                self.login.lifetime.renew(*expires);
                self.info.conn_info = scene.rules.memory.kept(info.clone());
                self.subscriptions.show_anew(&shown, &self.info, scene, effects);
            }
        }
        Some(Bytes::new())
    }

    /// Begins a server-side subscription, unless the client is subscribed already.
    fn begin_by_order(
        &mut self,
        subscription: &Subscription,
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let channel = &subscription.channel;
        self.assignments.give_back(channel);
        if self.subscriptions.all.get(channel).is_some() {
            return;
        }
        let grant = Grant {
            lifetime: Lifetime::until(subscription.expires),
            info: subscription.info.clone(),
            data: subscription.data.clone(),
            hidden: subscription.hidden,
            recovery: subscription.recovery,
            ..Grant::default()
        };
        let grant = grant.kept(&scene.rules.memory).if_any();
        self.begin_server_side(channel, grant, subscription.recover, Last::No, scene, effects);
    }

    fn describe(&self, unread_bytes: usize, wire: Wire, scene: Scene<'_>) -> Bytes {
        let channels = self.subscriptions.all.iter().map(|(it, _)| (it.as_str(), BTreeMap::new()));
        let token = &self.login.credentials;
        let description = DescribedClient {
            client: self.info.client.to_string(),
            user: &self.info.user,
            app_name: &self.about.app_name,
            app_version: &self.about.app_version,
            transport: wire.transport(),
            protocol: self.dialect.as_ref().map_or(wire.protocol(), |dialect| dialect.name()),
            node: scene.rules.node.as_str(),
            connected_ms_ago: scene.unix_ms.saturating_sub(self.about.connected_ms),
            expire_at: self.login.lifetime.expires,
            unread_bytes,
            state: DescribedState {
                channels: channels.collect(),
                connection_token: DescribedToken {
                    uid: token.id.as_deref(),
                    issued_at: token.issued,
                },
                meta: token.meta().and_then(|meta| serde_json::from_str(meta).ok()),
            },
        };
        serde_json::to_vec(&description).unwrap_or_default().into()
    }
}
