//! Parses the messages of Pusher clients into gateway actions.
use std::borrow::Cow;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::app::{App, ChannelKind, USER_CHANNEL_PREFIX};
use super::encode::{
    UNAUTHORIZED, command_error, pong, signin_success, subscription_error, truncate,
};
use super::event_data::{CLIENT_EVENT_PREFIX, TaggedData, socket_id};
use orbweb_gateway::Cause;
use orbweb_gateway::dialect::{
    ClientAction, ClientPublication, CloseReason, GrantedChannel, Rejection,
};
use orbweb_gateway::token::Grant;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::payload::{self, NESTING_MAX};

/// Maximum size of `user_info` in bytes. Every member of a channel receives that of all others.
const USER_INFO_BYTES_MAX: usize = 4096;
/// Maximum length of `user_id` in bytes.
const USER_ID_BYTES_MAX: usize = 255;
/// Maximum length of an event name in bytes, as in soketi, a Pusher-compatible server.
pub(super) const EVENT_NAME_BYTES_MAX: usize = 200;

/// A message from a client.
#[derive(Deserialize)]
struct ClientMessage<'a> {
    #[serde(borrow)]
    event: Cow<'a, str>,
    #[serde(borrow, default)]
    data: Option<&'a RawValue>,
    #[serde(default)]
    channel: Option<String>,
}

#[derive(Deserialize)]
struct SubscribeData {
    channel: String,
    #[serde(default)]
    auth: Option<String>,
    #[serde(default)]
    channel_data: Option<String>,
}

#[derive(Deserialize)]
struct UnsubscribeData {
    channel: String,
}

#[derive(Deserialize)]
struct SignInData {
    auth: String,
    user_data: String,
}

/// The member data that the application signed.
#[derive(Deserialize)]
struct ChannelData<'a> {
    #[serde(borrow)]
    user_id: &'a RawValue,
    #[serde(borrow, default)]
    user_info: Option<&'a RawValue>,
}

/// The user data that the application signed.
#[derive(Deserialize)]
struct UserData<'a> {
    #[serde(borrow)]
    id: &'a RawValue,
}

/// Why a subscription is refused.
struct SubscribeError {
    cause: Cause,
    status: u16,
    reason: String,
}

impl SubscribeError {
    fn new(cause: Cause, reason: impl Into<String>) -> Self {
        let status = if cause == Cause::App { 401 } else { 400 };
        Self { cause, status, reason: reason.into() }
    }
}

/// Parses a client message into an action.
pub(super) fn parse(app: &App, message: &str, client: &ClientInfo) -> ClientAction {
    let parsed: ClientMessage<'_> = match serde_json::from_str(message) {
        Ok(parsed) => parsed,
        Err(error) => return invalid(format!("the message isn't a valid JSON event: {error}")),
    };
    match &*parsed.event {
        "pusher:ping" => ClientAction::Reply(pong()),
        "pusher:pong" => ClientAction::Reply(Vec::new()),
        "pusher:subscribe" => match parse_data::<SubscribeData>(parsed.data) {
            Some(data) => subscribe(app, &data, client),
            None => invalid("pusher:subscribe needs data with the channel".to_owned()),
        },
        "pusher:unsubscribe" => match parse_data::<UnsubscribeData>(parsed.data) {
            // The user's own channel stays subscribed until the client disconnects.
            Some(data) if data.channel.starts_with(USER_CHANNEL_PREFIX) => {
                ClientAction::Reply(Vec::new())
            }
            Some(data) => {
                app.channel(&data.channel).map_or_else(invalid, ClientAction::Unsubscribe)
            }
            None => invalid("pusher:unsubscribe needs data with the channel".to_owned()),
        },
        "pusher:signin" => match parse_data::<SignInData>(parsed.data) {
            Some(data) => sign_in(app, &data, client),
            None => invalid("pusher:signin needs data with auth and user_data".to_owned()),
        },
        event if event.starts_with(CLIENT_EVENT_PREFIX) => client_event(app, &parsed),
        event => invalid(format!("clients can't send the event {:?}", truncate(event))),
    }
}

fn invalid(reason: String) -> ClientAction {
    ClientAction::Refuse { cause: Cause::Command, reply: command_error(&reason), detail: reason }
}

/// Parses the data of a protocol event. Some clients send it as a JSON-encoded string.
fn parse_data<T: DeserializeOwned>(data: Option<&RawValue>) -> Option<T> {
    let data = data?.get();
    let unquoted = serde_json::from_str::<String>(data);
    serde_json::from_str(unquoted.as_deref().unwrap_or(data)).ok()
}

/// Parses a user ID, which may be a number: 7 and "7" are the same user.
fn parse_user_id(raw: &RawValue) -> Option<String> {
    let id = serde_json::from_str::<String>(raw.get()).ok();
    let is_number = raw.get().bytes().all(|byte| byte.is_ascii_digit());
    let id = id.or_else(|| is_number.then(|| raw.get().to_owned()));
    id.filter(|id| (1..=USER_ID_BYTES_MAX).contains(&id.len()))
}

fn subscribe(app: &App, data: &SubscribeData, client: &ClientInfo) -> ClientAction {
    let name = &*data.channel;
    if let Some(user) = name.strip_prefix(USER_CHANNEL_PREFIX) {
        // Signing in has already subscribed the client.
        let is_own = !user.is_empty() && app.user_id(&client.user) == Some(user);
        let refused = || {
            let reason =
                "only a client that has signed in as this user may subscribe to the channel";
            refuse(name, SubscribeError::new(Cause::Permission, reason))
        };
        return if is_own {
            ClientAction::Reply(super::encode::subscription_succeeded(name, None))
        } else {
            refused()
        };
    }
    match authorize(app, data, client) {
        Ok(granted) => ClientAction::Subscribe(granted),
        Err(refused) => refuse(name, refused),
    }
}

fn refuse(name: &str, SubscribeError { cause, status, reason }: SubscribeError) -> ClientAction {
    let reply = subscription_error(&truncate(name), status, &reason);
    ClientAction::Refuse { cause, detail: format!("{}: {reason}", truncate(name)), reply }
}

/// Validates and authorizes a subscription.
fn authorize(
    app: &App,
    SubscribeData { channel: name, auth, channel_data }: &SubscribeData,
    client: &ClientInfo,
) -> Result<GrantedChannel, SubscribeError> {
    let channel =
        app.channel(name).map_err(|reason| SubscribeError::new(Cause::Command, reason))?;
    let kind = ChannelKind::from_name(name);
    let missing = |reason| Err(SubscribeError::new(Cause::NotAvailable, reason));
    if kind.is_cache && !app.has_history {
        return missing("cache channels need history_size and history_ttl in the app's namespace");
    }
    if kind.is_presence && !app.has_presence {
        return missing("presence channels need presence and join_leave in the app's namespace");
    }
    let member = channel_data.as_deref().filter(|_| kind.is_presence);
    if kind.needs_auth {
        let data = member.map(|data| format!(":{data}")).unwrap_or_default();
        let string_to_sign = format!("{}:{name}{data}", socket_id(client.client));
        if !app.verify_auth(&string_to_sign, auth.as_deref().unwrap_or_default()) {
            let reason = "the signature is missing or invalid: the application and this server need the same key and secret";
            return Err(SubscribeError::new(Cause::App, reason));
        }
    }
    let mut grant = Grant { hidden: true, recovery: Some(kind.is_cache), ..Grant::default() };
    if kind.is_presence {
        let (user, info) = member.and_then(parse_member).ok_or_else(|| {
            let reason = format!(
                "channel_data must be JSON with a user_id of at most {USER_ID_BYTES_MAX} bytes and a user_info of at most {USER_INFO_BYTES_MAX} bytes and {NESTING_MAX} levels"
            );
            SubscribeError::new(Cause::Command, reason)
        })?;
        grant = Grant { user: Some(app.cluster_user(&user).into()), info, hidden: false, ..grant };
    }
    Ok(GrantedChannel {
        channel,
        grant,
        wants_last_publication: kind.is_cache,
        is_signed: kind.needs_auth,
    })
}

/// Parses a member's ID and the JSON that other members see.
fn parse_member(channel_data: &str) -> Option<(String, Bytes)> {
    let data: ChannelData<'_> = serde_json::from_str(channel_data).ok()?;
    let info = data.user_info.map(RawValue::get).filter(|info| *info != "null").unwrap_or_default();
    // A newline would terminate the message.
    let info = info.replace(['\n', '\r'], " ");
    // Clients with other SDKs parse it, too.
    let is_valid = info.len() <= USER_INFO_BYTES_MAX && payload::check(&info).is_ok();
    Some((parse_user_id(data.user_id)?, Bytes::from(info))).filter(|_| is_valid)
}

fn sign_in(
    app: &App,
    SignInData { auth, user_data }: &SignInData,
    client: &ClientInfo,
) -> ClientAction {
    let string_to_sign = format!("{}::user::{user_data}", socket_id(client.client));
    let user = serde_json::from_str::<UserData<'_>>(user_data).ok();
    let reject = |cause, reason: &str| {
        let close_reason = CloseReason { code: UNAUTHORIZED, reason: reason.to_owned() };
        ClientAction::Close(Rejection { cause, close: close_reason })
    };
    if !app.verify_auth(&string_to_sign, auth) {
        return reject(Cause::App, "the signature of the user is wrong");
    }
    match user.and_then(|user| parse_user_id(user.id)) {
        Some(id) => ClientAction::SignIn {
            user: app.cluster_user(&id).into(),
            reply: signin_success(user_data),
        },
        None => reject(Cause::Command, "user_data must be JSON with the id of the user"),
    }
}

/// Handles a client event, which goes to the channel's other subscribers.
fn client_event(
    app: &App,
    ClientMessage { event, data, channel }: &ClientMessage<'_>,
) -> ClientAction {
    let name = channel.as_deref().unwrap_or_default();
    let denied = |reason: &str| ClientAction::Refuse {
        cause: Cause::Permission,
        reply: command_error(reason),
        detail: format!("{}: {reason}", truncate(name)),
    };
    if !app.client_events {
        return denied("client events are disabled: client_events isn't set for this app");
    }
    if !ChannelKind::from_name(name).needs_auth || name.starts_with("private-encrypted-") {
        return denied("clients can send events to private and presence channels only");
    }
    if event.len() > EVENT_NAME_BYTES_MAX {
        return invalid(format!("an event name may have at most {EVENT_NAME_BYTES_MAX} bytes"));
    }
    let data = data.map_or("null", RawValue::get);
    // A string is passed on unchanged. Any other value is sent as a JSON-encoded string.
    let text = serde_json::from_str::<String>(data);
    let TaggedData { data, tags } = TaggedData::new(event, text.as_deref().unwrap_or(data));
    match app.channel(name) {
        Ok(channel) => {
            ClientAction::Publish(ClientPublication { channel, data: data.into(), tags })
        }
        Err(reason) => invalid(reason),
    }
}
