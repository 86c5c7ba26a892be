//! Reads commands in Protobuf into the same types as those in JSON.
use std::borrow::Cow;

use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::wire::{Decode, Fault, Fields, WireValue, bytes, read};
use crate::protocol::client::command::{
    ChannelRequest, Command, ConnectRequest, HistoryRequest, Limit, PublishRequest, RefreshRequest,
    RpcRequest, SendRequest, Since, SubRefreshRequest, SubscribeRequest,
};
use crate::protocol::client::filter::FilterNode;
use crate::protocol::client::frame::Unread;
use crate::protocol::payload::Payload;

/// Levels of a filter below its first node.
const FILTER_LEVELS_MAX: usize = 32;
/// The number of a command's id.
const ID: u32 = 1;

/// Says how a message takes its fields, by their numbers. Others are skipped.
macro_rules! decode {
    ($message:ty, $this:ident, $value:ident: $($number:pat => $take:expr,)+) => {
        impl<'a> Decode<'a> for $message {
            fn take(&mut $this, number: u32, $value: WireValue<'a>) -> Result<(), Fault> {
                match number {
                    $($number => $take,)+
                    _ => {}
                }
                Ok(())
            }
        }
    };
}

/// The commands of a frame, each behind its length.
pub(in crate::protocol::client) struct Messages<'a> {
    frame: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Messages<'a> {
    pub(in crate::protocol::client) fn new(frame: &'a [u8]) -> Self {
        Self { frame, rest: frame }
    }

    pub(in crate::protocol::client) fn byte_offset(&self) -> usize {
        self.frame.len() - self.rest.len()
    }
}

impl<'a> Iterator for Messages<'a> {
    type Item = Result<Command<'a>, Unread>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let message = match bytes(&mut self.rest) {
            Ok(message) => message,
            Err(why) => {
                // Nobody knows where the next command begins.
                self.rest = &[];
                return Some(Err(Unread { id: 0, why: why.to_string() }));
            }
        };
        let mut command = Command::default();
        Some(match read(message, &mut command) {
            Ok(()) => Ok(command),
            Err(why) => Err(unread(message, &why)),
        })
    }
}

/// Names a command that can't be read.
fn unread(message: &[u8], why: &Fault) -> Unread {
    let ids = Fields(message).map_while(Result::ok).filter_map(|(number, value)| match value {
        WireValue::Number(id) if number == ID => Some(id.try_into().unwrap_or(0)),
        _ => None,
    });
    Unread { id: ids.last().unwrap_or(0), why: why.to_string() }
}

/// The bytes that the first of some messages takes together with its length.
pub fn message_len(messages: &[u8]) -> usize {
    let mut rest = messages;
    bytes(&mut rest).map_or(messages.len(), |_| messages.len() - rest.len())
}

/// The first of some messages, without its length.
pub fn first_message(mut messages: &[u8]) -> &[u8] {
    bytes(&mut messages).unwrap_or_default()
}

/// The fields of a message that hold bytes, with their numbers.
pub fn byte_fields(message: &[u8]) -> impl Iterator<Item = (u32, &[u8])> {
    Fields(message).map_while(Result::ok).filter_map(|(number, value)| match value {
        WireValue::Bytes(bytes) => Some((number, bytes)),
        _ => None,
    })
}

/// A request that brings commands for a connection of an emulated transport.
#[derive(Debug, Default)]
pub struct Emulation<'a> {
    /// The node that has the connection.
    pub node: Cow<'a, str>,
    /// The `session` of the connect reply.
    pub session: Cow<'a, str>,
    /// The commands, as a frame has them.
    pub data: &'a [u8],
}

impl<'a> Emulation<'a> {
    /// Reads a request; the error says what is wrong with it.
    pub fn read(request: &'a [u8]) -> Result<Self, String> {
        let mut emulation = Self::default();
        read(request, &mut emulation).map_err(|fault| fault.to_string())?;
        Ok(emulation)
    }
}

decode! { Emulation<'a>, self, value:
    1 => self.node = value.text("node")?,
    2 => self.session = value.text("session")?,
    3 => self.data = value.bytes("data")?,
}

decode! { Command<'a>, self, value:
    ID => self.id = value.small("id")?,
    // The method and the parameters of version 1.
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
    1 => self.token = value.text("token")?,
    // Other data than JSON means nothing to this server.
    2 => self.data = json(value.bytes("data")?),
    3 => {
        let mut entry = SubscriptionEntry::default();
        value.message("subs", &mut entry)?;
        self.subs.insert(entry.channel.into_owned(), entry.request);
    },
    4 => self.name = value.text("name")?,
    5 => self.version = value.text("version")?,
}

/// An entry of a map from channels to requests.
#[derive(Default)]
struct SubscriptionEntry<'a> {
    channel: Cow<'a, str>,
    request: SubscribeRequest<'a>,
}

decode! { SubscriptionEntry<'a>, self, value:
    1 => self.channel = value.text("key")?,
    2 => value.message("value", &mut self.request)?,
}

decode! { SubscribeRequest<'a>, self, value:
    1 => self.channel = value.text("channel")?,
    2 => self.token = value.text("token")?,
    3 => self.recover = value.flag("recover")?,
    6 => self.epoch = value.text("epoch")?,
    7 => self.offset = value.number("offset")?,
    12 => self.delta = value.text("delta")?,
    13 => {
        let mut filter = Branch { left: FILTER_LEVELS_MAX, ..Branch::default() };
        value.message("tf", &mut filter)?;
        self.tf = Some(filter.node).filter(|node| *node != FilterNode::default());
    },
    14 => self.flag = value.small("flag")?,
    15 => self.kind = value.small("type")?,
}

/// A node of a filter, with the number of levels that may follow below it.
#[derive(Default)]
struct Branch {
    node: FilterNode,
    left: usize,
}

impl<'a> Decode<'a> for Branch {
    fn take(&mut self, number: u32, value: WireValue<'a>) -> Result<(), Fault> {
        let node = &mut self.node;
        match number {
            1 => node.op = value.text("op")?.into_owned(),
            2 => node.key = value.text("key")?.into_owned(),
            3 => node.cmp = value.text("cmp")?.into_owned(),
            4 => node.val = value.text("val")?.into_owned(),
            5 => node.vals.push(value.text("vals")?.into_owned()),
            6 => {
                let deep = || Fault::of("nodes", "they are nested too deeply");
                let left = self.left.checked_sub(1).ok_or_else(deep)?;
                let mut below = Self { left, ..Self::default() };
                value.message("nodes", &mut below)?;
                node.nodes.push(below.node);
            }
            _ => {}
        }
        Ok(())
    }
}

decode! { ChannelRequest<'a>, self, value:
    1 => self.channel = value.text("channel")?,
}

decode! { PublishRequest<'a>, self, value:
    1 => self.channel = value.text("channel")?,
    2 => {
        let data = value.bytes("data")?;
        self.data = (!data.is_empty()).then_some(Payload::Bytes(data));
    },
    4 => self.key = value.text("key")?,
}

decode! { HistoryRequest<'a>, self, value:
    1 => self.channel = value.text("channel")?,
    // Has 32 bits and a sign; a negative number comes with 64.
    7 => self.limit = Limit((value.number("limit")? as i32).into()),
    8 => value.message("since", self.since.get_or_insert_default())?,
    9 => self.reverse = value.flag("reverse")?,
}

decode! { Since<'a>, self, value:
    1 => self.offset = value.number("offset")?,
    2 => self.epoch = value.text("epoch")?,
}

decode! { SendRequest<'a>, self, value:
    1 => self.data = json(value.bytes("data")?),
}

decode! { RpcRequest<'a>, self, value:
    1 => {
        let data = value.bytes("data")?;
        self.data = json(data);
        if self.data.is_none() && !data.is_empty() {
            return Err(Fault::of("data", "the methods of this server take JSON"));
        }
    },
    2 => self.method = value.text("method")?,
}

decode! { RefreshRequest<'a>, self, value:
    1 => self.token = value.text("token")?,
}

decode! { SubRefreshRequest<'a>, self, value:
    1 => self.channel = value.text("channel")?,
    2 => self.token = value.text("token")?,
}

fn json(bytes: &[u8]) -> Option<&RawValue> {
    serde_json::from_slice(bytes).ok()
}
