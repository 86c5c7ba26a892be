//! The methods of the server API that concern channels. Each checks the call, asks the cores, and answers in
//! the format of `cent`. The permissions of clients don't bind the API; the options of channels do.
use std::fmt::Debug;
use std::sync::Arc;

use serde::Serialize;

use super::Api;
use super::call::some_at_once;
use super::content::{CONTENT, PublishFields};
use super::error::{ApiError, ErrorBody};
use super::fields::Params;
use super::methods::*;
use super::owners::Owners;
use super::results::{
    self, CLIENT, ChangeResult, Encoded, HELD, HistoryResult, PLACE, PUBLICATION, PresenceResult,
    PublishResult, StatsResult,
};
use crate::config::Namespace;
use crate::delivery::event::{Ask, History, Reply};
use crate::delivery::shared::{AnswerEncoding, Shared};
use crate::ownership::stream::READ_LEN_MAX;
use crate::protocol::channel::Channel;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Position;
use crate::protocol::message::{ClientInfo, Message, Publication};
use crate::protocol::peer::{Answer, Body, Query};

/// Maximum number of channels in a broadcast.
pub const BROADCAST_CHANNELS_MAX: usize = 10_000;
/// Maximum number of publications in one answer: as many as a stream gives at once. Callers get the
/// next ones with `since`.
pub const HISTORY_MAX: u32 = READ_LEN_MAX as u32;

/// Longer answers need memory of the share for what isn't read yet.
const LONG_BYTES: usize = 64 * 1024;

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "publish",
        right: Publish,
        does: "Publishes to a channel.",
        takes: &[OF_CHANNEL, CONTENT],
        gives: PLACE,
        run: run!(publish),
    },
    ApiMethod {
        name: "broadcast",
        right: Publish,
        does: "Publishes the same to several channels.",
        takes: &[
            &[need("channels", List(&CHANNEL, BROADCAST_CHANNELS_MAX), "Their names.")],
            CONTENT,
        ],
        gives: &[need(
            "responses",
            List(&FieldKind::Outcome(PLACE), MANY),
            "One for each channel, in order.",
        )],
        run: run!(broadcast),
    },
    ApiMethod {
        name: "presence",
        right: Read,
        does: "Says who is subscribed to a channel.",
        takes: &[OF_CHANNEL],
        gives: &[need("presence", Map(&Object(CLIENT)), "By the id of the client.")],
        run: run!(presence),
    },
    ApiMethod {
        name: "presence_stats",
        right: Read,
        does: "Counts who is subscribed to a channel.",
        takes: &[OF_CHANNEL],
        gives: &[
            need("num_clients", Count, "The number of clients."),
            need("num_users", Count, "The number of users."),
        ],
        run: run!(owners.presence_stats),
    },
    ApiMethod {
        name: "history",
        right: Read,
        does: "Reads the publications that a channel keeps.",
        takes: &[
            OF_CHANNEL,
            &[
                may("limit", Whole, "How many; -1 = as many as one answer carries, 0 = none."),
                may("since", Object(POSITION), "Only publications after this."),
                may("reverse", Flag, "Whether the latest comes first."),
            ],
        ],
        gives: &[
            need("publications", List(&Object(PUBLICATION), MANY), "In their order."),
            need("offset", Count, "The offset of the latest."),
            need("epoch", Text, "The epoch of the offset."),
        ],
        run: run!(history),
    },
    ApiMethod {
        name: "history_remove",
        right: Manage,
        does: "Removes the publications that a channel keeps. Its last position stays.",
        takes: &[OF_CHANNEL],
        gives: HELD,
        run: run!(owners.history_remove),
    },
];

pub(super) const POSITION: &[FieldSpec] = &[
    may("offset", Count, "The offset of the last publication that is known."),
    may("epoch", Text, "The epoch of that offset; the present one if it is missing."),
];

/// A position as callers write it; without an epoch it is one of the current epoch.
pub(super) struct KnownPosition {
    pub(super) offset: u64,
    pub(super) epoch: String,
}

impl KnownPosition {
    pub(super) fn read(mut fields: Params<'_>) -> Result<Self, ApiError> {
        Ok(Self {
            offset: fields.optional("offset")?.unwrap_or_default(),
            epoch: fields.optional("epoch")?.unwrap_or_default(),
        })
    }
}

/// A message and its keys.
pub(super) type Publishing = (Arc<Message>, PublicationKeys);

/// By these, the owner of a channel finds out that it needn't publish a message.
#[derive(Debug, Clone, Default)]
pub(super) struct PublicationKeys {
    /// The caller's.
    pub(super) idempotency: Option<Arc<str>>,
    /// That of the message's version. It counts where the history is kept.
    pub(super) version: Option<Arc<str>>,
}

/// The result of a broadcast for one channel.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum BroadcastOutcome {
    Result(PublishResult),
    Error(ErrorBody),
}

/// Result of `broadcast`, in the order of its channels.
#[derive(Serialize)]
pub(super) struct BroadcastResult {
    responses: Vec<BroadcastOutcome>,
}

impl Api {
    async fn publish(&self, mut fields: Params<'_>) -> Result<PublishResult, ApiError> {
        let channel: String = fields.required("channel")?;
        let content = PublishFields::read(fields)?;
        let skip_history = content.skip_history;
        let mut message = content.into_message(self.message_bytes_max, self.wall)?;
        let span = self.trace(&channel, &mut message.0);
        let place = self.publish_to(&channel, skip_history, message).await;
        span.into_iter().for_each(|span| span.end(place.is_err()));
        place
    }

    async fn broadcast(&self, mut fields: Params<'_>) -> Result<BroadcastResult, ApiError> {
        let channels: Vec<String> = fields.required("channels")?;
        let content = PublishFields::read(fields)?;
        if channels.is_empty() {
            return Err(ApiError::BadRequest("`channels` is empty".to_owned()));
        }
        if channels.len() > BROADCAST_CHANNELS_MAX {
            let given = channels.len();
            return Err(ApiError::LimitExceeded(format!(
                "{given} channels; at most {BROADCAST_CHANNELS_MAX} are allowed"
            )));
        }
        let skip_history = content.skip_history;
        let mut message = content.into_message(self.message_bytes_max, self.wall)?;
        let span = self.trace(&channels[0], &mut message.0);
        let each = channels.into_iter().map(|channel| {
            let message = message.clone();
            async move {
                match self.publish_to(&channel, skip_history, message).await {
                    Ok(place) => BroadcastOutcome::Result(place),
                    Err(error) => BroadcastOutcome::Error(error.body()),
                }
            }
        });
        let responses = some_at_once(each).await;
        span.into_iter().for_each(|span| span.end(false));
        Ok(BroadcastResult { responses })
    }

    pub(super) async fn publish_to(
        &self,
        name: &str,
        skip_history: bool,
        (message, keys): Publishing,
    ) -> Result<PublishResult, ApiError> {
        let (channel, options) = self.owners.channel(name)?;
        if channel.status_user().is_some() {
            return Err(ApiError::BadRequest(format!(
                "`{name}` tells whether a user is connected: nothing can be published to it"
            )));
        }
        let options = options.options();
        let has_history = options.is_stream();
        let kept = has_history && !skip_history;
        let key = keys.version.filter(|_| kept).or(keys.idempotency);
        // The owner answers, or a follower that has shown it. So what the caller publishes next, at any node, comes
        // after this.
        let ask = match key {
            Some(key) if has_history && !kept => Ask::Operation(Body::Show { message, key }),
            None if !kept => Ask::Fanout(message),
            key => Ask::Operation(Body::Publish { message, key }),
        };
        let begun = (self.wall)();
        let answer = self.owners.asker.ask(channel, options, ask).await;
        let took = (self.wall)().saturating_sub(begun);
        self.metrics.published.note(u64::try_from(took.as_micros()).unwrap_or(u64::MAX));
        match answer {
            // Without a history, the owner has only remembered the key there.
            Ok(Reply::Published { .. }) if !kept => Ok(PublishResult::new(None, 0)),
            Ok(Reply::Published { position, copies }) => Ok(PublishResult::new(position, copies)),
            Ok(reply) => Err(mismatch(&reply)),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn presence(&self, fields: Params<'_>) -> Result<PresenceResult, ApiError> {
        let (channel, options) = self.owners.channel_with_presence(fields)?;
        let answer = self.owners.read(channel, options.options(), Query::Presence).await?;
        let Answer::Presence(clients) = &*answer else { return Err(mismatch(&answer)) };
        let bytes = clients.iter().map(ClientInfo::bytes).sum();
        let presence = self.encoded(&answer, bytes, || results::presence(clients))?;
        Ok(PresenceResult { presence })
    }

    pub(super) async fn history(&self, mut fields: Params<'_>) -> Result<HistoryResult, ApiError> {
        let name: String = fields.required("channel")?;
        let limit: i64 = fields.optional("limit")?.unwrap_or_default();
        let since = fields.optional("since")?.map(KnownPosition::read).transpose()?;
        let reverse = fields.optional("reverse")?.unwrap_or_default();
        let (channel, options) = self.owners.channel_with_history(&name)?;
        // A negative limit means "all"; an absent one only asks for the position.
        let limit = match u32::try_from(limit) {
            Ok(limit) => limit.min(HISTORY_MAX),
            Err(_) => HISTORY_MAX,
        };
        let since = match since {
            Some(since) => Some(self.owners.position(&channel, options, &since).await?),
            None => None,
        };
        let wanted = History { limit, since, reverse, bytes: u32::MAX };
        let answer = self.owners.read(channel, options.options(), Query::History(wanted)).await?;
        let Answer::History { publications, position: top } = &*answer else {
            return Err(mismatch(&answer));
        };
        let bytes = Publication::room_for(publications);
        let publications = self.encoded(&answer, bytes, || results::publications(publications))?;
        Ok(HistoryResult { publications, offset: top.offset, epoch: top.epoch.to_string() })
    }

    /// An answer in JSON. Equal calls share it, and it counts as unsent until all have read it. `bytes` is about
    /// its length: a long one is refused while too much is unsent.
    fn encoded(
        &self,
        answer: &Shared<Answer>,
        bytes: usize,
        encode: impl FnOnce() -> Vec<u8>,
    ) -> Result<Encoded, ApiError> {
        if bytes > LONG_BYTES && !self.memory.has_room(0) {
            return Err(ApiError::Refused(ErrorCode::NoMemory));
        }
        let counted = || self.memory.counted(encode());
        Ok(Encoded(answer.encoded(AnswerEncoding::Caller, counted)))
    }
}

impl Owners {
    async fn presence_stats(&self, fields: Params<'_>) -> Result<StatsResult, ApiError> {
        let (channel, options) = self.channel_with_presence(fields)?;
        match &*self.read(channel, options.options(), Query::PresenceStats).await? {
            &Answer::PresenceStats { clients, users } => {
                Ok(StatsResult { num_clients: clients, num_users: users })
            }
            answer => Err(mismatch(answer)),
        }
    }

    async fn history_remove(&self, mut fields: Params<'_>) -> Result<ChangeResult, ApiError> {
        let name: String = fields.required("channel")?;
        let (channel, options) = self.channel_with_history(&name)?;
        let ask = Ask::Operation(Body::RemoveHistory);
        match self.asker.ask(channel, options.options(), ask).await {
            Ok(Reply::Changed { copies }) => Ok(ChangeResult { copies: Some(copies) }),
            Ok(reply) => Err(mismatch(&reply)),
            Err(error) => Err(error),
        }
    }

    /// The position that a caller means. If it has no epoch, the current one is meant.
    async fn position(
        &self,
        channel: &Channel,
        options: &Namespace,
        since: &KnownPosition,
    ) -> Result<Position, ApiError> {
        if !since.epoch.is_empty() {
            let epoch = since.epoch.parse().map_err(|_| ApiError::UnknownPosition)?;
            return Ok(Position { epoch, offset: since.offset });
        }
        let nothing = History { limit: 0, since: None, reverse: false, bytes: u32::MAX };
        let nothing = Query::History(nothing);
        match &*self.read(channel.clone(), options.options(), nothing).await? {
            Answer::History { position: top, .. } => {
                Ok(Position { epoch: top.epoch, offset: since.offset })
            }
            answer => Err(mismatch(answer)),
        }
    }

    fn channel_with_presence(
        &self,
        mut fields: Params<'_>,
    ) -> Result<(Channel, &Namespace), ApiError> {
        let name: String = fields.required("channel")?;
        let (channel, options) = self.channel(&name)?;
        if options.presence { Ok((channel, options)) } else { Err(without(&name, "presence")) }
    }
}

pub(super) fn without(channel: &str, feature: &str) -> ApiError {
    ApiError::NotAvailable(format!("`{channel}` has no {feature} by its configuration"))
}

/// The error for a reply or an answer that doesn't fit the request: a bug of this server.
pub(super) fn mismatch(reply: &impl Debug) -> ApiError {
    tracing::error!(?reply, "api.reply.mismatched");
    ApiError::Refused(ErrorCode::Internal)
}
