//! All that a session hands to its shard: messages for the client, requests for the cores, and changes of
//! what the connection gets.
use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use super::refusal::{Code, CommandRefusal, closing};
use super::requester::HistorySince;
use super::subscribe::AskedBy;
use super::{Inquiry, Kind, Scene, Wishes};
use crate::delivery::event::Ask;
use crate::gateway::connection::Connection;
use crate::gateway::dialect::{Dialect, Rejection};
use crate::gateway::wire::Wire;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::client::{ClientReply, Content, PublicationFields, Push};
use crate::protocol::codes::Disconnect;
use crate::protocol::message::Publication;
use crate::traces::OpenSpan;

/// The purpose of a reply that the cores will send.
#[derive(Debug)]
pub(in crate::gateway) enum Expects {
    Subscribe(AskedBy),
    ServerSide {
        channel: Channel,
        attempt: u64,
    },
    Publish {
        id: u32,
        /// When the gateway took it, in microseconds of the Unix epoch.
        since_us: u64,
        /// Set if the publication is followed.
        span: Option<Box<OpenSpan>>,
    },
    /// The present epoch, for a history request that names only an offset.
    HistoryEpoch(HistorySince),
    /// An answer that may be long, for the command with this id: history or presence.
    Long(u32),
    /// Another answer.
    Short(u32),
}

/// A request for the cores.
#[derive(Debug)]
pub(in crate::gateway) struct Asked {
    pub(in crate::gateway) channel: Channel,
    pub(in crate::gateway) options: ChannelOptions,
    pub(in crate::gateway) ask: Ask,
    /// `None` if there will be no answer.
    pub(in crate::gateway) expects: Option<Expects>,
}

/// A subscription that has begun.
#[derive(Debug)]
pub(in crate::gateway) struct Joined {
    pub(in crate::gateway) channel: Channel,
    pub(in crate::gateway) kind: Kind,
    pub(in crate::gateway) wishes: Option<Box<Wishes>>,
}

/// Work that a call to the session leaves for the shard, which does it before the next call.
#[derive(Debug, Default)]
pub(in crate::gateway) struct Effects {
    /// The way on which messages travel to the client.
    pub(in crate::gateway) wire: Wire,
    /// The client's words, if it speaks another protocol.
    dialect: Option<Arc<dyn Dialect>>,
    /// Messages of one frame for the client.
    pub(in crate::gateway) replies: Vec<u8>,
    /// Ends of long answers, each with the number of bytes of `replies` before it.
    pub(in crate::gateway) ends: Vec<(usize, Bytes)>,
    pub(in crate::gateway) asks: Vec<Asked>,
    /// Calls to backends.
    pub(in crate::gateway) inquiries: Vec<Inquiry>,
    /// Channels to deliver from now on. Their deliveries come behind the replies.
    pub(in crate::gateway) joined: Vec<Joined>,
    /// Channels to deliver no longer.
    pub(in crate::gateway) left: Vec<Channel>,
    /// A server-side subscription wasn't ready: ask for it again later.
    pub(in crate::gateway) unready: bool,
    /// A token has set another end for the connection or for a subscription.
    pub(in crate::gateway) ends_anew: bool,
    /// A pong came.
    pub(in crate::gateway) pong: bool,
    /// The connect reply is among the replies.
    pub(in crate::gateway) connected: bool,
    /// Close the connection behind the replies.
    pub(in crate::gateway) close: Option<Disconnect>,
    /// Close the connection with this code and reason, which a backend has chosen.
    pub(in crate::gateway) close_with: Option<(u16, String)>,
    /// The reason for closing; empty if the code is enough.
    pub(in crate::gateway) why: Cow<'static, str>,
}

/// Room for a reply. Most replies fit, so that the buffer needn't grow twice.
const REPLY_BYTES: usize = 64;
/// Shorter ends of answers are copied behind their beginnings, which costs less than writing one more buffer.
const END_BYTES_MIN: usize = 4096;

impl Effects {
    /// Nothing yet for this connection.
    pub(in crate::gateway) fn of<S>(connection: &Connection<S>) -> Self {
        let (wire, dialect) = (connection.wire, connection.session.dialect.clone());
        Self { wire, dialect, ..Self::default() }
    }

    /// Adds a message in the words of a dialect, unless it is empty.
    pub(super) fn say(&mut self, message: &[u8]) {
        if !self.replies.is_empty() && !message.is_empty() {
            self.replies.push(b'\n');
        }
        self.replies.extend_from_slice(message);
    }

    pub(super) fn reply(&mut self, id: u32, reply: &ClientReply<'_>) {
        if let Some(dialect) = &self.dialect {
            let refused = match reply {
                ClientReply::Error(code) => dialect.refuse(None, *code, ""),
                ClientReply::Refused { code, why } => dialect.refuse(None, *code, why),
                _ => return,
            };
            return self.say(&refused);
        }
        self.replies.reserve(REPLY_BYTES);
        self.wire.format().reply(&mut self.replies, id, reply);
    }

    /// Ends the answer that was begun last.
    pub(super) fn end_reply(&mut self, end: Bytes) {
        if end.len() < END_BYTES_MIN {
            self.replies.extend_from_slice(&end);
        } else {
            self.ends.push((self.replies.len(), end));
        }
    }

    pub(super) fn push(&mut self, push: &Push<'_>) {
        if let Some(dialect) = &self.dialect {
            let message = match push {
                Push::Subscribe { channel, result } => {
                    dialect.begin(channel, Some(result.publications))
                }
                other => dialect.push(other),
            };
            return self.say(&message);
        }
        self.wire.format().push(&mut self.replies, push);
    }

    /// Tells a client that speaks a dialect of a subscription that it has already.
    pub(super) fn begin_again(&mut self, channel: &Channel) {
        if let Some(dialect) = &self.dialect {
            self.say(&dialect.begin(channel.as_str(), None));
        }
    }

    /// Pushes publications that the client has missed, as if they came now.
    pub(super) fn push_all(
        &mut self,
        channel: &Channel,
        publications: &[Publication],
        content: Content<'_>,
    ) {
        let channel = channel.as_str();
        for publication in publications {
            let publication = PublicationFields { content, ..PublicationFields::from(publication) };
            self.push(&Push::Publication { channel, publication });
        }
    }

    /// Ends the connection of a client that speaks a dialect, and tells the operator why.
    pub(super) fn reject(
        &mut self,
        Rejection { cause, end }: Rejection,
        user: &str,
        scene: Scene<'_>,
    ) {
        scene.rules.refusals.note_of(user, cause, &end.reason);
        self.close_with = Some((end.code, end.reason));
    }

    /// Answers a command with its refusal. A client that gets no answers is closed.
    pub(super) fn refuse(&mut self, id: u32, refusal: CommandRefusal) {
        let code = match refusal.code {
            Code::Error(code) if !self.wire.is_one_way() => {
                return self.reply(id, &ClientReply::Refused { code, why: &refusal.why });
            }
            Code::Error(code) => closing(code, refusal.cause),
            Code::Close(code) => code,
        };
        (self.close, self.why) = (Some(code), refusal.why);
    }
}
