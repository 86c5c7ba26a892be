//! Parses the messages of Pusher clients into gateway actions.
use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::app::{App, ChannelKind, USER_CHANNEL_PREFIX};
use super::encode::{
    UNAUTHORIZED, command_error, pong, signin_success, subscription_error, truncate,
};
use super::event_data::{CLIENT_EVENT_PREFIX, TaggedData, socket_id};
use super::resume::ResumeData;
use super::schema::name_or_number;
use super::user_id::{self, USER_ID_BYTES_MAX};
use orbweb_gateway::Cause;
use orbweb_gateway::dialect::{
    ClientAction, ClientPublication, CloseReason, GrantedChannel, Rejection,
};
use orbweb_gateway::token::Grant;
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::payload::{self, NESTING_MAX};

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
    #[serde(deserialize_with = "name_or_number")]
    channel: String,
    #[serde(default)]
    auth: Option<String>,
    #[serde(default)]
    channel_data: Option<String>,
    #[serde(default)]
    resume: Option<ResumeData>,
}

#[derive(Deserialize)]
struct UnsubscribeData {
    #[serde(deserialize_with = "name_or_number")]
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
    #[serde(borrow, default)]
    user_info: Option<&'a RawValue>,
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
        Ok(granted) => ClientAction::Subscribe(granted.into()),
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
    SubscribeData { channel: name, auth, channel_data, resume }: &SubscribeData,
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
    let channel_data = channel_data.as_deref().filter(|data| !data.is_empty());
    let auth = auth.as_deref().unwrap_or_default();
    let signature = kind.needs_auth.then(|| check_signature(app, client, name, channel_data, auth));
    if signature == Some(Signature::Invalid) {
        let reason = "the signature is missing or invalid: the application and this server need the same key and secret";
        return Err(SubscribeError::new(Cause::App, reason));
    }
    let grant = match channel_data {
        _ if !kind.is_presence => Ok(Grant { hidden: true, ..Grant::default() }),
        Some(data) => member_grant(app, data, client),
        // The member is the user who has signed in.
        None if !client.user.is_empty() => Ok(Grant::default()),
        None => {
            Err("a presence channel needs channel_data, or a client that has signed in".to_owned())
        }
    };
    let grant = grant.map_err(|reason| SubscribeError::new(Cause::Command, reason))?;

    let user = match signature {
        Some(Signature::WithData) => channel_data.and_then(|data| signed_user(app, data)),
        _ => None,
    };

    let resume = resume.as_ref().map(|resume| resume.parse(app, name)).transpose();
    let resume = resume.map_err(|reason| SubscribeError::new(Cause::Command, reason))?;
    let recovery = match resume {
        // The namespace decides.
        Some(_) if !kind.is_cache => None,
        _ => Some(kind.is_cache),
    };
    Ok(GrantedChannel {
        channel,
        grant: Grant { recovery, ..grant },
        wants_last_publication: kind.is_cache,
        is_signed: kind.needs_auth,
        user,
        resume,
    })
}

/// What the application has signed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Signature {
    Invalid,
    /// Only the connection and the channel.
    WithoutData,
    /// Also `channel_data`.
    WithData,
}

/// Verifies the signature of a subscription. In a private channel, it may cover `channel_data`.
fn check_signature(
    app: &App,
    client: &ClientInfo,
    name: &str,
    channel_data: Option<&str>,
    auth: &str,
) -> Signature {
    let signed = format!("{}:{name}", socket_id(client.client));
    // Names may contain colons. The data is an object and no name continues like one, so a signature fits only one
    // channel.
    let is_object = |text: &str| text.trim_start().starts_with('{');
    let covers = |data: &str| is_object(data) && app.verify_auth(&format!("{signed}:{data}"), auth);
    let may_omit_data = channel_data.is_none() || !ChannelKind::from_name(name).is_presence;
    if name.split(':').any(is_object) {
        Signature::Invalid
    } else if channel_data.is_some_and(covers) {
        Signature::WithData
    } else if may_omit_data && app.verify_auth(&signed, auth) {
        Signature::WithoutData
    } else {
        Signature::Invalid
    }
}

/// The user that signed `channel_data` names, if any.
fn signed_user(app: &App, channel_data: &str) -> Option<Arc<str>> {
    let data: ChannelData<'_> = serde_json::from_str(channel_data).ok()?;
    let (id, _) = user_id::parse(data.user_id)?;
    Some(app.cluster_user(&id).into())
}

/// The identity of a member, from the `channel_data` that the application signed.
fn member_grant(app: &App, channel_data: &str, client: &ClientInfo) -> Result<Grant, String> {
    let data = serde_json::from_str::<ChannelData<'_>>(channel_data).ok();
    let member = data.and_then(|data| Some((user_id::parse(data.user_id)?, data.user_info)));
    let ((id, is_number), info) = member.ok_or_else(|| {
        format!("channel_data must be JSON whose user_id is a string or an integer of at most {USER_ID_BYTES_MAX} bytes")
    })?;
    let conn_info = if is_number { user_id::number_marker(&id).into() } else { Bytes::new() };
    let mut info = parse_user_info(app, info)?;
    if info.is_empty() && (is_number || !client.conn_info.is_empty()) {
        // Otherwise other members would get the connection's info instead.
        info = Bytes::from_static(b"{}");
    }
    Ok(Grant { user: Some(app.cluster_user(&id).into()), info, conn_info, ..Grant::default() })
}

/// Validates the JSON about a user that other members see.
fn parse_user_info(app: &App, info: Option<&RawValue>) -> Result<Bytes, String> {
    // A newline would terminate the message.
    let info = info.map(RawValue::get).unwrap_or_default().replace(['\n', '\r'], " ");
    let max = app.limits.user_info_max.0;
    // Clients with other SDKs parse it, too.
    if info.len() as u64 > max || payload::check(&info).is_err() {
        return Err(format!(
            "user_info may have at most {max} bytes (user_info_max) and {NESTING_MAX} levels"
        ));
    }
    Ok(info.into())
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
    let Some(((id, _), info)) =
        user.and_then(|user| Some((user_id::parse(user.id)?, user.user_info)))
    else {
        return reject(Cause::Command, "user_data must be JSON with the id of the user");
    };
    match parse_user_info(app, info) {
        Ok(info) => {
            let (user, reply) = (app.cluster_user(&id).into(), signin_success(user_data));
            ClientAction::SignIn { user, info, reply }
        }
        Err(reason) => reject(Cause::Command, &reason),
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
    let is_private =
        ChannelKind::from_name(name).needs_auth && !name.starts_with("private-encrypted-");
    if !is_private && !app.public_client_events {
        return denied(
            "clients can send events to private and presence channels only: public_client_events isn't set for this app",
        );
    }
    let max = app.limits.event_name_max;
    if event.len() > max {
        return invalid(format!("an event name may have at most {max} bytes (event_name_max)"));
    }
    let data = data.map_or("null", RawValue::get);
    // Receivers parse the data, so a text keeps its quotes. But some libraries encode an object as a string themselves.
    let encoded = serde_json::from_str::<String>(data).ok().filter(|text| {
        text.starts_with(['{', '[']) && serde_json::from_str::<&RawValue>(text).is_ok()
    });
    let TaggedData { data, tags } = TaggedData::new(event, encoded.as_deref().unwrap_or(data));
    match app.channel(name) {
        Ok(channel) => {
            ClientAction::Publish(ClientPublication { channel, data: data.into(), tags })
        }
        Err(reason) => invalid(reason),
    }
}
