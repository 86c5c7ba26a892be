//! Commands: the requests of clients. They borrow from the frame that contained them, and are the same in all formats.
use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::MapAccess;
use serde::de::value::MapAccessDeserializer;
use serde_json::value::RawValue;

use orbweb_protocol::payload::Payload;

use super::fields::{FieldType, optional, payload, publication_payload};
use super::filter::FilterNode;

/// Flag of a subscribe request: the SDK understands numeric channel ids. JavaScript SDKs that send it also read the
/// epoch of a position from publications, except 5.5.2 and 5.5.3. Earlier ones do neither.
pub const FLAG_CHANNEL_COMPACTION: u32 = 1;
/// Flag of a subscribe request: reply with error 112 if the position can't be recovered.
pub const FLAG_REJECT_UNRECOVERED: u32 = 2;

/// One command. Unknown fields are skipped.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Command<'a> {
    /// Chosen by the client; 0 for `send` and pong.
    #[serde(deserialize_with = "optional")]
    pub id: u32,
    /// Version 1 of the Centrifuge client protocol puts all requests in this field, so only its clients send it.
    pub params: Option<serde::de::IgnoredAny>,
    #[serde(borrow)]
    pub(super) connect: Option<ConnectRequest<'a>>,
    #[serde(borrow)]
    pub(super) subscribe: Option<SubscribeRequest<'a>>,
    #[serde(borrow)]
    pub(super) unsubscribe: Option<ChannelRequest<'a>>,
    #[serde(borrow)]
    pub(super) publish: Option<PublishRequest<'a>>,
    #[serde(borrow)]
    pub(super) presence: Option<ChannelRequest<'a>>,
    #[serde(borrow)]
    pub(super) presence_stats: Option<ChannelRequest<'a>>,
    #[serde(borrow)]
    pub(super) history: Option<HistoryRequest<'a>>,
    pub(super) ping: Option<EmptyObject>,
    #[serde(borrow)]
    pub(super) send: Option<SendRequest<'a>>,
    #[serde(borrow)]
    pub(super) rpc: Option<RpcRequest<'a>>,
    #[serde(borrow)]
    pub(super) refresh: Option<RefreshRequest<'a>>,
    #[serde(borrow)]
    pub(super) sub_refresh: Option<SubRefreshRequest<'a>>,
}

/// Why a command can't be decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MalformedCommand {
    /// The command's id; 0 = none could be found.
    pub id: u32,
    /// Which field is wrong, and how.
    pub reason: String,
}

/// The request of a command.
#[derive(Debug)]
pub enum Method<'a> {
    /// Authenticate and receive the server-side subscriptions.
    Connect(ConnectRequest<'a>),
    /// Subscribe to a channel.
    Subscribe(SubscribeRequest<'a>),
    /// Unsubscribe from a channel.
    Unsubscribe(ChannelRequest<'a>),
    /// Publish to a channel.
    Publish(PublishRequest<'a>),
    /// Read which clients are present.
    Presence(ChannelRequest<'a>),
    /// Read how many clients are present.
    PresenceStats(ChannelRequest<'a>),
    /// Read a stream.
    History(HistoryRequest<'a>),
    /// Check that the server is alive.
    Ping,
    /// A message without a reply.
    Send(SendRequest<'a>),
    /// Call a method.
    Rpc(RpcRequest<'a>),
    /// A new connect token.
    Refresh(RefreshRequest<'a>),
    /// A new subscription token.
    SubRefresh(SubRefreshRequest<'a>),
    /// No known request. With id 0 it is a pong.
    Empty,
}

impl<'a> Command<'a> {
    /// The request. A command contains only one.
    pub fn method(self) -> Method<'a> {
        None.or(self.publish.map(Method::Publish))
            .or(self.subscribe.map(Method::Subscribe))
            .or(self.unsubscribe.map(Method::Unsubscribe))
            .or(self.connect.map(Method::Connect))
            .or(self.presence.map(Method::Presence))
            .or(self.presence_stats.map(Method::PresenceStats))
            .or(self.history.map(Method::History))
            .or(self.ping.map(|_| Method::Ping))
            .or(self.send.map(Method::Send))
            .or(self.rpc.map(Method::Rpc))
            .or(self.refresh.map(Method::Refresh))
            .or(self.sub_refresh.map(Method::SubRefresh))
            .unwrap_or(Method::Empty)
    }
}

/// An object whose fields are ignored.
#[derive(Debug, Default, Deserialize)]
pub struct EmptyObject {}

/// Fields of `connect`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ConnectRequest<'a> {
    /// JWT; empty = none.
    #[serde(borrow, deserialize_with = "optional")]
    pub token: Cow<'a, str>,
    /// Application data.
    #[serde(borrow, deserialize_with = "payload")]
    pub data: Option<&'a RawValue>,
    /// Positions of previous server-side subscriptions, and the channels that a receive-only client subscribes to.
    #[serde(borrow, deserialize_with = "optional")]
    pub subs: BTreeMap<String, SubscribeRequest<'a>>,
    /// The SDK's name, unless the application set another.
    #[serde(borrow, deserialize_with = "optional")]
    pub name: Cow<'a, str>,
    /// The application's version, if it gave one.
    #[serde(borrow, deserialize_with = "optional")]
    pub version: Cow<'a, str>,
}

/// Fields of `subscribe`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SubscribeRequest<'a> {
    /// The channel; absent inside a connect request.
    #[serde(borrow, deserialize_with = "optional")]
    pub channel: Cow<'a, str>,
    /// A token for this channel alone; empty = none.
    #[serde(borrow, deserialize_with = "optional")]
    pub token: Cow<'a, str>,
    /// Whether to recover from `epoch` and `offset`.
    #[serde(deserialize_with = "optional")]
    pub recover: bool,
    /// Whether the client wants to recover after later reconnects.
    #[serde(deserialize_with = "optional")]
    pub recoverable: bool,
    /// Whether the client wants join and leave events.
    #[serde(deserialize_with = "optional")]
    pub join_leave: bool,
    /// The epoch in which `offset` was assigned.
    #[serde(borrow, deserialize_with = "optional")]
    pub epoch: Cow<'a, str>,
    /// The offset of the last publication that the client has seen.
    #[serde(deserialize_with = "optional")]
    pub offset: u64,
    /// Whether a new subscriber without an SDK wants the last publication.
    #[serde(deserialize_with = "optional")]
    pub last: bool,
    /// The delta format that the SDK offers. Only "fossil" exists, and the server may ignore any offer.
    #[serde(borrow, deserialize_with = "optional")]
    pub delta: Cow<'a, str>,
    /// Bit flags for the SDK's capabilities and options.
    #[serde(deserialize_with = "optional")]
    pub flag: u32,
    /// The kind of subscription; 0 = to a channel's publications. Others aren't supported.
    #[serde(rename = "type", deserialize_with = "optional")]
    pub kind: u32,
    /// The tag filter: the client wants only publications with matching tags.
    #[serde(deserialize_with = "optional")]
    pub tf: Option<FilterNode>,
}

impl<'de> FieldType<'de> for BTreeMap<String, SubscribeRequest<'de>> {
    const EXPECTED: &'static str = "an object of subscriptions by channel";

    fn from_object<A: MapAccess<'de>>(object: A) -> Result<Self, A::Error> {
        BTreeMap::deserialize(MapAccessDeserializer::new(object))
    }
}

/// Fields of commands that name a channel and nothing else.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ChannelRequest<'a> {
    /// The name as the client sent it; empty if it is missing.
    #[serde(borrow, deserialize_with = "optional")]
    pub channel: Cow<'a, str>,
}

/// Fields of `publish`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct PublishRequest<'a> {
    /// The name as the client sent it; empty if it is missing.
    #[serde(borrow, deserialize_with = "optional")]
    pub channel: Cow<'a, str>,
    /// The payload for the subscribers; `None` if it is missing.
    #[serde(borrow, deserialize_with = "publication_payload")]
    pub data: Option<Payload<'a>>,
    /// The entry of a map that the publication would set; not supported.
    #[serde(borrow, deserialize_with = "optional")]
    pub key: Cow<'a, str>,
}

/// Fields of `history`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct HistoryRequest<'a> {
    /// The name as the client sent it; empty if it is missing.
    #[serde(borrow, deserialize_with = "optional")]
    pub channel: Cow<'a, str>,
    /// Maximum number of publications; 0 = only the position, negative = as many as allowed.
    #[serde(deserialize_with = "optional")]
    pub limit: Limit,
    /// The position at which to start.
    #[serde(borrow, deserialize_with = "optional")]
    pub since: Option<Since<'a>>,
    /// Newest first.
    #[serde(deserialize_with = "optional")]
    pub reverse: bool,
}

/// The requested number of publications.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Limit(pub i64);

/// `null` is refused: JavaScript writes `Infinity` as `null`, so it could mean all or none.
impl FieldType<'_> for Limit {
    const EXPECTED: &'static str = "an integer (-1 for as many as allowed)";

    fn from_null() -> Option<Self> {
        None
    }

    fn from_integer(number: i128) -> Option<Self> {
        number.try_into().ok().map(Limit)
    }
}

/// A position in `history`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Since<'a> {
    /// The offset of the publication after which to start.
    #[serde(deserialize_with = "optional")]
    pub offset: u64,
    /// The epoch in which the offset was assigned; empty = the current one.
    #[serde(borrow, deserialize_with = "optional")]
    pub epoch: Cow<'a, str>,
}

impl<'de> FieldType<'de> for Option<Since<'de>> {
    const EXPECTED: &'static str = "an object with offset and epoch";

    fn from_object<A: MapAccess<'de>>(object: A) -> Result<Self, A::Error> {
        Since::deserialize(MapAccessDeserializer::new(object)).map(Some)
    }
}

/// Fields of `send`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SendRequest<'a> {
    /// Any JSON value; `None` if it is missing.
    #[serde(borrow, deserialize_with = "payload")]
    pub data: Option<&'a RawValue>,
}

/// Fields of `rpc`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RpcRequest<'a> {
    /// The name of the method.
    #[serde(borrow, deserialize_with = "optional")]
    pub method: Cow<'a, str>,
    /// The method's arguments.
    #[serde(borrow, deserialize_with = "payload")]
    pub data: Option<&'a RawValue>,
}

/// Fields of `refresh`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct RefreshRequest<'a> {
    /// The JWT that replaces the connection's token.
    #[serde(borrow, deserialize_with = "optional")]
    pub token: Cow<'a, str>,
}

/// Fields of `sub_refresh`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct SubRefreshRequest<'a> {
    /// The name as the client sent it; empty if it is missing.
    #[serde(borrow, deserialize_with = "optional")]
    pub channel: Cow<'a, str>,
    /// The JWT that replaces the subscription's token.
    #[serde(borrow, deserialize_with = "optional")]
    pub token: Cow<'a, str>,
}
