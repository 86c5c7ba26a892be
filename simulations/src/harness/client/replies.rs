//! The subset of the Centrifuge protocol's JSON server messages that the virtual clients use, and the position that they
//! send back.
use std::collections::BTreeMap;

use orbweb_protocol::ids::{Position, StreamEpoch};
use serde::{Deserialize, Deserializer, Serialize};

/// A reply, a push, or (with neither) a ping.
#[derive(Deserialize)]
pub(crate) struct Reply {
    #[serde(default)]
    pub(crate) id: u32,
    pub(crate) error: Option<ReplyError>,
    pub(crate) connect: Option<Connected>,
    pub(crate) subscribe: Option<Subscribed>,
    pub(crate) presence: Option<Presence>,
    pub(crate) rpc: Option<Rpc>,
    pub(crate) push: Option<Push>,
}

#[derive(Default, Deserialize)]
pub(crate) struct Connected {
    /// The channels to which the server subscribes the client.
    #[serde(default)]
    pub(crate) subs: BTreeMap<String, Subscribed>,
}

/// The clients in a channel, by connection.
#[derive(Deserialize)]
pub(crate) struct Presence {
    #[serde(default)]
    presence: BTreeMap<String, PresenceEntry>,
}

impl Presence {
    /// The user of each connection, by client id.
    pub(crate) fn members(self) -> BTreeMap<String, String> {
        self.presence.into_iter().map(|(client, entry)| (client, entry.user)).collect()
    }

    /// The user of each connection, sorted. An anonymous connection has an empty string.
    pub(crate) fn users(self) -> Vec<String> {
        let mut users: Vec<String> = self.presence.into_values().map(|entry| entry.user).collect();
        users.sort_unstable();
        users
    }
}

/// The result of an RPC.
#[derive(Deserialize)]
pub(crate) struct Rpc {
    pub(crate) data: Attributes,
}

/// Attributes by key, if the method reads them.
#[derive(Deserialize)]
pub(crate) struct Attributes {
    #[serde(default)]
    pub(crate) attributes: BTreeMap<String, u64>,
}

#[derive(Deserialize)]
pub(crate) struct PresenceEntry {
    pub(crate) client: String,
    #[serde(default)]
    pub(crate) user: String,
}

/// A join or a leave.
#[derive(Deserialize)]
pub(crate) struct MemberEvent {
    pub(crate) info: PresenceEntry,
}

#[derive(Deserialize)]
pub(crate) struct ReplyError {
    pub(crate) code: u32,
    #[serde(default)]
    pub(crate) temporary: bool,
}

#[derive(Deserialize)]
pub(crate) struct Subscribed {
    #[serde(default, deserialize_with = "epoch")]
    pub(crate) epoch: Option<StreamEpoch>,
    #[serde(default)]
    pub(crate) offset: u64,
    #[serde(default)]
    pub(crate) was_recovering: bool,
    #[serde(default)]
    pub(crate) recovered: bool,
    #[serde(default)]
    pub(crate) publications: Vec<Publication>,
}

#[derive(Deserialize)]
pub(crate) struct Push {
    pub(crate) channel: String,
    #[serde(rename = "pub")]
    pub(crate) publication: Option<Publication>,
    pub(crate) subscribe: Option<Subscribed>,
    pub(crate) unsubscribe: Option<Unsubscribed>,
    pub(crate) join: Option<MemberEvent>,
    pub(crate) leave: Option<MemberEvent>,
}

#[derive(Deserialize)]
pub(crate) struct Publication {
    pub(crate) data: Payload,
    #[serde(default)]
    pub(crate) offset: u64,
    #[serde(default, deserialize_with = "epoch")]
    pub(crate) epoch: Option<StreamEpoch>,
}

/// The data of a publication.
#[derive(Deserialize, Serialize)]
#[serde(untagged)]
pub(crate) enum Payload {
    /// The publication's number in the run.
    Number(u64),
    /// The number, and padding that makes the payload large.
    Padded(u64, String),
}

impl Payload {
    pub(crate) fn new(number: u64, padding: usize) -> Self {
        match padding {
            0 => Self::Number(number),
            padding => Self::Padded(number, "x".repeat(padding)),
        }
    }

    pub(crate) fn number(&self) -> u64 {
        match self {
            Self::Number(number) | Self::Padded(number, _) => *number,
        }
    }
}

#[derive(Deserialize)]
pub(crate) struct Unsubscribed {
    pub(crate) code: u32,
}

fn epoch<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<StreamEpoch>, D::Error> {
    let text = String::deserialize(deserializer)?;
    text.parse().map(Some).map_err(serde::de::Error::custom)
}

/// The request fields that recover a channel from a position.
pub(crate) fn recovery_request(position: &Position) -> serde_json::Value {
    let (epoch, offset) = (position.epoch.to_string(), position.offset);
    serde_json::json!({ "recover": true, "epoch": epoch, "offset": offset })
}
