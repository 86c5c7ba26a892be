//! All that a session hands to its shard: messages for the client, requests for the cores, and changes of
//! what the connection gets.
use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;

use super::refusal::{CommandRefusal, RefusalCode, close_code_for};
use super::request_builder::HistorySince;
use super::subscribe::PendingSubscribe;
use super::{BackendCall, Context, DeliveryOptions, SubscriptionKind};
use crate::delivery::event::RequestKind;
use crate::gateway::connection::Connection;
use crate::gateway::dialect::{Dialect, Rejection};
use crate::gateway::wire::WireFormat;
use crate::protocol::channel::{Channel, ChannelOptions};
use crate::protocol::client::{ClientReply, Content, PublicationFields, Push};
use crate::protocol::codes::DisconnectCode;
use crate::protocol::message::Publication;
use crate::traces::OpenSpan;

/// The purpose of a reply that the cores will send.
#[derive(Debug)]
pub(in crate::gateway) enum ExpectedReply {
    Subscribe(PendingSubscribe),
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
    Large(u32),
    /// Another answer.
    Small(u32),
}

/// A request for the cores.
#[derive(Debug)]
pub(in crate::gateway) struct OutboundRequest {
    pub(in crate::gateway) channel: Channel,
    pub(in crate::gateway) options: ChannelOptions,
    pub(in crate::gateway) kind: RequestKind,
    /// `None` if there will be no answer.
    pub(in crate::gateway) expected_reply: Option<ExpectedReply>,
}

/// A subscription that has begun.
#[derive(Debug)]
pub(in crate::gateway) struct NewSubscription {
    pub(in crate::gateway) channel: Channel,
    pub(in crate::gateway) kind: SubscriptionKind,
    pub(in crate::gateway) delivery_options: Option<Box<DeliveryOptions>>,
}

/// Work that a call to the session leaves for the shard, which does it before the next call.
#[derive(Debug, Default)]
pub(in crate::gateway) struct Effects {
    /// The way on which messages travel to the client.
    pub(in crate::gateway) wire: WireFormat,
    /// The client's words, if it speaks another protocol.
    dialect: Option<Arc<dyn Dialect>>,
    /// Messages of one frame for the client.
    pub(in crate::gateway) replies: Vec<u8>,
    /// Ends of long answers, each with the number of bytes of `replies` before it.
    pub(in crate::gateway) reply_tails: Vec<(usize, Bytes)>,
    pub(in crate::gateway) requests: Vec<OutboundRequest>,
    /// Calls to backends.
    pub(in crate::gateway) backend_calls: Vec<BackendCall>,
    /// Channels to deliver from now on. Their deliveries come behind the replies.
    pub(in crate::gateway) subscribed: Vec<NewSubscription>,
    /// Channels to deliver no longer.
    pub(in crate::gateway) unsubscribed: Vec<Channel>,
    /// A server-side subscription wasn't ready: ask for it again later.
    pub(in crate::gateway) needs_retry: bool,
    /// A token has set another end for the connection or for a subscription.
    pub(in crate::gateway) expiry_changed: bool,
    /// A pong came.
    pub(in crate::gateway) pong: bool,
    /// The connect reply is among the replies.
    pub(in crate::gateway) connected: bool,
    /// Close the connection behind the replies.
    pub(in crate::gateway) close: Option<DisconnectCode>,
    /// Close the connection with this code and reason, which a backend has chosen.
    pub(in crate::gateway) close_with: Option<(u16, String)>,
    /// The reason for closing; empty if the code is enough.
    pub(in crate::gateway) close_reason: Cow<'static, str>,
}

/// Room for a reply. Most replies fit, so that the buffer needn't grow twice.
const REPLY_BYTES: usize = 64;
/// Shorter ends of answers are copied behind their beginnings, which costs less than writing one more buffer.
const TAIL_BYTES_MIN: usize = 4096;

impl Effects {
    /// Nothing yet for this connection.
    pub(in crate::gateway) fn for_connection<S>(connection: &Connection<S>) -> Self {
        let (wire, dialect) = (connection.wire, connection.session.dialect.clone());
        Self { wire, dialect, ..Self::default() }
    }

    /// Adds a message in the words of a dialect, unless it is empty.
    pub(super) fn push_raw(&mut self, message: &[u8]) {
        if !self.replies.is_empty() && !message.is_empty() {
            self.replies.push(b'\n');
        }
        self.replies.extend_from_slice(message);
    }

    pub(super) fn reply(&mut self, id: u32, reply: &ClientReply<'_>) {
        if let Some(dialect) = &self.dialect {
            let refused = match reply {
                ClientReply::Error(code) => dialect.encode_error(None, *code, ""),
                ClientReply::Refused { code, reason } => dialect.encode_error(None, *code, reason),
                _ => return,
            };
            return self.push_raw(&refused);
        }
        self.replies.reserve(REPLY_BYTES);
        self.wire.format().reply(&mut self.replies, id, reply);
    }

    /// Ends the answer that was begun last.
    pub(super) fn finish_reply(&mut self, tail: Bytes) {
        if tail.len() < TAIL_BYTES_MIN {
            self.replies.extend_from_slice(&tail);
        } else {
            self.reply_tails.push((self.replies.len(), tail));
        }
    }

    pub(super) fn push(&mut self, push: &Push<'_>) {
        if let Some(dialect) = &self.dialect {
            let message = match push {
                Push::Subscribe { channel, result } => {
                    dialect.encode_subscribed(channel, Some(result.publications))
                }
                other => dialect.encode_push(other),
            };
            return self.push_raw(&message);
        }
        self.wire.format().push(&mut self.replies, push);
    }

    /// Tells a client that speaks a dialect of a subscription that it has already.
    pub(super) fn confirm_subscription(&mut self, channel: &Channel) {
        if let Some(dialect) = &self.dialect {
            self.push_raw(&dialect.encode_subscribed(channel.as_str(), None));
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
        Rejection { cause, close }: Rejection,
        user: &str,
        ctx: Context<'_>,
    ) {
        ctx.rules.refusals.record_for_user(user, cause, &close.reason);
        self.close_with = Some((close.code, close.reason));
    }

    /// Answers a command with its refusal. A client that gets no answers is closed.
    pub(super) fn refuse(&mut self, id: u32, refusal: CommandRefusal) {
        let code = match refusal.code {
            RefusalCode::Error(code) if !self.wire.is_unidirectional() => {
                return self.reply(id, &ClientReply::Refused { code, reason: &refusal.reason });
            }
            RefusalCode::Error(code) => close_code_for(code, refusal.cause),
            RefusalCode::Close(code) => code,
        };
        (self.close, self.close_reason) = (Some(code), refusal.reason);
    }
}
