//! JSON types: the request bodies of Pusher's HTTP API, and the parameters and results of the server API.
use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use super::user_id::UserId;

/// An event for one or more channels. PHP libraries send whatever their callers pass, so the types are lenient.
#[derive(Deserialize)]
pub(super) struct EventBody<'a> {
    #[serde(deserialize_with = "name_or_number")]
    pub(super) name: String,
    #[serde(borrow)]
    pub(super) data: &'a RawValue,
    #[serde(default, deserialize_with = "names")]
    channels: Option<Vec<String>>,
    #[serde(default, deserialize_with = "names")]
    channel: Option<Vec<String>>,
    /// Anything but a connection's ID excludes nobody, such as "undefined" from a page that isn't connected yet.
    #[serde(default)]
    pub(super) socket_id: Value,
    #[serde(default)]
    pub(super) info: Option<String>,
}

impl EventBody<'_> {
    /// The names in `channels` and `channel`.
    pub(super) fn channels(&self) -> impl Iterator<Item = &str> {
        self.channel.iter().chain(&self.channels).flatten().map(String::as_str)
    }

    /// Whether it has one of the two fields. An empty list is valid, and reaches nobody.
    pub(super) fn has_channels(&self) -> bool {
        self.channel.is_some() || self.channels.is_some()
    }

    /// The channel whose attributes a batch response reports. The response has one set of attributes per event.
    pub(super) fn info_channel(&self) -> &str {
        self.channels().next().unwrap_or_default()
    }
}

fn into_name<E: serde::de::Error>(value: Value) -> Result<String, E> {
    match value {
        Value::String(name) => Ok(name),
        Value::Number(number) => Ok(number.to_string()),
        _ => Err(E::custom("a name must be a string or a number")),
    }
}

/// Parses a name, which may be a number.
pub(super) fn name_or_number<'de, D: Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    into_name(Value::deserialize(from)?)
}

/// Parses one name or a list. PHP encodes a list with gaps in its keys as an object.
fn names<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    let values = match Value::deserialize(from)? {
        Value::Null => return Ok(None),
        Value::Array(values) => values,
        Value::Object(values) => values.into_values().collect(),
        one => vec![one],
    };
    values.into_iter().map(into_name).collect::<Result<_, _>>().map(Some)
}

/// A batch of events.
#[derive(Deserialize)]
pub(super) struct BatchBody<'a> {
    #[serde(borrow)]
    pub(super) batch: Vec<EventBody<'a>>,
}

/// Result of `channels`.
#[derive(Deserialize)]
pub(super) struct ChannelsResult {
    pub(super) channels: BTreeMap<String, ClientCount>,
}

/// The number of subscribers of a channel.
#[derive(Deserialize)]
pub(super) struct ClientCount {
    pub(super) num_clients: u64,
}

/// Result of `presence_stats`.
#[derive(Deserialize)]
pub(super) struct PresenceStatsResult {
    pub(super) num_users: u64,
}

/// A member in the response of `users`.
#[derive(Serialize)]
pub(super) struct ListedUser<'a> {
    pub(super) id: UserId<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) user_info: Option<&'a RawValue>,
}

/// Result of `disconnect`.
#[derive(Deserialize)]
pub(super) struct DisconnectResult {
    /// The number of connections whose user is unknown, if there are any.
    pub(super) unidentified: Option<u64>,
}

/// Result of `history`.
#[derive(Deserialize)]
pub(super) struct HistoryResult {
    pub(super) publications: Vec<HistoryEntry>,
}

/// One publication.
#[derive(Deserialize)]
pub(super) struct HistoryEntry {
    pub(super) data: Box<RawValue>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_reports_the_attributes_of_the_channel_or_of_the_first_of_the_channels() {
        for channels in [r#""channel":"a""#, r#""channels":["a"]"#, r#""channels":["a","b"]"#] {
            let body = format!(r#"{{"name":"n","data":"",{channels}}}"#);
            let event: EventBody<'_> = serde_json::from_str(&body).expect("an event");
            assert_eq!(event.info_channel(), "a", "{channels}");
        }
    }
}
