//! Encodes messages to Pusher clients. `data` is a JSON-encoded string, except in replies that concern only one client.
use std::borrow::Cow;
use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::app::{App, ChannelKind};
use super::event_data;
use super::user_id::UserId;
use orbweb_centrifuge::{PublicationFields, Push};
use orbweb_gateway::dialect::CloseReason;
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::{ClientInfo, Message, Publication};

/// A client that receives nothing for the ping interval plus this margin sends its own ping.
const ACTIVITY_MARGIN: Duration = Duration::from_secs(5);
/// The codes of `pusher:error`. Clients never reconnect after 4000 to 4099, and reconnect at once after 4200 to 4299.
pub(super) const UNKNOWN_APP: u16 = 4001;
const OVER_QUOTA: u16 = 4004;
pub(super) const UNAUTHORIZED: u16 = 4009;
const RECONNECT: u16 = 4200;
const NO_PONG: u16 = 4201;
const COMMAND_FAILED: u16 = 4301;
/// Clients don't reconnect after a close with these codes.
const TERMINAL_CODES: std::ops::Range<u16> = 4000..4100;

/// A message to a client.
#[derive(Serialize)]
pub(super) struct PusherEvent<'a> {
    event: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    channel: Option<&'a str>,
    data: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_id: Option<UserId<'a>>,
}

impl PusherEvent<'_> {
    pub(super) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings always serialize")
    }
}

pub(super) fn channel_event<'a>(
    event: &'a str,
    channel: &'a str,
    data: &'a str,
) -> PusherEvent<'a> {
    PusherEvent { event, channel: Some(channel), data, user_id: None }
}

pub(super) fn connection_established(
    app: &App,
    client: ClientId,
    ping_interval: Duration,
) -> Vec<u8> {
    let activity_timeout =
        app.activity_timeout.unwrap_or(ping_interval + ACTIVITY_MARGIN).as_secs().max(1);
    let data =
        json!({ "socket_id": event_data::socket_id(client), "activity_timeout": activity_timeout });
    let data = data.to_string();
    let event = "pusher:connection_established";
    PusherEvent { event, channel: None, data: &data, user_id: None }.to_json()
}

pub(super) fn pong() -> Vec<u8> {
    PusherEvent { event: "pusher:pong", channel: None, data: "{}", user_id: None }.to_json()
}

/// The reply to a failed command. The connection stays open.
pub(super) fn command_error(reason: &str) -> Vec<u8> {
    error(COMMAND_FAILED, reason)
}

fn error(code: u16, message: &str) -> Vec<u8> {
    json!({ "event": "pusher:error", "data": { "code": code, "message": message } })
        .to_string()
        .into_bytes()
}

/// The reply to a refused subscription.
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

/// The HTTP status that represents an error to clients.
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

/// The confirmation of a subscription, plus a cache miss if a cache channel has no last event.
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

/// The JSON about a user that other members see, if there is any. It was validated when the client subscribed.
pub(super) fn stored_info(info: &ClientInfo) -> Option<&[u8]> {
    let json = [&info.chan_info, &info.conn_info].into_iter().find(|info| !info.is_empty());
    json.map(|json| json.trim_ascii())
}

fn user_info(info: &ClientInfo) -> &RawValue {
    let json = stored_info(info).and_then(|info| serde_json::from_slice(info).ok());
    json.unwrap_or_else(|| serde_json::from_str("{}").expect("an object"))
}

/// The confirmation of a subscription to a presence channel. It lists the app's users who are present. `hash` is
/// Pusher's name for the map from user ID to user info.
pub(super) fn presence_subscription_succeeded(
    app: &App,
    channel: &str,
    users: &mut dyn Iterator<Item = &ClientInfo>,
) -> Vec<u8> {
    // Each join gets the whole room, so the infos are copied without being parsed.
    let (mut ids, mut hash) = (Vec::new(), Vec::new());
    for (id, info) in users.filter_map(|info| Some((UserId::of(app, info)?, info))) {
        if !ids.is_empty() {
            hash.push(b',');
        }
        serde_json::to_writer(&mut hash, id.text).expect("strings always serialize");
        hash.push(b':');
        hash.extend_from_slice(stored_info(info).unwrap_or(b"{}"));
        ids.push(id);
    }

    let (count, hash) = (ids.len(), str::from_utf8(&hash).unwrap_or_default());
    let ids = serde_json::to_string(&ids).expect("IDs always serialize");
    let data = format!(r#"{{"presence":{{"count":{count},"ids":{ids},"hash":{{{hash}}}}}}}"#);
    let name = app.pusher_name(channel).unwrap_or_default();
    channel_event("pusher_internal:subscription_succeeded", &name, &data).to_json()
}

/// Encodes a push; empty if Pusher has no equivalent.
pub(super) fn push(app: &App, push: &Push<'_>) -> Vec<u8> {
    match push {
        Push::Publication { channel, publication } => publication_event(app, channel, publication),
        Push::Join { channel, info } => member_event(app, channel, info, true),
        Push::Leave { channel, info } => member_event(app, channel, info, false),
        _ => Vec::new(),
    }
}

/// `user_info` is passed through verbatim, because not all JSON survives parsing and serializing.
#[derive(Serialize)]
struct MemberData<'a> {
    user_id: UserId<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user_info: Option<&'a RawValue>,
}

/// The event for a member who joined or left.
fn member_event(app: &App, channel: &str, info: &ClientInfo, joined: bool) -> Vec<u8> {
    let name = app.pusher_name(channel).filter(|name| ChannelKind::from_name(name).is_presence);
    let Some((name, user_id)) = name.zip(UserId::of(app, info)) else { return Vec::new() };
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

/// The user ID of an event's sender, as the members of a presence channel see it.
pub(super) fn sender_id<'a>(app: &App, name: &str, message: &'a Message) -> Option<UserId<'a>> {
    let info = message.info.as_ref().filter(|_| ChannelKind::from_name(name).is_presence)?;
    UserId::of(app, info)
}

/// Maps a close reason to a Pusher close code. Also returns an error message if the client won't reconnect.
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

/// Truncates untrusted input that is quoted in a log or a reply.
pub(super) fn truncate(text: &str) -> Cow<'_, str> {
    match text.char_indices().nth(100) {
        Some((end, _)) => format!("{}…", &text[..end]).into(),
        None => text.into(),
    }
}
