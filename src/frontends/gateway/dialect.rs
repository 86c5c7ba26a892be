//! Dialects: adapters for the client protocols of other servers, such as Pusher. The gateway manages connections,
//! subscriptions and limits as it does for native clients. A [`Dialect`] only translates messages: it has no connection
//! state, and never blocks.
mod access;
pub(crate) mod client;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Uri;
use bytes::Bytes;

use super::origin::Origins;
use super::refusals::Cause;
use super::token::Grant;
use orbweb_centrifuge::Push;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{ClientId, Position};
use orbweb_protocol::message::{ClientInfo, Message, Publication, Recover};
use orbweb_protocol::removal::Alias;

/// Accepts the clients that use a dialect.
pub trait DialectAcceptor: fmt::Debug + Send + Sync {
    /// The path to which they connect, in route syntax.
    fn path(&self) -> String;

    /// Identifies a client by the URI of its handshake.
    fn accept(&self, uri: &Uri) -> DialectHandshake;

    /// The dialect with this [`Dialect::id`], if it still exists. Its settings may have been reloaded.
    fn dialect(&self, id: &str) -> Option<Arc<dyn Dialect>>;

    /// Whether only an application may admit clients to this channel, whatever protocol they use.
    fn is_signed(&self, channel: &Channel) -> bool;
}

/// The result of a dialect client's handshake.
#[derive(Debug)]
pub struct DialectHandshake {
    /// Translates between the client's protocol and the session.
    pub dialect: Arc<dyn Dialect>,
    /// The name that the client library reports.
    pub app_name: Box<str>,
    /// The version that the client library reports.
    pub app_version: Box<str>,
    /// The allowed origins.
    pub origins: Origins,
    /// Maximum connections on this node for clients with this [`Dialect::id`]; 0 = no limit.
    pub connections_max: u32,
    /// Set if the client is rejected. The rejection is sent over the WebSocket, because after an HTTP error the client
    /// would reconnect.
    pub rejection: Option<Rejection>,
}

/// The closing of a connection because of a client error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The cause under which it is logged and counted.
    pub cause: Cause,
    /// The close code and reason. The reason is also logged.
    pub close: CloseReason,
}

/// Why a connection is closed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseReason {
    /// The close code.
    pub code: u16,
    /// The reason for the client.
    pub reason: String,
}

/// Encodes and decodes another server's client protocol. Each message is one line of JSON, sent in a text frame. All
/// dialects of a gateway encode a push identically, so that its frame is built only once.
pub trait Dialect: fmt::Debug + Send + Sync {
    /// The protocol's name.
    fn name(&self) -> &'static str;

    /// The id by which a [`DialectAcceptor`] looks it up.
    fn id(&self) -> &str;

    /// The prefixes of its channels and of its users in the cluster. If a reload changes them, clients must reconnect.
    fn prefixes(&self) -> (&str, &str);

    /// Encodes the confirmation of a connection.
    fn encode_connected(&self, client: ClientId, ping_interval: Duration) -> Vec<u8>;

    /// Translates a text message of this client into what the gateway must do.
    fn decode(&self, message: &str, client: &ClientInfo) -> ClientAction;

    /// Encodes the confirmation of a subscription. `last` has the publications that follow immediately, or is `None` if
    /// the client has the last one. An empty result means that the confirmation is sent with the channel's
    /// [members](Self::encode_members).
    fn encode_subscribed(&self, channel: &str, last: Option<&[Publication]>) -> Vec<u8>;

    /// Encodes an error. `channel` is set if the client tried to subscribe to it.
    fn encode_error(&self, channel: Option<&Channel>, code: ErrorCode, detail: &str) -> Vec<u8>;

    /// Encodes a push. An empty result means that clients don't receive it.
    fn encode_push(&self, push: &Push<'_>) -> Vec<u8>;

    /// Encodes a notice for a client that resumes.
    fn encode_progress(&self, channel: &str, progress: Progress) -> Vec<u8>;

    /// Called for each publication of a client, once it is authorized.
    fn on_publish(&self, channel: &Channel, message: &Message);

    /// The connection that is excluded from a publication.
    fn excluded_client(&self, message: &Message) -> Option<ClientId>;

    /// Whether new subscribers of a channel receive its member list, and then an event for each user who joins or
    /// leaves.
    fn has_members(&self, channel: &Channel) -> bool;

    /// Encodes the member list for a new subscriber. `users` yields one client per user.
    fn encode_members(
        &self,
        channel: &Channel,
        users: &mut dyn Iterator<Item = &ClientInfo>,
    ) -> Vec<u8>;

    /// Encodes the last message of a connection, which may be empty, and returns it with the close code.
    fn encode_close(&self, close: &CloseReason) -> (Vec<u8>, u16);
}

/// The action that a client message requests.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// Only send this reply.
    Reply(Vec<u8>),
    /// Subscribe the client.
    Subscribe(Box<GrantedChannel>),
    /// Unsubscribe the client.
    Unsubscribe(Channel),
    /// Publish to the other subscribers of a channel. Nothing is stored.
    Publish(ClientPublication),
    /// The client has authenticated as a user, and gets this reply.
    SignIn {
        /// The user id that the connection has from now on.
        user: Arc<str>,
        /// JSON about the user that other clients see; empty = none.
        info: Bytes,
        /// The confirmation, encoded in the dialect.
        reply: Vec<u8>,
    },
    /// Refuse the request with this reply. The cause and the detail are for the operator.
    Refuse {
        /// Selects the counter and the label in the log.
        cause: Cause,
        /// The detail for the log.
        detail: String,
        /// The error for the client, encoded in the dialect.
        reply: Vec<u8>,
    },
    /// Close the connection.
    Close(Rejection),
}

/// A channel to which a client may subscribe.
#[derive(Debug, PartialEq, Eq)]
pub struct GrantedChannel {
    /// Orbweb's name for it, which may differ from the client's.
    pub channel: Channel,
    /// The client's permissions in the channel, besides the subscription.
    pub grant: Grant,
    /// Whether the client wants the last publication from before it subscribed.
    pub wants_last_publication: bool,
    /// Whether its application has signed the subscription. If so, no backend is called.
    pub is_signed: bool,
    /// The user id that the signature covers, if any.
    pub user: Option<Arc<str>>,
    /// Set if the client tracks its positions.
    pub resume: Option<Resume>,
}

/// The request of a client that tracks its positions.
#[derive(Debug, PartialEq, Eq)]
pub struct Resume {
    /// Its position at the end of its previous subscription to the channel.
    pub from: Recover,
    /// Set if the client has proved that it was subscribed at that position.
    pub entitlement: Option<Entitlement>,
    /// Its earlier connections. A publication that excludes one of them isn't for this one either.
    pub previous: Vec<ClientId>,
}

/// A client's right to the publications of a signed channel. It lasts until a backend removes the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entitlement {
    /// The client's user, if its application has named one.
    pub user: Option<Alias>,
    /// When the client had this right, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// How far a client that resumes has come in a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// It has everything up to this position, and is entitled to what follows.
    At(Position, Entitlement),
    /// The publication that follows has this offset.
    Next(u64),
    /// The publication with this offset excludes it.
    Skipped(u64),
    /// It may have missed publications that it won't get.
    Gap,
}

/// A publication from a client.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientPublication {
    /// Orbweb's name for the channel, which may differ from the client's.
    pub channel: Channel,
    /// The payload, in JSON.
    pub data: Bytes,
    /// They travel with the payload to all subscribers.
    pub tags: BTreeMap<String, String>,
}
