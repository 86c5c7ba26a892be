//! Results of the server API in JSON, in the shapes that PyPI `cent` expects.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::ser::{Error as _, Serializer};
use serde_json::value::RawValue;

use super::methods::*;
use crate::protocol::ids::Position;
use crate::protocol::message;
use crate::protocol::peer::Attribute;

/// A reply that consists of a result.
#[derive(Serialize)]
pub(super) struct ResultReply<T> {
    pub(super) result: T,
}

/// The place of a publication in its stream, and how many nodes hold it. Empty if the channel has no history.
#[derive(Serialize, Default)]
pub(super) struct PublishResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<String>,
    /// Nodes that hold it.
    #[serde(skip_serializing_if = "Option::is_none")]
    copies: Option<u8>,
}

pub(super) const PUBLISH_RESULT: &[FieldSpec] = &[
    optional("offset", Unsigned, "Its place in the stream, if the channel has a history."),
    optional("epoch", Text, "The epoch of the offset."),
    optional("copies", Unsigned, "The number of nodes that hold it."),
];

impl PublishResult {
    /// The place of a publication that `copies` nodes hold; 0 = it isn't kept.
    pub(super) fn new(position: Option<Position>, copies: u8) -> Self {
        Self {
            offset: position.map(|at| at.offset),
            epoch: position.map(|at| at.epoch.to_string()),
            copies: (copies > 0).then_some(copies),
        }
    }
}

/// A part of a result that is JSON already; other calls may hold it, too.
pub(super) struct Encoded(pub(super) Bytes);

impl Serialize for Encoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json: &RawValue = serde_json::from_slice(&self.0).map_err(S::Error::custom)?;
        json.serialize(serializer)
    }
}

/// Result of `history`.
#[derive(Serialize)]
pub(super) struct HistoryResult {
    pub(super) publications: Encoded,
    pub(super) offset: u64,
    pub(super) epoch: String,
}

impl HistoryResult {
    /// The whole reply, of which the long part isn't copied.
    pub(super) fn into_parts(self) -> [Bytes; 3] {
        let Self { publications, offset, epoch } = self;
        let suffix = format!(r#","offset":{offset},"epoch":"{epoch}"}}}}"#);
        [r#"{"result":{"publications":"#.into(), publications.0, suffix.into()]
    }
}

/// The publications of a history as the API shows them.
pub(super) fn publications(all: &[message::Publication]) -> Vec<u8> {
    let mut out = Vec::with_capacity(message::Publication::reply_capacity(all));
    // Items are made one by one, because all of them would take as much memory again.
    let items = all.iter().cloned().map(PublicationJson::from);
    let written = serde_json::Serializer::new(&mut out).collect_seq(items);
    debug_assert!(written.is_ok(), "a Vec refused bytes");
    out
}

/// One publication as the API shows it, as a line.
pub(super) fn publication_line(publication: message::Publication) -> Vec<u8> {
    let mut line = serde_json::to_vec(&PublicationJson::from(publication)).unwrap_or_default();
    line.push(b'\n');
    line
}

/// The clients of a presence as the API shows them, by their ids.
pub(super) fn presence(clients: &[message::ClientInfo]) -> Vec<u8> {
    let by_id = clients.iter().cloned().map(|info| (info.client.to_string(), info.into()));
    let by_id: BTreeMap<String, ClientJson> = by_id.collect();
    let mut out = Vec::with_capacity(message::ClientInfo::reply_capacity(clients));
    let written = serde_json::to_writer(&mut out, &by_id);
    debug_assert!(written.is_ok(), "a Vec refused bytes");
    out
}

/// One publication of a history.
#[derive(Serialize)]
struct PublicationJson {
    data: Box<RawValue>,
    offset: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    info: Option<ClientJson>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, String>,
}

pub(super) const PUBLICATION: &[FieldSpec] = &[
    required("data", Json, "What subscribers got."),
    required("offset", Unsigned, "Its place in the stream."),
    optional("info", Object(CLIENT), "The client that published it."),
    optional("tags", Map(&Text), "Texts beside the data."),
];

impl From<message::Publication> for PublicationJson {
    fn from(publication: message::Publication) -> Self {
        let message = &publication.message;
        Self {
            data: json(&message.data).unwrap_or_else(|| RawValue::NULL.to_owned()),
            offset: publication.offset,
            info: message.info.clone().map(ClientJson::from),
            tags: message.tags.clone(),
        }
    }
}

/// The client that published, or that is subscribed.
#[derive(Serialize)]
struct ClientJson {
    client: String,
    user: Arc<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    conn_info: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    chan_info: Option<Box<RawValue>>,
}

pub(super) const CLIENT: &[FieldSpec] = &[
    required("client", Text, "The id of the client."),
    required("user", Text, "The id of its user."),
    optional("conn_info", Json, "What others see of the connection."),
    optional("chan_info", Json, "What others see of it in the channel."),
];

impl From<message::ClientInfo> for ClientJson {
    fn from(info: message::ClientInfo) -> Self {
        Self {
            client: info.client.to_string(),
            user: info.user,
            conn_info: json(&info.conn_info),
            chan_info: json(&info.chan_info),
        }
    }
}

/// Result of `presence`.
#[derive(Serialize)]
pub(super) struct PresenceResult {
    pub(super) presence: Encoded,
}

impl PresenceResult {
    /// The whole reply, of which the long part isn't copied.
    pub(super) fn into_parts(self) -> [Bytes; 3] {
        [r#"{"result":{"presence":"#.into(), self.presence.0, "}}".into()]
    }
}

/// Result of `presence_stats`.
#[derive(Serialize)]
pub(super) struct StatsResult {
    pub(super) num_clients: u64,
    pub(super) num_users: u64,
}

/// How many nodes hold a change of a user's record; nothing if the call changed only connections.
#[derive(Serialize)]
pub(super) struct ChangeResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copies: Option<u8>,
}

pub(super) const CHANGE_RESULT: &[FieldSpec] =
    &[optional("copies", Unsigned, "The number of nodes that hold the change.")];

/// Result of `session_get`.
#[derive(Serialize)]
pub(super) struct AttributesResult {
    attributes: BTreeMap<String, Box<RawValue>>,
}

impl From<&[Attribute]> for AttributesResult {
    fn from(attributes: &[Attribute]) -> Self {
        let pairs = attributes.iter();
        let pairs = pairs.filter_map(|it| Some((it.key.to_string(), json(&it.value)?)));
        Self { attributes: pairs.collect() }
    }
}

/// The bytes as JSON; `None` if they are empty or no JSON.
fn json(bytes: &[u8]) -> Option<Box<RawValue>> {
    serde_json::from_slice(bytes).ok()
}
