//! Replies to commands, and pushes, with their encoding.
use std::borrow::Cow;

use crate::protocol::codes::{ErrorCode, Unsubscribe};
use crate::protocol::ids::{ClientId, Position, StreamEpoch};
use crate::protocol::message::{ClientInfo, Message, Publication};

use super::delta::changes;
use super::writer::{Writer, client_info};
use super::{json, protobuf};

/// The format of a client's frames.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Format {
    /// JSON objects joined by line feeds.
    #[default]
    Json,
    /// Protobuf messages, each behind its length.
    Protobuf,
}

impl Format {
    /// A ping: an empty reply.
    pub fn ping(self) -> &'static [u8] {
        match self {
            Self::Json => b"{}",
            Self::Protobuf => b"\0",
        }
    }

    /// Appends a reply to the messages of a frame.
    pub fn reply(self, frame: &mut Vec<u8>, id: u32, reply: &ClientReply<'_>) {
        if let ClientReply::Subscribe(result) = reply {
            frame.reserve(Publication::room_for(result.publications));
        }
        match self {
            Self::Json => json::append(frame, |message| reply.write(id, message)),
            Self::Protobuf => protobuf::append(frame, |message| reply.write(id, message)),
        }
    }

    /// Appends a push to the messages of a frame.
    pub fn push(self, frame: &mut Vec<u8>, push: &Push<'_>) {
        match self {
            Self::Json => json::append(frame, |message| push.write(message)),
            Self::Protobuf => protobuf::append(frame, |message| push.write(message)),
        }
    }
}

/// The answer to a command. Presence and history have functions of their own: [`Format::begin_presence`],
/// [`Format::begin_history`].
#[derive(Debug)]
pub enum ClientReply<'a> {
    /// The command failed.
    Error(ErrorCode),
    /// The command failed, with an explanation.
    Refused {
        /// The kind of error.
        code: ErrorCode,
        /// The explanation; empty if the code is enough.
        why: &'a str,
    },
    /// The command failed with an error that a backend has chosen.
    Chosen {
        /// Its number.
        code: u32,
        /// Its text.
        message: &'a str,
        /// Whether SDKs try again by themselves.
        temporary: bool,
    },
    /// Connected.
    Connect(ConnectResult<'a>),
    /// Subscribed.
    Subscribe(SubscribeResult<'a>),
    /// Unsubscribed.
    Unsubscribe,
    /// Published.
    Publish,
    /// How many clients are present.
    PresenceStats {
        /// Connections.
        clients: u64,
        /// Different users.
        users: u64,
    },
    /// The server is there.
    Ping,
    /// The result of the method, as JSON.
    Rpc(&'a [u8]),
    /// The new token is accepted.
    Refresh {
        /// The connection.
        client: ClientId,
        /// The server's version.
        version: &'a str,
        /// Seconds until the next one is due; `None` = never.
        ttl: Option<u64>,
    },
    /// The new subscription token is accepted.
    SubRefresh {
        /// Seconds until the next one is due; `None` = never.
        ttl: Option<u64>,
    },
}

/// Fields of a connect reply.
#[derive(Debug)]
pub struct ConnectResult<'a> {
    /// The connection.
    pub client: ClientId,
    /// The server's version.
    pub version: &'a str,
    /// Seconds until the token must be refreshed; `None` = never.
    pub ttl: Option<u64>,
    /// A payload by which a backend answered; empty = none.
    pub data: &'a [u8],
    /// Server-side subscriptions.
    pub subs: Vec<(&'a str, SubscribeResult<'a>)>,
    /// Seconds between pings.
    pub ping: u64,
    /// Whether the client must answer pings.
    pub pong: bool,
    /// The name of the connection for emulated transports.
    pub session: ClientId,
    /// The node's name.
    pub node: &'a str,
    /// Wall-clock milliseconds.
    pub time_ms: u64,
}

/// Fields of a subscribe reply, and of each subscription in a connect reply.
#[derive(Debug, Clone, Copy, Default)]
pub struct SubscribeResult<'a> {
    /// The client's position before `publications`, if it can continue from there later.
    pub position: Option<Position>,
    /// Whether the client named a position.
    pub was_recovering: bool,
    /// Whether `publications` is everything that it missed.
    pub recovered: bool,
    /// The publications that it missed, oldest first.
    pub publications: &'a [Publication],
    /// Whether the client keeps the last payload, and gets what changed.
    pub delta: bool,
    /// JSON about the channel; empty = none.
    pub data: &'a [u8],
    /// Seconds until the subscription token must be refreshed; `None` = never.
    pub ttl: Option<u64>,
}

/// A message that the gateway sends without a command.
#[derive(Debug)]
pub enum Push<'a> {
    /// A publication.
    Publication {
        /// The channel.
        channel: &'a str,
        /// The publication.
        publication: PublicationFields<'a>,
    },
    /// A client has subscribed.
    Join {
        /// The channel.
        channel: &'a str,
        /// The client.
        info: &'a ClientInfo,
    },
    /// A client has left.
    Leave {
        /// The channel.
        channel: &'a str,
        /// The client.
        info: &'a ClientInfo,
    },
    /// A subscription ended.
    Unsubscribe {
        /// The channel.
        channel: &'a str,
        /// The reason, which tells the SDK whether to subscribe again.
        why: Unsubscribe,
    },
    /// A client that gets no replies may not subscribe to a channel that it has named. It reads this as the end
    /// of the subscription.
    Refused {
        /// The channel.
        channel: &'a str,
        /// The error that others would get.
        code: ErrorCode,
        /// The details; empty if the code is enough.
        why: &'a str,
    },
    /// A server-side subscription, or its new position.
    Subscribe {
        /// The channel.
        channel: &'a str,
        /// Its position and data. Publications follow in pushes of their own.
        result: SubscribeResult<'a>,
    },
    /// The connection ends.
    Disconnect {
        /// The close code.
        code: u16,
        /// The close reason.
        reason: &'a str,
    },
}

/// Fields of a publication.
#[derive(Debug, Clone, Copy)]
pub struct PublicationFields<'a> {
    /// The message.
    pub message: &'a Message,
    /// Its offset; 0 = the channel has no stream.
    pub offset: u64,
    /// The epoch, if the client must learn a new one.
    pub epoch: Option<StreamEpoch>,
    /// The part of the payload that the client gets.
    pub content: Content<'a>,
}

/// The part of a payload that a client gets.
#[derive(Debug, Clone, Copy, Default)]
pub enum Content<'a> {
    /// The payload.
    #[default]
    Plain,
    /// The payload, which the client keeps until the next one comes.
    Kept,
    /// The changes to the payload that the client has kept.
    Changed(&'a [u8]),
}

impl<'a> From<&'a Publication> for PublicationFields<'a> {
    fn from(publication: &'a Publication) -> Self {
        Self {
            message: &publication.message,
            offset: publication.offset,
            epoch: None,
            content: Content::Plain,
        }
    }
}

impl ClientReply<'_> {
    fn write<W: Writer>(&self, id: u32, to: &mut W) {
        to.number(("id", 1), u64::from(id));
        match self {
            Self::Error(code) => write_error(to, *code, ""),
            Self::Refused { code, why } => write_error(to, *code, why),
            Self::Chosen { code, message, temporary } => {
                write_error_fields(to, *code, message, *temporary);
            }
            Self::Connect(result) => to.message(("connect", 5), |to| result.write(to)),
            Self::Subscribe(result) => to.message(("subscribe", 6), |to| result.write(to)),
            Self::Unsubscribe => to.message(("unsubscribe", 7), |_| {}),
            Self::Publish => to.message(("publish", 8), |_| {}),
            Self::PresenceStats { clients, users } => to.message(("presence_stats", 10), |to| {
                to.count(("num_clients", 1), *clients);
                to.count(("num_users", 2), *users);
            }),
            Self::Ping => to.message(("ping", 12), |_| {}),
            Self::Rpc(data) => to.message(("rpc", 13), |to| to.payload(("data", 1), data)),
            Self::Refresh { client, version, ttl } => to.message(("refresh", 14), |to| {
                to.display(("client", 1), client);
                to.text(("version", 2), version);
                write_ttl(to, *ttl, [3, 4]);
            }),
            Self::SubRefresh { ttl } => {
                to.message(("sub_refresh", 15), |to| write_ttl(to, *ttl, [1, 2]));
            }
        }
    }
}

/// The message of an error, with `why` unless that is empty.
fn explained(code: ErrorCode, why: &str) -> Cow<'static, str> {
    match why {
        "" => code.message().into(),
        why => format!("{}: {why}", code.message()).into(),
    }
}

fn write_error<W: Writer>(to: &mut W, code: ErrorCode, why: &str) {
    write_error_fields(to, code.code(), &explained(code, why), code.temporary());
}

fn write_error_fields<W: Writer>(to: &mut W, code: u32, message: &str, temporary: bool) {
    to.message(("error", 2), |to| {
        to.number(("code", 1), u64::from(code));
        // Applications read it, so JSON has it even if a backend gave none.
        match message {
            "" => to.display(("message", 2), ""),
            message => to.text(("message", 2), message),
        }
        to.flag(("temporary", 3), temporary);
    });
}

impl ConnectResult<'_> {
    fn write<W: Writer>(&self, to: &mut W) {
        to.display(("client", 1), self.client);
        to.text(("version", 2), self.version);
        write_ttl(to, self.ttl, [3, 4]);
        to.payload(("data", 5), self.data);
        let subs = self.subs.iter().map(|(channel, result)| (*channel, result));
        to.named(("subs", 6), subs, |to, result| result.write(to));
        to.number(("ping", 7), self.ping);
        to.flag(("pong", 8), self.pong);
        to.display(("session", 9), self.session);
        to.text(("node", 10), self.node);
        to.number(("time", 11), self.time_ms);
    }
}

impl SubscribeResult<'_> {
    fn write<W: Writer>(&self, to: &mut W) {
        write_position(to, self.position, [3, 10, 6, 9]);
        match self.delta {
            true => write_changes(to, 7, self.publications),
            false => write_publications(to, 7, self.publications),
        }
        to.flag(("recovered", 8), self.recovered);
        to.flag(("was_recovering", 12), self.was_recovering);
        to.flag(("delta", 13), self.delta);
        to.payload(("data", 11), self.data);
        write_ttl(to, self.ttl, [1, 2]);
    }
}

/// Writes a position that the client can continue from. Its fields have other numbers in a push than in a
/// reply.
fn write_position<W: Writer>(to: &mut W, position: Option<Position>, numbers: [u32; 4]) {
    let Some(position) = position else { return };
    let [recoverable, positioned, epoch, offset] = numbers;
    to.flag(("recoverable", recoverable), true);
    to.flag(("positioned", positioned), true);
    to.display(("epoch", epoch), position.epoch);
    to.number(("offset", offset), position.offset);
}

impl Push<'_> {
    fn write<W: Writer>(&self, to: &mut W) {
        to.message(("push", 4), |to| match self {
            Self::Publication { channel, publication } => {
                to.text(("channel", 2), channel);
                to.message(("pub", 4), |to| publication.write(to));
            }
            Self::Join { channel, info } => {
                to.text(("channel", 2), channel);
                to.message(("join", 5), |to| write_info(to, 1, info));
            }
            Self::Leave { channel, info } => {
                to.text(("channel", 2), channel);
                to.message(("leave", 6), |to| write_info(to, 1, info));
            }
            Self::Unsubscribe { channel, why } => {
                to.text(("channel", 2), channel);
                to.message(("unsubscribe", 7), |to| {
                    to.number(("code", 2), u64::from(why.code()));
                    to.text(("reason", 3), why.reason());
                });
            }
            Self::Refused { channel, code, why } => {
                to.text(("channel", 2), channel);
                to.message(("unsubscribe", 7), |to| {
                    to.number(("code", 2), u64::from(Unsubscribe::Server.code()));
                    to.text(("reason", 3), &explained(*code, why));
                });
            }
            Self::Subscribe { channel, result } => {
                to.text(("channel", 2), channel);
                to.message(("subscribe", 9), |to| {
                    write_position(to, result.position, [1, 6, 4, 5]);
                    to.payload(("data", 7), result.data);
                });
            }
            Self::Disconnect { code, reason } => to.message(("disconnect", 11), |to| {
                to.number(("code", 1), u64::from(*code));
                to.text(("reason", 2), reason);
            }),
        });
    }
}

fn write_info<W: Writer>(to: &mut W, number: u32, info: &ClientInfo) {
    to.message(("info", number), |to| client_info(to, info));
}

impl PublicationFields<'_> {
    pub(super) fn write<W: Writer>(&self, to: &mut W) {
        match self.content {
            Content::Plain => to.payload(("data", 4), &self.message.data),
            Content::Kept => to.kept_payload(("data", 4), &self.message.data),
            Content::Changed(changes) => to.kept_payload(("data", 4), changes),
        }
        if let Some(info) = &self.message.info {
            write_info(to, 5, info);
        }
        to.number(("offset", 6), self.offset);
        to.texts(("tags", 7), self.message.tags.iter());
        to.flag(("delta", 8), matches!(self.content, Content::Changed(_)));
        to.number(("time", 9), self.message.time_ms);
        if let Some(epoch) = self.epoch {
            to.display(("epoch", 14), epoch);
        }
    }
}

pub(super) fn write_publications<W: Writer>(to: &mut W, number: u32, publications: &[Publication]) {
    to.messages(("publications", number), publications, |to, publication| {
        PublicationFields::from(publication).write(to);
    });
}

/// Writes the first publication whole, and of each other one what changed.
fn write_changes<W: Writer>(to: &mut W, number: u32, publications: &[Publication]) {
    let changed = publications.windows(2).map(|two| {
        let [old, new] = [&two[0], &two[1]].map(|publication| &publication.message.data);
        changes(old, new)
    });
    let changed: Vec<_> = std::iter::once(None).chain(changed).zip(publications).collect();
    to.messages(("publications", number), &changed, |to, (changes, publication)| {
        let content = changes.as_deref().map_or(Content::Kept, Content::Changed);
        PublicationFields { content, ..PublicationFields::from(*publication) }.write(to);
    });
}

/// `numbers` are those of both fields, which differ between messages.
fn write_ttl<W: Writer>(to: &mut W, ttl: Option<u64>, numbers: [u32; 2]) {
    to.flag(("expires", numbers[0]), ttl.is_some());
    to.number(("ttl", numbers[1]), ttl.unwrap_or(0));
}
