//! Writes the messages to clients. `data` is JSON inside a text, except in answers that concern one client alone.
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::app::{App, ChannelKind};
use super::event_data;
use crate::gateway::dialect::CloseReason;
use crate::protocol::client::{PublicationFields, Push};
use crate::protocol::codes::{DisconnectCode, ErrorCode};
use crate::protocol::ids::ClientId;
use crate::protocol::message::{ClientInfo, Message, Publication};

/// Clients that have heard nothing for so much longer than the pause between pings ask whether the node is there.
const ACTIVITY_MARGIN: Duration = Duration::from_secs(5);
/// The codes of `pusher:error`. Clients stay away for good after 4000 to 4099, and come back at once after 4200 to 4299.
pub(super) const UNKNOWN_APP: u16 = 4001;
const OVER_QUOTA: u16 = 4004;
pub(super) const UNAUTHORIZED: u16 = 4009;
const RECONNECT: u16 = 4200;
const NO_PONG: u16 = 4201;
const COMMAND_FAILED: u16 = 4301;
/// Clients stay away after a close with these.
const TERMINAL_CODES: std::ops::Range<u16> = 4000..4100;

/// A message to a client.
#[derive(Serialize)]
struct PusherEvent<'a> {
    event: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<&'a str>,
    data: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_id: Option<&'a str>,
}

impl PusherEvent<'_> {
    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts can always be written")
    }
}

fn channel_event<'a>(event: &'a str, channel: &'a str, data: &'a str) -> PusherEvent<'a> {
    PusherEvent { event, channel: Some(channel), data, user_id: None }
}

pub(super) fn connection_established(client: ClientId, ping_interval: Duration) -> Vec<u8> {
    let activity_timeout = (ping_interval + ACTIVITY_MARGIN).as_secs().max(1);
    let data =
        json!({ "socket_id": event_data::socket_id(client), "activity_timeout": activity_timeout });
    let data = data.to_string();
    let event = "pusher:connection_established";
    PusherEvent { event, channel: None, data: &data, user_id: None }.to_json()
}

pub(super) fn pong() -> Vec<u8> {
    PusherEvent { event: "pusher:pong", channel: None, data: "{}", user_id: None }.to_json()
}

/// The answer to something that wasn't done. The connection stays.
pub(super) fn command_error(reason: &str) -> Vec<u8> {
    error(COMMAND_FAILED, reason)
}

fn error(code: u16, message: &str) -> Vec<u8> {
    json!({ "event": "pusher:error", "data": { "code": code, "message": message } })
        .to_string()
        .into_bytes()
}

/// The answer to a client that doesn't get a subscription.
pub(super) fn subscription_error(channel: &str, status: u16, reason: &str) -> Vec<u8> {
    let error_type = if status == 401 { "AuthError" } else { "SubscriptionError" };
    json!({
        "event": "pusher:subscription_error",
        "channel": channel,
        "data": { "type": error_type, "error": reason, "status": status },
    })
    .to_string()
    .into_bytes()
}

/// The HTTP status that tells clients of an error.
pub(super) fn http_status(code: ErrorCode) -> u16 {
    match code {
        ErrorCode::PermissionDenied | ErrorCode::Unauthorized => 403,
        ErrorCode::LimitExceeded => 413,
        ErrorCode::TooManyRequests => 429,
        code if code.is_temporary() => 503,
        _ => 400,
    }
}

pub(super) fn signin_success(user_data: &str) -> Vec<u8> {
    json!({ "event": "pusher:signin_success", "data": { "user_data": user_data } })
        .to_string()
        .into_bytes()
}

/// The beginning of a subscription, and whether the last event is missing that the client wants.
pub(super) fn subscription_succeeded(name: &str, last: Option<&[Publication]>) -> Vec<u8> {
    let kind = ChannelKind::from_name(name);
    let mut bytes = Vec::new();
    if !kind.is_presence {
        bytes = channel_event("pusher_internal:subscription_succeeded", name, "{}").to_json();
    }
    if kind.is_cache && last.is_some_and(<[_]>::is_empty) {
        if !bytes.is_empty() {
            bytes.push(b'\n');
        }
        bytes.extend(channel_event("pusher:cache_miss", name, "{}").to_json());
    }
    bytes
}

/// The JSON about a user that others see.
fn user_info(info: &ClientInfo) -> &RawValue {
    let json = [&info.chan_info, &info.conn_info].into_iter().find(|info| !info.is_empty());
    let json = json.and_then(|info| serde_json::from_slice(info).ok());
    json.unwrap_or_else(|| serde_json::from_str("{}").expect("an object"))
}

#[derive(Serialize)]
struct PresenceData<'a> {
    presence: MemberHash<'a>,
}

#[derive(Serialize)]
struct MemberHash<'a> {
    count: usize,
    ids: Vec<&'a str>,
    hash: BTreeMap<&'a str, &'a RawValue>,
}

/// The beginning of a subscription to a channel with members: the users of the app who are there.
pub(super) fn presence_subscription_succeeded(
    app: &App,
    channel: &str,
    users: &mut dyn Iterator<Item = &ClientInfo>,
) -> Vec<u8> {
    let members = users.filter_map(|info| Some((app.user_id(&info.user)?, user_info(info))));
    let hash: BTreeMap<&str, &RawValue> = members.collect();
    let presence = MemberHash { count: hash.len(), ids: hash.keys().copied().collect(), hash };
    let data = serde_json::to_string(&PresenceData { presence }).unwrap_or_default();
    let name = app.pusher_name(channel).unwrap_or_default();
    channel_event("pusher_internal:subscription_succeeded", &name, &data).to_json()
}

/// The words for a push; empty if there are none.
pub(super) fn push(app: &App, push: &Push<'_>) -> Vec<u8> {
    match push {
        Push::Publication { channel, publication } => publication_event(app, channel, publication),
        Push::Join { channel, info } => member_event(app, channel, info, true),
        Push::Leave { channel, info } => member_event(app, channel, info, false),
        _ => Vec::new(),
    }
}

/// Its `user_info` goes on as it came: not all JSON can be read into a value and written again.
#[derive(Serialize)]
struct MemberData<'a> {
    user_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_info: Option<&'a RawValue>,
}

/// A member who has come, or has left.
fn member_event(app: &App, channel: &str, info: &ClientInfo, joined: bool) -> Vec<u8> {
    let name = app.pusher_name(channel).filter(|name| ChannelKind::from_name(name).is_presence);
    let Some((name, user_id)) = name.zip(app.user_id(&info.user)) else { return Vec::new() };
    let event =
        if joined { "pusher_internal:member_added" } else { "pusher_internal:member_removed" };
    let data = MemberData { user_id, user_info: joined.then(|| user_info(info)) };
    channel_event(event, &name, &serde_json::to_string(&data).unwrap_or_default()).to_json()
}

fn publication_event(app: &App, channel: &str, publication: &PublicationFields<'_>) -> Vec<u8> {
    let Some(name) = app.pusher_name(channel) else { return Vec::new() };
    let message = publication.message;
    let (event, data) = (event_data::event_name(message), event_data::data_string(message));
    let user_id = sender_id(app, &name, message);
    PusherEvent { event, channel: Some(&name), data: &data, user_id }.to_json()
}

/// The id of the client's user who has sent an event, as members of a channel know it.
pub(super) fn sender_id<'a>(app: &App, name: &str, message: &'a Message) -> Option<&'a str> {
    let info = message.info.as_ref().filter(|_| ChannelKind::from_name(name).is_presence)?;
    app.user_id(&info.user)
}

/// The end of a connection in the codes that clients know, with a message where they stay away for good.
pub(super) fn close(close_reason: &CloseReason) -> (Vec<u8>, u16) {
    let code = match close_reason.code {
        code if code == DisconnectCode::Shutdown.code() => RECONNECT,
        code if code == DisconnectCode::ForceReconnect.code() => RECONNECT,
        code if code == DisconnectCode::NoPong.code() => NO_PONG,
        code if code == DisconnectCode::ConnectionLimit.code() => OVER_QUOTA,
        3500..4000 => UNAUTHORIZED,
        code => code,
    };
    let bytes =
        if TERMINAL_CODES.contains(&code) { error(code, &close_reason.reason) } else { Vec::new() };
    (bytes, code)
}

/// A text for a log or an answer that quotes somebody.
pub(super) fn truncate(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(100) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}
