//! The attributes of a client's user: the RPC methods that read and write them, and pushes after a change.
use std::num::NonZeroU64;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::refusal::error_code;
use orbweb_centrifuge::Push;
use orbweb_centrifuge::command::RpcRequest;
use orbweb_centrifuge::fields;
use orbweb_centrifuge::frame::describe_json_error;
use orbweb_centrifuge::{ClientReply, Content, PublicationFields};
use orbweb_delivery::event::Reply;
use orbweb_delivery::event::RequestKind;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::Message;
use orbweb_protocol::payload;
use orbweb_protocol::peer::Response;
use orbweb_protocol::user::{CLIENT_ATTRIBUTES_MAX, UserState};
use orbweb_protocol::user::{UserChange, UserLimitError};
use xxhash_rust::xxh3::xxh3_64;

use super::refusal::invalid_payload;
use super::{CommandRefusal, Context, Effects, ExpectedReply, OutboundRequest, Phase, Session};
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

/// The tag that marks a publication in an inbox as the user's attributes.
const PUSH_TAG: (&str, &str) = ("orbweb", "attributes");

/// The fingerprint of an empty set.
pub(super) const NO_ATTRIBUTES: NonZeroU64 = NonZeroU64::MAX;

impl Session {
    /// Pushes the readable attributes in a user's state, unless the client has them already.
    pub(super) fn apply_attributes(
        &mut self,
        user: &UserState,
        ctx: Context<'_>,
        effects: &mut Effects,
    ) {
        let Some(attributes) = user.attributes().filter(|_| self.dialect.is_none()) else { return };
        if self.pushed_attributes.is_some() && user.has_unknown_attributes() {
            return;
        }

        let json = readable_json(attributes, ctx);
        let is_empty = !attributes.iter().any(|it| ctx.rules.readable_attributes.contains(&it.key));
        let fingerprint =
            if is_empty { NO_ATTRIBUTES } else { NonZeroU64::MIN | xxh3_64(json.as_bytes()) };
        if self.pushed_attributes.replace(fingerprint) == Some(fingerprint) {
            return;
        }
        let tags = [(PUSH_TAG.0.to_owned(), PUSH_TAG.1.to_owned())].into();
        let message = Message { data: json.into(), info: None, tags, time_ms: 0 };
        match &mut self.phase {
            Phase::Connecting(connecting) => connecting.attributes = Some(message),
            _ => effects.push_attributes(&self.info.user, &message),
        }
    }
}

impl Effects {
    /// Pushes attributes as a publication without a position, which every SDK passes to its application.
    pub(super) fn push_attributes(&mut self, user: &str, message: &Message) {
        let inbox = Channel::inbox(user).expect("only a user with an inbox has attributes");
        let publication =
            PublicationFields { message, offset: 0, epoch: None, content: Content::Full };
        self.push(&Push::Publication { channel: inbox.as_str(), publication });
    }

    /// Encodes the reply to one of the [`METHODS`].
    pub(super) fn forward_attributes(&mut self, id: u32, reply: Reply, ctx: Context<'_>) {
        let json = match &reply {
            Reply::Changed { copies } => serde_json::json!({ "copies": copies }).to_string(),
            Reply::Read(response) if let Response::Attributes(attributes) = &**response => {
                readable_json(attributes, ctx)
            }
            Reply::Failed(code @ ErrorCode::LimitExceeded) => {
                let reason = format!(
                    "the user already has the maximum of {CLIENT_ATTRIBUTES_MAX} attributes"
                );
                return self.reply(id, &ClientReply::Refused { code: *code, reason: &reason });
            }
            failure => return self.reply(id, &ClientReply::Error(error_code(failure))),
        };
        self.reply(id, &ClientReply::Rpc(json.as_bytes()));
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
    let arguments: Arguments<'_> = serde_json::from_str(data)
        .map_err(|error| bad_request(format!("rpc.data: {}", describe_json_error(data, &error))))?;
    let key = arguments.key.clone().filter(|key| !key.is_empty());
    let request_kind = parse_attribute_method(&request.method, arguments)?;
    match key {
        Some(key) if !ctx.rules.readable_attributes.contains(&key) => {
            return denied("client.readable_attributes doesn't list the key");
        }
        Some(key)
            if matches!(request_kind, RequestKind::Operation(_))
                && !ctx.rules.writable_attributes.contains(&key) =>
        {
            return denied("client.writable_attributes doesn't list the key");
        }
        _ => {}
    }
    Ok(OutboundRequest {
        channel,
        options,
        kind: request_kind,
        expected_reply: Some(ExpectedReply::Attributes(id)),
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
    Ok(RequestKind::Operation(OperationBody::ClientAttribute(change)))
}

/// Replaces line breaks, which delimit messages in a JSON frame. In JSON they are only whitespace.
fn to_single_line(json: &RawValue) -> Bytes {
    Bytes::from(json.get().replace(['\n', '\r'], " "))
}

/// Encodes those attributes that clients may read.
fn readable_json(attributes: &[Attribute], ctx: Context<'_>) -> String {
    let pairs = attributes.iter().filter(|it| ctx.rules.readable_attributes.contains(&it.key));
    let pairs = pairs.filter_map(|it| Some((&*it.key, serde_json::from_slice(&it.value).ok()?)));
    let result = Attributes { attributes: pairs.collect() };
    serde_json::to_string(&result).unwrap_or_default()
}
