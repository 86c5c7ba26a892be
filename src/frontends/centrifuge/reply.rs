//! Replies to commands, and pushes, with their encoding.
use std::borrow::Cow;

use orbweb_protocol::codes::{ErrorCode, UnsubscribeCode};
use orbweb_protocol::ids::{ClientId, Position, StreamEpoch};
use orbweb_protocol::message::{ClientInfo, Message, Publication};

use super::delta::compute_delta;
use super::writer::{Writer, client_info, field};
use super::{json, protobuf};

/// The format of a client's frames.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Format {
    /// JSON objects joined by line feeds.
    #[default]
    Json,
    /// Length-prefixed Protobuf messages.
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
            frame.reserve(Publication::reply_capacity(result.publications));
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

/// The reply to a command. Presence and history replies have their own functions: [`Format::write_presence_prefix`] and
/// [`Format::write_history_prefix`].
#[derive(Debug)]
pub enum ClientReply<'a> {
    /// The command failed.
    Error(ErrorCode),
    /// The command failed, with an explanation.
    Refused {
        /// The kind of error.
        code: ErrorCode,
        /// The explanation; empty if the code is sufficient.
        reason: &'a str,
    },
    /// The command failed with a custom error from a backend.
    BackendError {
        /// The error code.
        code: u32,
        /// The error message.
        message: &'a str,
        /// Whether SDKs retry automatically.
        temporary: bool,
    },
    /// The client is admitted, and may send other commands.
    Connect(ConnectResult<'a>),
    /// The subscription is active: pushes follow.
    Subscribe(SubscribeResult<'a>),
    /// The subscription has ended. The result has no fields.
    Unsubscribe,
    /// The publication is accepted. The result has no fields.
    Publish,
    /// How many clients are present.
    PresenceStats {
        /// The number of connections.
        clients: u64,
        /// The number of distinct users.
        users: u64,
    },
    /// The reply to a ping.
    Ping,
    /// The result of the method, as JSON.
    Rpc(&'a [u8]),
    /// The new token is accepted.
    Refresh {
        /// The same id as in the connect reply.
        client: ClientId,
        /// The server's version.
        version: &'a str,
        /// Seconds until the token must be refreshed; `None` = never.
        ttl: Option<u64>,
    },
    /// The new subscription token is accepted.
    SubRefresh {
        /// Seconds until the token must be refreshed; `None` = never.
        ttl: Option<u64>,
    },
}

/// Fields of a connect reply.
#[derive(Debug)]
pub struct ConnectResult<'a> {
    /// The id under which others see this connection.
    pub client: ClientId,
    /// The server's version.
    pub version: &'a str,
    /// Seconds until the token must be refreshed; `None` = never.
    pub ttl: Option<u64>,
    /// A payload from the backend's response; empty = none.
    pub data: &'a [u8],
    /// Server-side subscriptions.
    pub subs: Vec<(&'a str, SubscribeResult<'a>)>,
    /// Seconds between pings.
    pub ping: u64,
    /// Whether the client must respond to pings.
    pub pong: bool,
    /// The session id, which identifies the connection in the HTTP requests that carry its commands.
    pub session: ClientId,
    /// The node's name.
    pub node: &'a str,
    /// Wall-clock milliseconds.
    pub time_ms: u64,
}

/// Fields of a subscribe reply, and of each subscription in a connect reply.
#[derive(Debug, Clone, Copy, Default)]
pub struct SubscribeResult<'a> {
    /// The client's position before `publications`, if it can recover from there later.
    pub position: Option<Position>,
    /// Whether the client sent a position to recover from.
    pub was_recovering: bool,
    /// Whether `publications` is everything that it missed.
    pub recovered: bool,
    /// The publications that it missed, oldest first.
    pub publications: &'a [Publication],
    /// Whether delta compression is on: the client keeps the last payload, and receives deltas.
    pub delta: bool,
    /// JSON about the channel; empty = none.
    pub data: &'a [u8],
    /// Seconds until the subscription token must be refreshed; `None` = never.
    pub ttl: Option<u64>,
}

/// A message that the gateway sends without a command.
#[derive(Debug)]
pub enum Push<'a> {
    /// A message was published to a subscribed channel.
    Publication {
        /// Selects the SDK's subscription.
        channel: &'a str,
        /// The message, with its position in the stream.
        publication: PublicationFields<'a>,
    },
    /// A client has subscribed.
    Join {
        /// Selects the SDK's subscription.
        channel: &'a str,
        /// The new subscriber.
        info: &'a ClientInfo,
    },
    /// A client has left.
    Leave {
        /// Selects the SDK's subscription.
        channel: &'a str,
        /// The former subscriber.
        info: &'a ClientInfo,
    },
    /// The client was unsubscribed.
    Unsubscribe {
        /// Selects the SDK's subscription.
        channel: &'a str,
        /// The reason, from which the SDK decides whether to resubscribe.
        reason: UnsubscribeCode,
    },
    /// A unidirectional (receive-only) client, which gets no replies, may not subscribe to a channel that it requested.
    /// The client receives this as an unsubscribe push.
    Refused {
        /// The name that the client requested.
        channel: &'a str,
        /// The error that a bidirectional client would get.
        code: ErrorCode,
        /// The explanation; empty if the code is sufficient.
        reason: &'a str,
    },
    /// A server-side subscription, or its new position.
    Subscribe {
        /// The name under which the SDK keeps the subscription.
        channel: &'a str,
        /// The position and data of the subscription. Publications follow in separate pushes.
        result: SubscribeResult<'a>,
    },
    /// The server closes the connection.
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
    /// The payload, with its publisher, tags and time.
    pub message: &'a Message,
    /// The offset; 0 = the channel has no stream.
    pub offset: u64,
    /// The epoch, if it is new to the client.
    pub epoch: Option<StreamEpoch>,
    /// The form in which the client receives the payload.
    pub content: Content<'a>,
}

/// The form in which a client receives a payload.
#[derive(Debug, Clone, Copy, Default)]
pub enum Content<'a> {
    /// The full payload.
    #[default]
    Full,
    /// The full payload, which the client keeps as the base for the next delta.
    DeltaBase,
    /// A delta against the client's previous payload.
    Delta(&'a [u8]),
}

impl<'a> From<&'a Publication> for PublicationFields<'a> {
    fn from(publication: &'a Publication) -> Self {
        Self {
            message: &publication.message,
            offset: publication.offset,
            epoch: None,
            content: Content::Full,
        }
    }
}

impl ClientReply<'_> {
    fn write<W: Writer>(&self, id: u32, writer: &mut W) {
        writer.number(field("id", 1), u64::from(id));
        match self {
            Self::Error(code) => write_error(writer, *code, ""),
            Self::Refused { code, reason } => write_error(writer, *code, reason),
            Self::BackendError { code, message, temporary } => {
                write_error_fields(writer, *code, message, *temporary);
            }
            Self::Connect(result) => {
                writer.message(field("connect", 5), |writer| result.write(writer))
            }
            Self::Subscribe(result) => {
                writer.message(field("subscribe", 6), |writer| result.write(writer))
            }
            Self::Unsubscribe => writer.message(field("unsubscribe", 7), |_| {}),
            Self::Publish => writer.message(field("publish", 8), |_| {}),
            Self::PresenceStats { clients, users } => {
                writer.message(field("presence_stats", 10), |writer| {
                    writer.required_number(field("num_clients", 1), *clients);
                    writer.required_number(field("num_users", 2), *users);
                })
            }
            Self::Ping => writer.message(field("ping", 12), |_| {}),
            Self::Rpc(data) => {
                writer.message(field("rpc", 13), |writer| writer.payload(field("data", 1), data))
            }
            Self::Refresh { client, version, ttl } => {
                writer.message(field("refresh", 14), |writer| {
                    writer.display(field("client", 1), client);
                    writer.string(field("version", 2), version);
                    write_ttl(writer, *ttl, [3, 4]);
                })
            }
            Self::SubRefresh { ttl } => {
                writer.message(field("sub_refresh", 15), |writer| write_ttl(writer, *ttl, [1, 2]));
            }
        }
    }
}

/// The message of an error code, followed by `reason` unless that is empty.
fn error_message(code: ErrorCode, reason: &str) -> Cow<'static, str> {
    match reason {
        "" => code.message().into(),
        reason => format!("{}: {reason}", code.message()).into(),
    }
}

fn write_error<W: Writer>(writer: &mut W, code: ErrorCode, reason: &str) {
    write_error_fields(writer, code.code(), &error_message(code, reason), code.is_temporary());
}

fn write_error_fields<W: Writer>(writer: &mut W, code: u32, message: &str, temporary: bool) {
    writer.message(field("error", 2), |writer| {
        writer.number(field("code", 1), u64::from(code));
        // Applications read this field, so JSON includes it even if the backend sent none.
        match message {
            "" => writer.display(field("message", 2), ""),
            message => writer.string(field("message", 2), message),
        }
        writer.flag(field("temporary", 3), temporary);
    });
}

impl ConnectResult<'_> {
    fn write<W: Writer>(&self, writer: &mut W) {
        writer.display(field("client", 1), self.client);
        writer.string(field("version", 2), self.version);
        write_ttl(writer, self.ttl, [3, 4]);
        writer.payload(field("data", 5), self.data);
        let subs = self.subs.iter().map(|(channel, result)| (*channel, result));
        writer.message_map(field("subs", 6), subs, |writer, result| result.write(writer));
        writer.number(field("ping", 7), self.ping);
        writer.flag(field("pong", 8), self.pong);
        writer.display(field("session", 9), self.session);
        writer.string(field("node", 10), self.node);
        writer.number(field("time", 11), self.time_ms);
    }
}

impl SubscribeResult<'_> {
    fn write<W: Writer>(&self, writer: &mut W) {
        write_position(writer, self.position, [3, 10, 6, 9]);
        match self.delta {
            true => write_deltas(writer, 7, self.publications),
            false => write_publications(writer, 7, self.publications),
        }
        writer.flag(field("recovered", 8), self.recovered);
        writer.flag(field("was_recovering", 12), self.was_recovering);
        writer.flag(field("delta", 13), self.delta);
        writer.payload(field("data", 11), self.data);
        write_ttl(writer, self.ttl, [1, 2]);
    }
}

/// Writes a position that the client can recover from. Its field numbers differ between a push and a reply.
fn write_position<W: Writer>(writer: &mut W, position: Option<Position>, numbers: [u32; 4]) {
    let Some(position) = position else { return };
    let [recoverable, positioned, epoch, offset] = numbers;
    writer.flag(field("recoverable", recoverable), true);
    writer.flag(field("positioned", positioned), true);
    writer.display(field("epoch", epoch), position.epoch);
    writer.number(field("offset", offset), position.offset);
}

impl Push<'_> {
    fn write<W: Writer>(&self, writer: &mut W) {
        writer.message(field("push", 4), |writer| match self {
            Self::Publication { channel, publication } => {
                writer.string(field("channel", 2), channel);
                writer.message(field("pub", 4), |writer| publication.write(writer));
            }
            Self::Join { channel, info } => {
                writer.string(field("channel", 2), channel);
                writer.message(field("join", 5), |writer| write_info(writer, 1, info));
            }
            Self::Leave { channel, info } => {
                writer.string(field("channel", 2), channel);
                writer.message(field("leave", 6), |writer| write_info(writer, 1, info));
            }
            Self::Unsubscribe { channel, reason } => {
                writer.string(field("channel", 2), channel);
                writer.message(field("unsubscribe", 7), |writer| {
                    writer.number(field("code", 2), u64::from(reason.code()));
                    writer.string(field("reason", 3), reason.reason());
                });
            }
            Self::Refused { channel, code, reason } => {
                writer.string(field("channel", 2), channel);
                writer.message(field("unsubscribe", 7), |writer| {
                    writer.number(field("code", 2), u64::from(UnsubscribeCode::Server.code()));
                    writer.string(field("reason", 3), &error_message(*code, reason));
                });
            }
            Self::Subscribe { channel, result } => {
                writer.string(field("channel", 2), channel);
                writer.message(field("subscribe", 9), |writer| {
                    write_position(writer, result.position, [1, 6, 4, 5]);
                    writer.payload(field("data", 7), result.data);
                });
            }
            Self::Disconnect { code, reason } => {
                writer.message(field("disconnect", 11), |writer| {
                    writer.number(field("code", 1), u64::from(*code));
                    writer.string(field("reason", 2), reason);
                })
            }
        });
    }
}

fn write_info<W: Writer>(writer: &mut W, number: u32, info: &ClientInfo) {
    writer.message(field("info", number), |writer| client_info(writer, info));
}

impl PublicationFields<'_> {
    pub(super) fn write<W: Writer>(&self, writer: &mut W) {
        match self.content {
            Content::Full => writer.payload(field("data", 4), &self.message.data),
            Content::DeltaBase => writer.delta_payload(field("data", 4), &self.message.data),
            Content::Delta(delta) => writer.delta_payload(field("data", 4), delta),
        }
        if let Some(info) = &self.message.info {
            write_info(writer, 5, info);
        }
        writer.number(field("offset", 6), self.offset);
        writer.string_map(field("tags", 7), self.message.tags.iter());
        writer.flag(field("delta", 8), matches!(self.content, Content::Delta(_)));
        writer.number(field("time", 9), self.message.time_ms);
        if let Some(epoch) = self.epoch {
            writer.display(field("epoch", 14), epoch);
        }
    }
}

pub(super) fn write_publications<W: Writer>(
    writer: &mut W,
    number: u32,
    publications: &[Publication],
) {
    writer.messages(field("publications", number), publications, |writer, publication| {
        PublicationFields::from(publication).write(writer);
    });
}

/// Writes the first publication in full, and each later one as a delta.
fn write_deltas<W: Writer>(writer: &mut W, number: u32, publications: &[Publication]) {
    let deltas = publications.windows(2).map(|pair| {
        let [old, new] = [&pair[0], &pair[1]].map(|publication| &publication.message.data);
        compute_delta(old, new)
    });
    let deltas: Vec<_> = std::iter::once(None).chain(deltas).zip(publications).collect();
    writer.messages(field("publications", number), &deltas, |writer, (delta, publication)| {
        let content = delta.as_deref().map_or(Content::DeltaBase, Content::Delta);
        PublicationFields { content, ..PublicationFields::from(*publication) }.write(writer);
    });
}

/// `numbers` are the field numbers of `expires` and `ttl`, which differ between messages.
fn write_ttl<W: Writer>(writer: &mut W, ttl: Option<u64>, numbers: [u32; 2]) {
    writer.flag(field("expires", numbers[0]), ttl.is_some());
    writer.number(field("ttl", numbers[1]), ttl.unwrap_or(0));
}
