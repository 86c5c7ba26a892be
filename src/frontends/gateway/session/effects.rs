//! The output of a session, which its shard applies: messages for the client, requests for the state machines, and
//! subscription changes.
use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;

use super::refusal::{CommandRefusal, RefusalCode, close_code_for};
use super::{Context, DeliveryOptions, PendingReplay, SubscriptionKind};
use crate::dialect::Rejection;
use crate::dialect::client::{DialectClient, append_line};
use crate::scratch::ScratchBuffer;
use crate::wire::WireFormat;
use orbweb_centrifuge::{ClientReply, Content, PublicationFields, Push};
use orbweb_client::traces::OpenSpan;
use orbweb_delivery::event::RequestKind;
use orbweb_hooks::{Backend, HookCall};
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{ClientInfo, Publication};

/// Says how to handle the reply to a request to the state machines.
#[derive(Debug)]
pub(crate) enum ExpectedReply {
    Subscribe(PendingSubscribe),
    ServerSide {
        channel: Channel,
        attempt: u64,
    },
    Publish {
        id: u32,
        /// When the gateway received the publication, in microseconds since the Unix epoch.
        since_us: u64,
        /// Set if the publication is traced.
        span: Option<Box<OpenSpan>>,
    },
    /// The current epoch, for a history request that has only an offset.
    HistoryEpoch(HistorySince),
    /// The reply to an RPC on the attributes of the client's user.
    Attributes(u32),
    /// A potentially large reply (history or presence) to the command with this id.
    Large(u32),
    /// Any other reply to the command with this id.
    Small(u32),
}

impl ExpectedReply {
    /// Whether the reply starts a subscription.
    pub(crate) fn is_subscription(&self) -> bool {
        matches!(self, Self::Subscribe(_) | Self::ServerSide { .. })
    }
}

/// A subscribe command that is waiting for the state machines.
#[derive(Debug)]
pub(crate) struct PendingSubscribe {
    pub(super) channel: Channel,
    pub(super) id: u32,
    /// The number of this subscribe request on its connection. It tells the reply from those to earlier requests.
    pub(super) attempt: u64,

    /// Whether the client wants an error if its position can't be recovered.
    pub(super) reject_unrecovered: bool,
}

/// A history request that has only an offset. It waits for the current epoch.
#[derive(Debug)]
pub(crate) struct HistorySince {
    pub(super) id: u32,
    pub(super) channel: Channel,
    pub(super) offset: u64,
    pub(super) limit: u32,
    pub(super) reverse: bool,
}

/// A request for the state machines.
#[derive(Debug)]
pub(crate) struct OutboundRequest {
    pub(crate) channel: Channel,
    pub(crate) options: ChannelOptions,
    pub(crate) kind: RequestKind,
    /// `None` if the request gets no reply.
    pub(crate) expected_reply: Option<ExpectedReply>,
}

/// A call to a backend for the shard to make.
#[derive(Debug)]
pub(crate) struct BackendCall {
    pub(crate) backend: Arc<Backend>,
    pub(crate) call: HookCall,
    pub(crate) subject: CallSubject,
}

/// The command, connection or subscription that a hook call is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CallSubject {
    /// The pending command with this number.
    Command(u32),
    /// The renewal of the connection.
    Connection,
    /// The renewal of the subscription to this channel.
    Subscription(Channel),
}

/// A subscription that has become active.
#[derive(Debug)]
pub(crate) struct NewSubscription {
    pub(crate) channel: Channel,
    pub(crate) kind: SubscriptionKind,
    pub(crate) delivery_options: Option<Box<DeliveryOptions>>,
    /// The earlier publications that the shard sends first.
    pub(crate) replay: Option<PendingReplay>,
}

/// The side effects of one call into a session. The shard applies them before the next call.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// The client's transport and encoding.
    pub(crate) wire: WireFormat,
    /// Encodes the messages if the client uses another protocol.
    dialect: Option<Arc<DialectClient>>,
    /// Encoded messages for the client, to send in one frame.
    pub(crate) replies: ScratchBuffer,
    /// The shared suffixes of large replies, each with the offset in `replies` at which it belongs.
    pub(crate) reply_suffixes: Vec<(usize, Bytes)>,
    pub(crate) requests: SmallVec<[OutboundRequest; 1]>,
    /// Calls to backends.
    pub(crate) backend_calls: Vec<BackendCall>,
    /// Subscriptions to start delivering. Their deliveries follow the replies.
    pub(crate) subscribed: Vec<NewSubscription>,
    /// Channels to stop delivering.
    pub(crate) unsubscribed: Vec<Channel>,
    /// A server-side subscription wasn't ready and must be retried later.
    pub(crate) needs_retry: bool,
    /// A token changed the expiry of the connection or of a subscription.
    pub(crate) expiry_changed: bool,
    /// The replies bring the client to this position in its inbox.
    pub(crate) inbox_position: Option<Position>,
    /// The client sent a pong.
    pub(crate) pong: bool,
    /// The connect reply is among the replies.
    pub(crate) connected: bool,
    /// Close the connection after the replies.
    pub(crate) close: Option<DisconnectCode>,
    /// Close the connection with a code and reason that a backend chose.
    pub(crate) close_with: Option<(u16, String)>,
    /// The close reason; empty if the code is enough.
    pub(crate) close_reason: Cow<'static, str>,
}

/// A smaller suffix is copied into the reply buffer, which is cheaper than writing one more buffer.
const SUFFIX_BYTES_MIN: usize = 4096;

impl Effects {
    /// Creates empty effects for a client with this wire format and dialect.
    pub(crate) fn new(wire: WireFormat, dialect: Option<Arc<DialectClient>>) -> Self {
        Self { wire, dialect, ..Self::default() }
    }

    /// Appends a message that a dialect encoded, unless it is empty.
    pub(super) fn push_raw(&mut self, message: &[u8]) {
        append_line(&mut self.replies, message);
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
        self.wire.format().reply(&mut self.replies, id, reply);
    }

    /// Appends the suffix of the reply that was started last.
    pub(super) fn finish_reply(&mut self, suffix: Bytes) {
        if suffix.len() < SUFFIX_BYTES_MIN {
            self.replies.extend_from_slice(&suffix);
        } else {
            self.reply_suffixes.push((self.replies.len(), suffix));
        }
    }

    pub(super) fn push(&mut self, push: &Push<'_>) {
        if let Some(dialect) = &self.dialect {
            return self.push_raw(&dialect.encode(push));
        }
        self.wire.format().push(&mut self.replies, push);
    }

    /// Confirms an existing subscription again to a client that uses a dialect.
    pub(super) fn confirm_subscription(&mut self, channel: &Channel) {
        if let Some(dialect) = &self.dialect {
            self.push_raw(&dialect.encode_subscribed(channel.as_str(), None));
        }
    }

    /// Pushes missed publications as if they were live.
    pub(crate) fn push_all(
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

    /// Closes the connection of a client that uses a dialect, and logs the reason.
    pub(super) fn reject(
        &mut self,
        Rejection { cause, close }: Rejection,
        info: &ClientInfo,
        ctx: Context<'_>,
    ) {
        ctx.rules.refusals.record_for_user(info.client, &info.user, cause, &close.reason);
        self.close_with = Some((close.code, close.reason));
    }

    /// Replies to a command with a refusal. A one-way client gets no replies, so its connection is closed.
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
