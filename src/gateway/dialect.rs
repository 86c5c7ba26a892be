//! Protocols of other servers that clients may speak to this gateway. It has their connections, subscriptions and limits as
//! for its own clients. A [`Dialect`] only translates: it knows no connections, and never waits.
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Uri;
use bytes::Bytes;

use super::refusals::Cause;
use super::rules::Origins;
use super::token::Grant;
use crate::protocol::channel::Channel;
use crate::protocol::client::Push;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::ClientId;
use crate::protocol::message::{ClientInfo, Message, Publication};

/// Receives the clients that speak a dialect.
pub trait DialectAcceptor: fmt::Debug + Send + Sync {
    /// The path to which they connect, as routes have it.
    fn path(&self) -> &'static str;

    /// Finds out by the address of a handshake who comes.
    fn accept(&self, uri: &Uri) -> DialectHandshake;

    /// The dialect with this [`Dialect::id`], if there still is one. It may go by other settings than before.
    fn dialect(&self, id: &str) -> Option<Arc<dyn Dialect>>;
}

/// A client that comes.
#[derive(Debug)]
pub struct DialectHandshake {
    /// The client's words for what sessions do.
    pub dialect: Arc<dyn Dialect>,
    /// The name that the client's library gives itself.
    pub app_name: Box<str>,
    /// The version that it gives itself.
    pub app_version: Box<str>,
    /// The pages that may connect.
    pub origins: Origins,
    /// The connections that clients with this [`Dialect::id`] may have at this node; 0 = no limit.
    pub connections_max: u32,
    /// Set if the client may not stay. It is told so over its connection: after another answer it would come again.
    pub rejection: Option<Rejection>,
}

/// The end of a connection that a client has to blame itself for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// The cause under which it is logged and counted.
    pub cause: Cause,
    /// The end. The operator gets the reason, too.
    pub close: CloseReason,
}

/// The end of a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CloseReason {
    /// The close code.
    pub code: u16,
    /// The reason for the client.
    pub reason: String,
}

/// A protocol in the words of its own clients. Each message is JSON on one line, and goes out in a text frame. All dialects
/// of a gateway have the same words for a push, so that its frame is made once.
pub trait Dialect: fmt::Debug + Send + Sync {
    /// The protocol's name.
    fn name(&self) -> &'static str;

    /// The word by which a [`DialectAcceptor`] finds it again.
    fn id(&self) -> &str;

    /// Tells a client that it is connected.
    fn encode_connected(&self, client: ClientId, ping_interval: Duration) -> Vec<u8>;

    /// Understands a message of a client.
    fn decode(&self, message: &str, client: &ClientInfo) -> ClientAction;

    /// Tells a client that its subscription has begun. `last`: the publications that follow at once; `None` = the client has
    /// had the subscription before. Empty = that is told with the channel's [members](Self::encode_members).
    fn encode_subscribed(&self, channel: &str, last: Option<&[Publication]>) -> Vec<u8>;

    /// Tells a client that something was refused. `channel`: the one to which it wanted to subscribe, if it did.
    fn encode_error(&self, channel: Option<&Channel>, code: ErrorCode, detail: &str) -> Vec<u8>;

    /// The words for a push. Empty = clients aren't told.
    fn encode_push(&self, push: &Push<'_>) -> Vec<u8>;

    /// Hears what a client publishes, once that is allowed.
    fn on_publish(&self, channel: &Channel, message: &Message);

    /// The connection that doesn't get a publication.
    fn excluded_client(&self, message: &Message) -> Option<ClientId>;

    /// Whether new subscribers of a channel are told who is there, and then of each user who comes or has left.
    fn has_members(&self, channel: &Channel) -> bool;

    /// Tells a new subscriber who is there. `users` has one client of each user.
    fn encode_members(
        &self,
        channel: &Channel,
        users: &mut dyn Iterator<Item = &ClientInfo>,
    ) -> Vec<u8>;

    /// The last message before the end of a connection, and the code to close it with. The message may be empty.
    fn encode_close(&self, close: &CloseReason) -> (Vec<u8>, u16);
}

/// A client's wish.
#[derive(Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// It only needs this answer.
    Reply(Vec<u8>),
    /// Subscribe it.
    Subscribe(GrantedChannel),
    /// End its subscription.
    Unsubscribe(Channel),
    /// Publish to the other subscribers of a channel. Nothing is kept.
    Publish(ClientPublication),
    /// It has proved who its user is, and gets this answer.
    SignIn {
        /// The user.
        user: Arc<str>,
        /// The answer.
        reply: Vec<u8>,
    },
    /// Refuse it with this answer. The cause and the details are for the operator.
    Refuse {
        /// The cause.
        cause: Cause,
        /// The details.
        detail: String,
        /// The answer.
        reply: Vec<u8>,
    },
    /// End its connection.
    Close(Rejection),
}

/// A channel to which a client may subscribe.
#[derive(Debug, PartialEq, Eq)]
pub struct GrantedChannel {
    /// The channel.
    pub channel: Channel,
    /// All that the client has there beside the subscription.
    pub grant: Grant,
    /// Whether it wants the last publication before it came.
    pub wants_last_publication: bool,
    /// Whether its application has signed that it may have the channel. Then no backend is asked.
    pub is_signed: bool,
}

/// A publication of a client.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientPublication {
    /// The channel.
    pub channel: Channel,
    /// The payload, in JSON.
    pub data: Bytes,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
}
