//! Applies a user's record to a connection: subscriptions begin and end with it, and clients read and change
//! its attributes by methods.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::delivery::event::{Ask, Recover};
use crate::protocol::channel::Channel;
use crate::protocol::client::Push;
use crate::protocol::client::command::RpcRequest;
use crate::protocol::client::fields;
use crate::protocol::client::frame::explain;
use crate::protocol::codes::{ErrorCode, Unsubscribe};
use crate::protocol::payload;
use crate::protocol::user::{UserChange, UserLimit};

use super::named::place_in;
use super::refusal::unreadable;
use super::{Asked, CommandRefusal, Effects, Expects, Last, Scene, Session};
use crate::protocol::peer::{Attribute, Body, Query};

/// The methods by which a client reads and changes its user's attributes.
pub(super) const METHODS: [&str; 3] = ["session_get", "session_set", "session_delete"];

/// Arguments of the methods.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments<'a> {
    key: Option<Arc<str>>,
    /// `null` is a value, too.
    #[serde(borrow, default, deserialize_with = "fields::payload")]
    value: Option<&'a RawValue>,
}

/// Result of `session_get`.
#[derive(Serialize)]
struct Attributes<'a> {
    attributes: BTreeMap<&'a str, &'a RawValue>,
}

impl Session {
    /// Begins and ends server-side subscriptions, so that they match the record's `channels`. Those of the
    /// token and the client's own stay.
    pub(in crate::gateway) fn follow_record(
        &mut self,
        channels: &[Channel],
        scene: Scene<'_>,
        effects: &mut Effects,
    ) {
        let mut claimed = self.assignments.take_claimed();
        let gone = self.assignments.follow_record(channels);
        self.end_server_side(gone, scene, effects);
        for channel in channels {
            let from = claimed
                .remove(channel)
                .unwrap_or_else(|| place_in(self.bookmark.as_deref(), channel, None));
            // A connection that is full of the client's own channels gets these, too: the server API promises that
            // it is subscribed. A record has a limit of its own.
            if self.assignments.add_recorded(channel) {
                self.begin_server_side(channel, None, from, Last::No, scene, effects);
            }
        }
        // The connect reply told the client that it has these, or a client that only receives has asked for
        // them. Before that reply, leaving them out is enough.
        if self.is_connected() {
            let one_way = effects.wire.is_one_way();
            let told = |from: &Recover| one_way || matches!(from, Recover::From(_));
            let told = claimed.iter().filter(|(_, from)| told(from));
            for (channel, _) in told.filter(|(c, _)| self.subscriptions.all.get(c).is_none()) {
                let channel = channel.as_str();
                effects.push(&Push::Unsubscribe { channel, why: Unsubscribe::Server });
            }
        }
        self.finish_connect_if_ready(scene, effects);
    }
}

/// The request that carries out a method on the attributes of the client's own user.
pub(super) fn attributes_request(
    id: u32,
    request: &RpcRequest<'_>,
    user: &str,
    scene: Scene<'_>,
) -> Result<Asked, CommandRefusal> {
    let denied = |why| Err(CommandRefusal::because(ErrorCode::PermissionDenied, why));
    if !scene.rules.allowed.sessions && !scene.rules.channels.dev {
        return denied("client.allow_sessions isn't set");
    }
    if user.is_empty() {
        return denied("anonymous clients have no attributes");
    }
    let bad = |why: String| CommandRefusal::because(ErrorCode::BadRequest, why);
    let channel = Channel::inbox(user).map_err(|error| bad(error.to_string()))?;
    let options = scene.rules.of(&channel).map(|n| n.options()).unwrap_or_default();
    let data = request.data.map(RawValue::get).filter(|data| *data != "null").unwrap_or("{}");
    let arguments = serde_json::from_str(data)
        .map_err(|error| bad(format!("rpc.data: {}", explain(data, &error))))?;
    let ask = session_ask(&request.method, arguments)?;
    Ok(Asked { channel, options, ask, expects: Some(Expects::Short(id)) })
}

fn session_ask(method: &str, mut arguments: Arguments<'_>) -> Result<Ask, CommandRefusal> {
    // An empty key counts as absent where it is optional.
    arguments.key.take_if(|key| method == "session_get" && key.is_empty());
    // Only `session_set` takes a value.
    arguments.value.take_if(|value| method != "session_set" && value.get() == "null");
    let change = match (method, arguments) {
        ("session_get", Arguments { key, value: None }) => {
            return Ok(Ask::Read(Query::Attributes(key)));
        }
        ("session_set", Arguments { key: Some(key), value: Some(value) }) => {
            payload::check(value.get()).map_err(unreadable)?;
            UserChange::Set { key, value: on_one_line(value) }
        }
        ("session_delete", Arguments { key: Some(key), value: None }) => UserChange::Delete { key },
        _ => {
            let why = "session_get takes a key or nothing, session_set key and value, session_delete a key";
            return Err(CommandRefusal::because(ErrorCode::BadRequest, why));
        }
    };
    let refused =
        |error: UserLimit| CommandRefusal::because(ErrorCode::LimitExceeded, error.to_string());
    change.check().map_err(refused)?;
    Ok(Ask::Operation(Body::User(change)))
}

/// Replaces line breaks, at which messages of a JSON frame end. In JSON text they are only white space.
fn on_one_line(json: &RawValue) -> Bytes {
    Bytes::from(json.get().replace(['\n', '\r'], " "))
}

/// Attributes as the methods return them.
pub(super) fn attributes_json(attributes: &[Attribute]) -> String {
    let pairs = attributes.iter();
    let pairs = pairs.filter_map(|it| Some((&*it.key, serde_json::from_slice(&it.value).ok()?)));
    let result = Attributes { attributes: pairs.collect() };
    serde_json::to_string(&result).unwrap_or_default()
}
