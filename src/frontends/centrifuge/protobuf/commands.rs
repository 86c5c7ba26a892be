//! Decodes Protobuf commands into the same types as JSON commands.
use std::borrow::Cow;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::wire::{Decode, DecodeError, Fields, WireValue, merge_message, read_bytes};
use crate::command::{
    ChannelRequest, Command, ConnectRequest, HistoryRequest, Limit, MalformedCommand,
    PublishRequest, RefreshRequest, RpcRequest, SendRequest, Since, SubRefreshRequest,
    SubscribeRequest,
};
use crate::filter::FilterNode;
use orbweb_protocol::payload::Payload;

/// Maximum depth of a filter below its root.
const FILTER_LEVELS_MAX: usize = 32;
/// The field number of a command's id.
const ID: u32 = 1;

/// Implements `Decode` for a message, with one arm for each field number. Other fields are skipped.
macro_rules! decode {
    ($message:ty, $this:ident, $value:ident: $($number:pat => $merge:expr,)+) => {
        impl<'a> Decode<'a> for $message {
            fn merge_field(&mut $this, number: u32, $value: WireValue<'a>) -> Result<(), DecodeError> {
                match number {
                    $($number => $merge,)+
                    _ => {}
                }
                Ok(())
            }
        }
    };
}

/// An iterator over the length-prefixed commands of a frame.
pub(crate) struct ProtobufCommands<'a> {
    frame: &'a [u8],
    rest: &'a [u8],
}

impl<'a> ProtobufCommands<'a> {
    pub(crate) fn new(frame: &'a [u8]) -> Self {
        Self { frame, rest: frame }
    }

    pub(crate) fn byte_offset(&self) -> usize {
        self.frame.len() - self.rest.len()
    }
}

impl<'a> Iterator for ProtobufCommands<'a> {
    type Item = Result<Command<'a>, MalformedCommand>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let message = match read_bytes(&mut self.rest) {
            Ok(message) => message,
            Err(error) => {
                // The start of the next command is unknown.
                self.rest = &[];
                return Some(Err(MalformedCommand { id: 0, reason: error.to_string() }));
            }
        };
        let mut command = Command::default();
        Some(match merge_message(message, &mut command) {
            Ok(()) => Ok(command),
            Err(error) => Err(malformed(message, &error)),
        })
    }
}

/// Builds the error for a malformed command, with its id if that can be decoded.
fn malformed(message: &[u8], error: &DecodeError) -> MalformedCommand {
    let ids = Fields(message).map_while(Result::ok).filter_map(|(number, value)| match value {
        WireValue::Number(id) if number == ID => Some(id.try_into().unwrap_or(0)),
        _ => None,
    });
    MalformedCommand { id: ids.last().unwrap_or(0), reason: error.to_string() }
}

/// The size of the first message in bytes, including its length prefix.
pub fn message_len(messages: &[u8]) -> usize {
    let mut rest = messages;
    read_bytes(&mut rest).map_or(messages.len(), |_| messages.len() - rest.len())
}

/// The first message, without its length prefix.
pub fn first_message(mut messages: &[u8]) -> &[u8] {
    read_bytes(&mut messages).unwrap_or_default()
}

/// The length-delimited fields of a message, with their field numbers.
pub fn byte_fields(message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    Fields(message).map_while(Result::ok).filter_map(|(number, value)| match value {
        WireValue::Bytes(bytes) => Some((number, bytes)),
        _ => None,
    })
}

/// A request with commands for a connection that receives through HTTP streaming or server-sent events.
#[derive(Debug, Default)]
pub struct EmulationRequest<'a> {
    /// The node that has the connection.
    pub node: Cow<'a, str>,
    /// The `session` of the connect reply.
    pub session: Cow<'a, str>,
    /// The commands, encoded as in a frame.
    pub data: &'a [u8],
}

impl<'a> EmulationRequest<'a> {
    /// Decodes a request. The error describes what is wrong with it.
    pub fn decode(request: &'a [u8]) -> Result<Self, String> {
        let mut emulation = Self::default();
        merge_message(request, &mut emulation).map_err(|error| error.to_string())?;
        Ok(emulation)
    }
}

decode! { EmulationRequest<'a>, self, value:
    1 => self.node = value.string("node")?,
    2 => self.session = value.string("session")?,
    3 => self.data = value.bytes("data")?,
}

decode! { Command<'a>, self, value:
    ID => self.id = value.uint32("id")?,
    // The method and the parameters in version 1 of the Centrifuge client protocol. They are noted only to refuse its
    // clients (npm `centrifuge` before 3).
    2 | 3 => self.params = Some(IgnoredAny),
    4 => value.message("connect", self.connect.get_or_insert_default())?,
    5 => value.message("subscribe", self.subscribe.get_or_insert_default())?,
    6 => value.message("unsubscribe", self.unsubscribe.get_or_insert_default())?,
    7 => value.message("publish", self.publish.get_or_insert_default())?,
    8 => value.message("presence", self.presence.get_or_insert_default())?,
    9 => value.message("presence_stats", self.presence_stats.get_or_insert_default())?,
    10 => value.message("history", self.history.get_or_insert_default())?,
    11 => drop(self.ping.insert(value.bytes("ping").map(|_| Default::default())?)),
    12 => value.message("send", self.send.get_or_insert_default())?,
    13 => value.message("rpc", self.rpc.get_or_insert_default())?,
    14 => value.message("refresh", self.refresh.get_or_insert_default())?,
    15 => value.message("sub_refresh", self.sub_refresh.get_or_insert_default())?,
}

decode! { ConnectRequest<'a>, self, value:
    1 => self.token = value.string("token")?,
    // This server ignores data that isn't JSON.
    2 => self.data = json(value.bytes("data")?),
    3 => {
        let mut entry = SubscriptionEntry::default();
        value.message("subs", &mut entry)?;
        self.subs.insert(entry.channel.into_owned(), entry.request);
    },
    4 => self.name = value.string("name")?,
    5 => self.version = value.string("version")?,
}

/// An entry of a map from channels to requests.
#[derive(Default)]
struct SubscriptionEntry<'a> {
    channel: Cow<'a, str>,
    request: SubscribeRequest<'a>,
}

decode! { SubscriptionEntry<'a>, self, value:
    1 => self.channel = value.string("key")?,
    2 => value.message("value", &mut self.request)?,
}

decode! { SubscribeRequest<'a>, self, value:
    1 => self.channel = value.string("channel")?,
    2 => self.token = value.string("token")?,
    3 => self.recover = value.flag("recover")?,
    6 => self.epoch = value.string("epoch")?,
    7 => self.offset = value.number("offset")?,
    10 => self.recoverable = value.flag("recoverable")?,
    11 => self.join_leave = value.flag("join_leave")?,
    12 => self.delta = value.string("delta")?,
    13 => {
        let mut filter = FilterDecoder { depth_left: FILTER_LEVELS_MAX, ..FilterDecoder::default() };
        value.message("tf", &mut filter)?;
        self.tf = Some(filter.node).filter(|node| *node != FilterNode::default());
    },
    14 => self.flag = value.uint32("flag")?,
    15 => self.kind = value.uint32("type")?,
}

/// A node of a filter, with the remaining depth that is allowed below it.
#[derive(Default)]
struct FilterDecoder {
    node: FilterNode,
    depth_left: usize,
}

impl<'a> Decode<'a> for FilterDecoder {
    fn merge_field(&mut self, number: u32, value: WireValue<'a>) -> Result<(), DecodeError> {
        let node = &mut self.node;
        match number {
            1 => node.op = value.string("op")?.into_owned(),
            2 => node.key = value.string("key")?.into_owned(),
            3 => node.cmp = value.string("cmp")?.into_owned(),
            4 => node.val = value.string("val")?.into_owned(),
            5 => node.vals.push(value.string("vals")?.into_owned()),
            6 => {
                let too_deep = || DecodeError::in_field("nodes", "nested too deeply");
                let depth_left = self.depth_left.checked_sub(1).ok_or_else(too_deep)?;
                let mut child = Self { depth_left, ..Self::default() };
                value.message("nodes", &mut child)?;
                node.nodes.push(child.node);
            }
            _ => {}
        }
        Ok(())
    }
}

decode! { ChannelRequest<'a>, self, value:
    1 => self.channel = value.string("channel")?,
}

decode! { PublishRequest<'a>, self, value:
    1 => self.channel = value.string("channel")?,
    2 => {
        let data = value.bytes("data")?;
        self.data = (!data.is_empty()).then_some(Payload::Bytes(data));
    },
    4 => self.key = value.string("key")?,
}

decode! { HistoryRequest<'a>, self, value:
    1 => self.channel = value.string("channel")?,
    // An `int32`: a negative value is sign-extended to 64 bits on the wire.
    7 => self.limit = Limit((value.number("limit")? as i32).into()),
    8 => value.message("since", self.since.get_or_insert_default())?,
    9 => self.reverse = value.flag("reverse")?,
}

decode! { Since<'a>, self, value:
    1 => self.offset = value.number("offset")?,
    2 => self.epoch = value.string("epoch")?,
}

decode! { SendRequest<'a>, self, value:
    1 => self.data = json(value.bytes("data")?),
}

decode! { RpcRequest<'a>, self, value:
    1 => {
        let data = value.bytes("data")?;
        self.data = json(data);
        if self.data.is_none() && !data.is_empty() {
            return Err(DecodeError::in_field("data", "the methods of this server expect JSON"));
        }
    },
    2 => self.method = value.string("method")?,
}

decode! { RefreshRequest<'a>, self, value:
    1 => self.token = value.string("token")?,
}

decode! { SubRefreshRequest<'a>, self, value:
    1 => self.channel = value.string("channel")?,
    2 => self.token = value.string("token")?,
}

fn json(bytes: &[u8]) -> Option<&RawValue> {
    serde_json::from_slice(bytes).ok()
}
