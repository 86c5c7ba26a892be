//! Understands the messages of clients.
use std::borrow::Cow;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::app::{App, NameRules, TO_USER};
use super::content::{OF_CLIENTS, TaggedData, socket_id};
use super::telling::{UNAUTHORIZED, not_done, not_subscribed, pong, quoted, signed_in};
use crate::gateway::Cause;
use crate::gateway::dialect::{Deed, Farewell, GrantedChannel, Rejection, Utterance};
use crate::gateway::token::Grant;
use crate::protocol::message::ClientInfo;
use crate::protocol::payload::{self, NESTING_MAX};

/// Longest `user_info` in bytes. Every member of a channel gets those of all others.
const USER_INFO_BYTES_MAX: usize = 4096;
/// Longest `user_id` in bytes.
const USER_ID_BYTES_MAX: usize = 255;
/// Longest name of an event in bytes, as in soketi.
pub(super) const EVENT_BYTES_MAX: usize = 200;

/// A message of a client.
#[derive(Deserialize)]
struct ClientEvent<'a> {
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

/// The member that an application has signed.
#[derive(Deserialize)]
struct ChannelData<'a> {
    #[serde(borrow)]
    user_id: &'a RawValue,
    #[serde(borrow, default)]
    user_info: Option<&'a RawValue>,
}

/// The user that an application has signed.
#[derive(Deserialize)]
struct UserData<'a> {
    #[serde(borrow)]
    id: &'a RawValue,
}

/// A subscription that a client doesn't get.
struct NotSubscribed {
    cause: Cause,
    status: u16,
    why: String,
}

impl NotSubscribed {
    fn new(cause: Cause, why: impl Into<String>) -> Self {
        let status = if cause == Cause::App { 401 } else { 400 };
        Self { cause, status, why: why.into() }
    }
}

/// The client's wish, by a message that it has sent.
pub(super) fn read(app: &App, message: &str, client: &ClientInfo) -> Deed {
    let heard: ClientEvent<'_> = match serde_json::from_str(message) {
        Ok(heard) => heard,
        Err(error) => return wrong(format!("the message isn't an event in JSON: {error}")),
    };
    match &*heard.event {
        "pusher:ping" => Deed::Answer(pong()),
        "pusher:pong" => Deed::Answer(Vec::new()),
        "pusher:subscribe" => match object::<SubscribeData>(heard.data) {
            Some(data) => subscribe(app, &data, client),
            None => wrong("pusher:subscribe needs data with the channel".to_owned()),
        },
        "pusher:unsubscribe" => match object::<UnsubscribeData>(heard.data) {
            // The user's own channel stays as long as the client.
            Some(data) if data.channel.starts_with(TO_USER) => Deed::Answer(Vec::new()),
            Some(data) => app.channel(&data.channel).map_or_else(wrong, Deed::Unsubscribe),
            None => wrong("pusher:unsubscribe needs data with the channel".to_owned()),
        },
        "pusher:signin" => match object::<SignInData>(heard.data) {
            Some(data) => sign_in(app, &data, client),
            None => wrong("pusher:signin needs data with auth and user_data".to_owned()),
        },
        event if event.starts_with(OF_CLIENTS) => say(app, &heard),
        event => wrong(format!("clients can't send the event {:?}", quoted(event))),
    }
}

fn wrong(why: String) -> Deed {
    Deed::Refuse { cause: Cause::Command, answer: not_done(&why), why }
}

/// The data of an event of the protocol, which some clients put into a text.
fn object<T: DeserializeOwned>(data: Option<&RawValue>) -> Option<T> {
    let data = data?.get();
    let inside = serde_json::from_str::<String>(data);
    serde_json::from_str(inside.as_deref().unwrap_or(data)).ok()
}

/// An id that may be a number. 7 and "7" are one user.
fn id(raw: &RawValue) -> Option<String> {
    let id = serde_json::from_str::<String>(raw.get()).ok();
    let is_number = raw.get().bytes().all(|byte| byte.is_ascii_digit());
    let id = id.or_else(|| is_number.then(|| raw.get().to_owned()));
    id.filter(|id| (1..=USER_ID_BYTES_MAX).contains(&id.len()))
}

fn subscribe(app: &App, data: &SubscribeData, client: &ClientInfo) -> Deed {
    let name = &*data.channel;
    if let Some(user) = name.strip_prefix(TO_USER) {
        // Signing in has begun it.
        let is_own = !user.is_empty() && app.user_id(&client.user) == Some(user);
        let refused = || {
            let why = "only a client that has signed in as this user may have the channel";
            refuse(name, NotSubscribed::new(Cause::Permission, why))
        };
        return if is_own { Deed::Answer(super::telling::begun(name, None)) } else { refused() };
    }
    match granted(app, data, client) {
        Ok(granted) => Deed::Subscribe(granted),
        Err(refused) => refuse(name, refused),
    }
}

fn refuse(name: &str, NotSubscribed { cause, status, why }: NotSubscribed) -> Deed {
    let answer = not_subscribed(&quoted(name), status, &why);
    Deed::Refuse { cause, why: format!("{}: {why}", quoted(name)), answer }
}

/// The channel that a client wants, if it may have it.
fn granted(
    app: &App,
    SubscribeData { channel: name, auth, channel_data }: &SubscribeData,
    client: &ClientInfo,
) -> Result<GrantedChannel, NotSubscribed> {
    let channel = app.channel(name).map_err(|why| NotSubscribed::new(Cause::Command, why))?;
    let rules = NameRules::of(name);
    let missing = |what| Err(NotSubscribed::new(Cause::NotAvailable, what));
    if rules.keeps_last && !app.has_history {
        return missing("cache channels need history_size and history_ttl in the app's namespace");
    }
    if rules.has_members && !app.has_members {
        return missing("presence channels need presence and join_leave in the app's namespace");
    }
    let member = channel_data.as_deref().filter(|_| rules.has_members);
    if rules.is_signed {
        let data = member.map(|data| format!(":{data}")).unwrap_or_default();
        let text = format!("{}:{name}{data}", socket_id(client.client));
        if !app.has_signed(&text, auth.as_deref().unwrap_or_default()) {
            let why = "the signature is missing or wrong: the application and this server need the same key and secret";
            return Err(NotSubscribed::new(Cause::App, why));
        }
    }
    let mut grant = Grant { hidden: true, recovery: Some(rules.keeps_last), ..Grant::default() };
    if rules.has_members {
        let (user, info) = member.and_then(member_of).ok_or_else(|| {
            let why = format!(
                "channel_data must be JSON with a user_id of at most {USER_ID_BYTES_MAX} bytes and a user_info of at most {USER_INFO_BYTES_MAX} bytes and {NESTING_MAX} levels"
            );
            NotSubscribed::new(Cause::Command, why)
        })?;
        grant = Grant { user: Some(app.user(&user).into()), info, hidden: false, ..grant };
    }
    Ok(GrantedChannel { channel, grant, last: rules.keeps_last, is_signed: rules.is_signed })
}

/// The id of a member, and the JSON that others see.
fn member_of(channel_data: &str) -> Option<(String, Bytes)> {
    let data: ChannelData<'_> = serde_json::from_str(channel_data).ok()?;
    let info = data.user_info.map(RawValue::get).filter(|info| *info != "null").unwrap_or_default();
    // Line feeds would end a message.
    let info = info.replace(['\n', '\r'], " ");
    // Clients with other SDKs parse it, too.
    let fits = info.len() <= USER_INFO_BYTES_MAX && payload::check(&info).is_ok();
    Some((id(data.user_id)?, Bytes::from(info))).filter(|_| fits)
}

fn sign_in(app: &App, SignInData { auth, user_data }: &SignInData, client: &ClientInfo) -> Deed {
    let text = format!("{}::user::{user_data}", socket_id(client.client));
    let user = serde_json::from_str::<UserData<'_>>(user_data).ok();
    let reject = |cause, reason: &str| {
        let end = Farewell { code: UNAUTHORIZED, reason: reason.to_owned() };
        Deed::Close(Rejection { cause, end })
    };
    if !app.has_signed(&text, auth) {
        return reject(Cause::App, "the signature of the user is wrong");
    }
    match user.and_then(|user| id(user.id)) {
        Some(id) => Deed::SignIn { user: app.user(&id).into(), answer: signed_in(user_data) },
        None => reject(Cause::Command, "user_data must be JSON with the id of the user"),
    }
}

/// An event for the others in a channel.
fn say(app: &App, ClientEvent { event, data, channel }: &ClientEvent<'_>) -> Deed {
    let name = channel.as_deref().unwrap_or_default();
    let denied = |why: &str| Deed::Refuse {
        cause: Cause::Permission,
        answer: not_done(why),
        why: format!("{}: {why}", quoted(name)),
    };
    if !app.client_events {
        return denied("events of clients are switched off: client_events isn't set for this app");
    }
    if !NameRules::of(name).is_signed || name.starts_with("private-encrypted-") {
        return denied("clients can send events to private and presence channels only");
    }
    if event.len() > EVENT_BYTES_MAX {
        return wrong(format!("the name of an event has at most {EVENT_BYTES_MAX} bytes"));
    }
    let data = data.map_or("null", RawValue::get);
    // A text stays as it is. Anything else goes out as JSON in a text.
    let text = serde_json::from_str::<String>(data);
    let TaggedData { data, tags } = TaggedData::new(event, text.as_deref().unwrap_or(data));
    match app.channel(name) {
        Ok(channel) => Deed::Publish(Utterance { channel, data: data.into(), tags }),
        Err(why) => wrong(why),
    }
}
