//! Applies a user's record to a connection: starts and ends server-side subscriptions to match it, and implements the
//! RPC methods for its attributes.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use orbweb_centrifuge::Push;
use orbweb_centrifuge::command::RpcRequest;
use orbweb_centrifuge::fields;
use orbweb_centrifuge::frame::describe_json_error;
use orbweb_delivery::event::{Recover, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::{ErrorCode, UnsubscribeCode};
use orbweb_protocol::payload;
use orbweb_protocol::user::{UserChange, UserLimitError};

use super::one_way::start_position;
use super::refusal::invalid_payload;
use super::{
    CommandRefusal, Context, Effects, ExpectedReply, LastPublication, OutboundRequest, Session,
};
use orbweb_protocol::peer::{Attribute, OperationBody, Query};

/// The RPC methods with which a client reads and changes its user's attributes.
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
    /// Starts and ends server-side subscriptions to match the record's `channels`. Subscriptions from the token and
    /// client-side subscriptions are unaffected.
    pub(crate) fn apply_record(
        &mut self,
        channels: &[Channel],
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let mut client_positions = self.assignments.take_client_positions();
        let removed = self.assignments.sync_with_record(channels);
        self.remove_server_side(removed, ctx, effects);
        for channel in channels {
            let from = client_positions
                .remove(channel)
                .unwrap_or_else(|| start_position(self.sse_cursor.as_deref(), channel, None));
            // Subscribe even if the connection is at its channel limit, because the server API guarantees the
            // subscription. A record has its own limit.
            if self.assignments.add_from_record(channel) {
                self.start_server_side(channel, None, from, LastPublication::No, ctx, effects);
            }
        }
        // The connect reply announced these channels, or a one-way client requested them. If the reply isn't sent yet,
        // omitting them is enough.
        if self.is_connected() {
            let one_way = effects.wire.is_unidirectional();
            let was_announced = |from: &Recover| one_way || matches!(from, Recover::From(_));
            let was_announced = client_positions.iter().filter(|(_, from)| was_announced(from));
            for (channel, _) in
                was_announced.filter(|(c, _)| self.subscriptions.all.get(c).is_none())
            {
                let channel = channel.as_str();
                effects.push(&Push::Unsubscribe { channel, reason: UnsubscribeCode::Server });
            }
        }
        self.finish_connect_if_ready(ctx, effects);
    }
}

/// Builds the request for an RPC on the attributes of the client's own user.
pub(super) fn attributes_request(
    id: u32,
    request: &RpcRequest<'_>,
    user: &str,
    ctx: Context<'_>,
) -> Result<OutboundRequest, CommandRefusal> {
    let denied = |reason| Err(CommandRefusal::new(ErrorCode::PermissionDenied, reason));
    if !ctx.rules.permissions.sessions && !ctx.rules.channels.dev {
        return denied("client.allow_sessions isn't set");
    }
    if user.is_empty() {
        return denied("anonymous clients have no attributes");
    }
    let bad_request = |reason: String| CommandRefusal::new(ErrorCode::BadRequest, reason);
    let channel = Channel::inbox(user).map_err(|error| bad_request(error.to_string()))?;
    let options = ctx.rules.namespace(&channel).map(|n| n.options()).unwrap_or_default();
    let data = request.data.map(RawValue::get).filter(|data| *data != "null").unwrap_or("{}");
    let arguments = serde_json::from_str(data)
        .map_err(|error| bad_request(format!("rpc.data: {}", describe_json_error(data, &error))))?;
    let request_kind = parse_attribute_method(&request.method, arguments)?;
    Ok(OutboundRequest {
        channel,
        options,
        kind: request_kind,
        expected_reply: Some(ExpectedReply::Small(id)),
    })
}

fn parse_attribute_method(
    method: &str,
    mut arguments: Arguments<'_>,
) -> Result<RequestKind, CommandRefusal> {
    // An empty key counts as absent where it is optional.
    arguments.key.take_if(|key| method == "session_get" && key.is_empty());
    // Only `session_set` takes a value.
    arguments.value.take_if(|value| method != "session_set" && value.get() == "null");
    let change = match (method, arguments) {
        ("session_get", Arguments { key, value: None }) => {
            return Ok(RequestKind::Read(Query::Attributes(key)));
        }
        ("session_set", Arguments { key: Some(key), value: Some(value) }) => {
            payload::check(value.get()).map_err(invalid_payload)?;
            UserChange::Set { key, value: to_single_line(value) }
        }
        ("session_delete", Arguments { key: Some(key), value: None }) => UserChange::Delete { key },
        _ => {
            let reason = "session_get takes an optional key, session_set a key and a value, session_delete a key";
            return Err(CommandRefusal::new(ErrorCode::BadRequest, reason));
        }
    };
    let limit_exceeded =
        |error: UserLimitError| CommandRefusal::new(ErrorCode::LimitExceeded, error.to_string());
    change.check().map_err(limit_exceeded)?;
    Ok(RequestKind::Operation(OperationBody::User(change)))
}

/// Replaces line breaks, which delimit messages in a JSON frame. In JSON they are only whitespace.
fn to_single_line(json: &RawValue) -> Bytes {
    Bytes::from(json.get().replace(['\n', '\r'], " "))
}

/// Encodes attributes as the RPC methods return them.
pub(super) fn attributes_json(attributes: &[Attribute]) -> String {
    let pairs = attributes.iter();
    let pairs = pairs.filter_map(|it| Some((&*it.key, serde_json::from_slice(&it.value).ok()?)));
    let result = Attributes { attributes: pairs.collect() };
    serde_json::to_string(&result).unwrap_or_default()
}
