//! The JSON results of the server API, in the format that Centrifugo's Python library `cent` expects.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use serde::ser::{Error as _, Serializer};
use serde_json::value::{RawValue, to_raw_value};

use super::schema::*;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Position;
use orbweb_protocol::peer::Attribute;

/// A successful reply.
#[derive(Serialize)]
pub(super) struct ResultReply<T> {
    pub(super) result: T,
}

/// The stream position of a publication, and its number of replicas. Empty if the channel has no history.
#[derive(Serialize, Default)]
pub(super) struct PublishResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<String>,
    /// The number of nodes that store the publication.
    #[serde(skip_serializing_if = "Option::is_none")]
    copies: Option<u8>,
}

pub(super) const PUBLISH_RESULT: &[FieldSpec] = &[
    optional("offset", Unsigned, "The offset in the stream, if the channel has a history."),
    optional("epoch", Text, "The epoch of the offset."),
    optional("copies", Unsigned, "The number of nodes that store the publication."),
];

impl PublishResult {
    /// Builds the result for a publication that is stored on `copies` nodes. 0 means that it isn't stored.
    pub(super) fn new(position: Option<Position>, copies: u8) -> Self {
        Self {
            offset: position.map(|at| at.offset),
            epoch: position.map(|at| at.epoch.to_string()),
            copies: (copies > 0).then_some(copies),
        }
    }
}

/// A part of a result that is already encoded as JSON. Other calls may share it.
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
    /// Returns the whole reply in parts, without copying the large one.
    pub(super) fn into_parts(self) -> [Bytes; 3] {
        let Self { publications, offset, epoch } = self;
        let suffix = format!(r#","offset":{offset},"epoch":"{epoch}"}}}}"#);
        [r#"{"result":{"publications":"#.into(), publications.0, suffix.into()]
    }
}

pub(super) const PUBLICATION: &[FieldSpec] = &[
    required("data", Json, "The payload."),
    required("offset", Unsigned, "The offset in the stream."),
    optional("info", Object(CLIENT), "The client that published it."),
    optional("tags", Map(&Text), "The tags of the publication."),
];

pub(super) const CLIENT: &[FieldSpec] = &[
    required("client", Text, "The id of the client."),
    required("user", Text, "The id of its user."),
    optional("conn_info", Json, "The connection info that other clients see."),
    optional("chan_info", Json, "The channel info that other clients see."),
];

/// Result of `presence`.
#[derive(Serialize)]
pub(super) struct PresenceResult {
    pub(super) presence: Encoded,
}

impl PresenceResult {
    /// Returns the whole reply in parts, without copying the large one.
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

/// The number of nodes that store a change to a user's record. Empty if the call affected only connections.
#[derive(Serialize)]
pub(super) struct ChangeResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) copies: Option<u8>,
}

pub(super) const COPIES_FIELD: FieldSpec =
    optional("copies", Unsigned, "The number of nodes that store the change.");
pub(super) const CHANGE_RESULT: &[FieldSpec] = &[COPIES_FIELD];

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

/// Parses the bytes as JSON. Returns `None` if they are empty or invalid.
fn json(bytes: &[u8]) -> Option<Box<RawValue>> {
    serde_json::from_slice(bytes).ok()
}

pub(super) fn to_raw<T: Serialize>(value: &T) -> Box<RawValue> {
    to_raw_value(value).unwrap_or_else(|error| {
        // Unreachable: our own types have string keys and no fields that fail to serialize.
        tracing::error!(code = ErrorCode::Internal.code(), %error, "api.result.unserialisable");
        RawValue::NULL.to_owned()
    })
}
