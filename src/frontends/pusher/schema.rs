//! JSON types: the request bodies of Pusher's HTTP API, and the parameters and results of the server API.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

/// An event for one or more channels.
#[derive(Deserialize)]
pub(super) struct EventBody {
    pub(super) name: String,
    pub(super) data: Value,
    #[serde(default)]
    pub(super) channels: Vec<String>,
    #[serde(default)]
    pub(super) channel: Option<String>,
    #[serde(default)]
    pub(super) socket_id: Option<String>,
    #[serde(default)]
    pub(super) info: Option<String>,
}

impl EventBody {
    /// The channel whose attributes a batch response reports. The response has one set of attributes per event.
    pub(super) fn info_channel(&self) -> &str {
        self.channel.as_ref().or(self.channels.first()).map_or("", String::as_str)
    }
}

/// A batch of events.
#[derive(Deserialize)]
pub(super) struct BatchBody {
    pub(super) batch: Vec<EventBody>,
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

/// Result of `presence`.
#[derive(Deserialize)]
pub(super) struct PresenceResult {
    pub(super) presence: BTreeMap<String, PresenceEntry>,
}

/// One entry of `presence`.
#[derive(Deserialize)]
pub(super) struct PresenceEntry {
    pub(super) user: String,
}

/// Parameters of `broadcast`. `data` is passed through verbatim.
#[derive(Serialize)]
pub(super) struct BroadcastParams {
    pub(super) channels: Vec<String>,
    pub(super) data: Box<RawValue>,
    pub(super) tags: BTreeMap<String, String>,
}

/// Result of `broadcast`.
#[derive(Deserialize)]
pub(super) struct BroadcastResult {
    pub(super) responses: Vec<BroadcastResponse>,
}

/// The outcome for one channel.
#[derive(Deserialize)]
pub(super) struct BroadcastResponse {
    pub(super) error: Option<BroadcastError>,
}

/// The error for one channel.
#[derive(Deserialize)]
pub(super) struct BroadcastError {
    pub(super) code: u32,
    pub(super) message: String,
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
            let event: EventBody = serde_json::from_str(&body).expect("an event");
            assert_eq!(event.info_channel(), "a", "{channels}");
        }
    }
}
