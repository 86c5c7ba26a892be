//! Server API methods for channels. Each validates the call, sends a request to the state machines, and responds in the
//! format of Centrifugo's `cent` library. Channel options apply to the API; client permissions don't.
use serde::Serialize;

use super::{ApiMethod, run};
use crate::Api;
use crate::content::{CONTENT, PublishFields};
use crate::encode;
use crate::error::{ApiError, ErrorBody};
use crate::owners::{OwnerClient, feature_disabled, parse_channel, unexpected_reply};
use crate::params::Params;
use crate::publications::{Broadcast, Outcomes};
use crate::results::{
    CHANGE_RESULT, CLIENT, ChangeResult, Encoded, HistoryResult, PUBLICATION, PUBLISH_RESULT,
    PresenceResult, PublishResult, StatsResult,
};
use crate::schema::*;
use orbweb_config::ApiRight::{Manage, Publish, Read};
use orbweb_config::Namespace;
use orbweb_delivery::event::{HistoryQuery, Reply, RequestKind};
use orbweb_delivery::shared::{ResponseEncoding, Shared};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::{ClientInfo, Publication, READ_LEN_MAX};
use orbweb_protocol::peer::{OperationBody, Query, Response};

/// Maximum number of channels in a broadcast.
pub const BROADCAST_CHANNELS_MAX: usize = 10_000;
/// Maximum number of publications in one response, which is the limit of one stream read. Callers page with `since`.
pub const HISTORY_MAX: u32 = READ_LEN_MAX as u32;

/// Larger responses need free memory in the budget for unsent data.
const LARGE_RESPONSE_BYTES: usize = 64 * 1024;

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "publish",
        right: Publish,
        summary: "Publishes to a channel.",
        params: &[CHANNEL_PARAM, CONTENT],
        result: PUBLISH_RESULT,
        run: run!(publish),
    },
    ApiMethod {
        name: "broadcast",
        right: Publish,
        summary: "Publishes the same message to several channels.",
        params: &[
            &[required("channels", List(&CHANNEL, BROADCAST_CHANNELS_MAX), "The channel names.")],
            CONTENT,
        ],
        result: &[required(
            "responses",
            List(&FieldKind::Outcome(PUBLISH_RESULT), UNBOUNDED),
            "One for each channel, in order.",
        )],
        run: run!(broadcast),
    },
    ApiMethod {
        name: "presence",
        right: Read,
        summary: "Lists the subscribers of a channel.",
        params: &[CHANNEL_PARAM],
        result: &[required("presence", Map(&Object(CLIENT)), "The subscribers, by client id.")],
        run: run!(presence),
    },
    ApiMethod {
        name: "presence_stats",
        right: Read,
        summary: "Counts the subscribers of a channel.",
        params: &[CHANNEL_PARAM],
        result: &[
            required("num_clients", Unsigned, "The number of clients."),
            required("num_users", Unsigned, "The number of users."),
        ],
        run: run!(owners.presence_stats),
    },
    ApiMethod {
        name: "history",
        right: Read,
        summary: "Reads the history of a channel.",
        params: &[
            CHANNEL_PARAM,
            &[
                optional(
                    "limit",
                    Integer,
                    "Maximum number of publications; -1 = the limit of one response, 0 = none.",
                ),
                optional("since", Object(POSITION), "Only publications after this position."),
                optional("reverse", Bool, "Whether to return the newest first."),
            ],
        ],
        result: &[
            required(
                "publications",
                List(&Object(PUBLICATION), UNBOUNDED),
                "The publications, in order.",
            ),
            required("offset", Unsigned, "The offset of the latest publication."),
            required("epoch", Text, "The epoch of the offset."),
        ],
        run: run!(history),
    },
    ApiMethod {
        name: "history_remove",
        right: Manage,
        summary: "Clears the history of a channel. Its latest position is preserved.",
        params: &[CHANNEL_PARAM],
        result: CHANGE_RESULT,
        run: run!(owners.history_remove),
    },
];

pub(super) const POSITION: &[FieldSpec] = &[
    optional("offset", Unsigned, "The offset of the last known publication."),
    optional("epoch", Text, "The epoch of that offset; defaults to the current epoch."),
];

/// A position as given by a caller. An empty epoch means the current epoch.
pub(super) struct PositionParam {
    pub(super) offset: u64,
    pub(super) epoch: String,
}

impl PositionParam {
    pub(super) fn parse(mut fields: Params<'_>) -> Result<Self, ApiError> {
        Ok(Self {
            offset: fields.optional("offset")?.unwrap_or_default(),
            epoch: fields.optional("epoch")?.unwrap_or_default(),
        })
    }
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
pub(crate) struct BroadcastResult {
    responses: Vec<BroadcastOutcome>,
}

impl From<Outcomes> for BroadcastResult {
    fn from(outcomes: Outcomes) -> Self {
        let responses = outcomes.into_iter().map(|outcome| match outcome {
            Ok(result) => BroadcastOutcome::Result(result),
            Err(error) => BroadcastOutcome::Error(error.body()),
        });
        Self { responses: responses.collect() }
    }
}

/// The result of `publish`, which names one channel.
pub(crate) fn only_result(mut outcomes: Outcomes) -> Result<PublishResult, ApiError> {
    outcomes.pop().expect("each channel has a result")
}

impl Api {
    async fn publish(&self, fields: Params<'_>) -> Result<PublishResult, ApiError> {
        only_result(self.publish_one(self.parse_publish(fields)?).await)
    }

    async fn broadcast(&self, fields: Params<'_>) -> Result<BroadcastResult, ApiError> {
        Ok(self.publish_one(self.parse_broadcast(fields)?).await.into())
    }

    pub(crate) fn parse_publish(&self, mut fields: Params<'_>) -> Result<Broadcast, ApiError> {
        let channel: String = fields.required("channel")?;
        self.address(&[channel], PublishFields::parse(fields)?)
    }

    pub(crate) fn parse_broadcast(&self, mut fields: Params<'_>) -> Result<Broadcast, ApiError> {
        let channels: Vec<String> = fields.required("channels")?;
        let content = PublishFields::parse(fields)?;
        match channels.len() {
            0 => Err(ApiError::BadRequest("`channels` is empty".to_owned())),
            1..=BROADCAST_CHANNELS_MAX => self.address(&channels, content),
            count => Err(ApiError::LimitExceeded(format!(
                "{count} channels; at most {BROADCAST_CHANNELS_MAX} are allowed"
            ))),
        }
    }

    /// Checks the content of a message for the channels with these names.
    pub(crate) fn address(
        &self,
        names: &[String],
        content: PublishFields<'_>,
    ) -> Result<Broadcast, ApiError> {
        let content = content.into_message(self.message_bytes_max, self.wall_clock)?;
        Ok(Broadcast { channels: names.iter().map(|name| parse_channel(name)).collect(), content })
    }

    pub(crate) async fn presence(
        &self,
        mut fields: Params<'_>,
    ) -> Result<PresenceResult, ApiError> {
        let response = self.owners.read_presence(&fields.required::<String>("channel")?).await?;
        let Response::Presence(clients) = &*response else {
            return Err(unexpected_reply(&response));
        };
        let bytes = clients.iter().map(ClientInfo::size_bytes).sum();
        let presence = self.encode_response(&response, bytes, || encode::presence(clients))?;
        Ok(PresenceResult { presence })
    }

    pub(crate) async fn history(&self, mut fields: Params<'_>) -> Result<HistoryResult, ApiError> {
        let name: String = fields.required("channel")?;
        let limit: i64 = fields.optional("limit")?.unwrap_or_default();
        let since = fields.optional("since")?.map(PositionParam::parse).transpose()?;
        let reverse = fields.optional("reverse")?.unwrap_or_default();
        let (channel, options) = self.owners.channel_with_history(&name)?;
        // A negative limit means "all". Without a limit, the call returns only the position.
        let limit = match u32::try_from(limit) {
            Ok(limit) => limit.min(HISTORY_MAX),
            Err(_) => HISTORY_MAX,
        };
        let since = match since {
            Some(since) => Some(self.owners.resolve_position(&channel, options, &since).await?),
            None => None,
        };
        let query = HistoryQuery { limit, since, reverse, bytes: u32::MAX };
        let response = self.owners.read(channel, options.options(), Query::History(query)).await?;
        let Response::History { publications, position: latest } = &*response else {
            return Err(unexpected_reply(&response));
        };
        let bytes = Publication::reply_capacity(publications);
        let publications =
            self.encode_response(&response, bytes, || encode::publications(publications))?;
        Ok(HistoryResult { publications, offset: latest.offset, epoch: latest.epoch.to_string() })
    }

    /// Encodes a response as JSON. Identical calls share the result, which counts as unsent data until all have read
    /// it. `bytes` is the estimated size: a large response is refused while the memory budget for unsent data is
    /// exhausted.
    fn encode_response(
        &self,
        response: &Shared<Response>,
        bytes: usize,
        encode: impl FnOnce() -> Vec<u8>,
    ) -> Result<Encoded, ApiError> {
        if bytes > LARGE_RESPONSE_BYTES && !self.memory.has_unsent_capacity(0) {
            return Err(ApiError::Refused(ErrorCode::NoMemory));
        }
        let encode_tracked = || self.memory.track_unsent(encode());
        Ok(Encoded(response.encoded(ResponseEncoding::ServerApi, encode_tracked)))
    }
}

impl OwnerClient {
    pub(crate) async fn read_presence(&self, name: &str) -> Result<Shared<Response>, ApiError> {
        let (channel, options) = self.channel_with_presence(name)?;
        self.read(channel, options.options(), Query::Presence).await
    }

    async fn presence_stats(&self, mut fields: Params<'_>) -> Result<StatsResult, ApiError> {
        let (channel, options) =
            self.channel_with_presence(&fields.required::<String>("channel")?)?;
        match &*self.read(channel, options.options(), Query::PresenceStats).await? {
            &Response::PresenceStats { clients, users } => {
                Ok(StatsResult { num_clients: clients, num_users: users })
            }
            response => Err(unexpected_reply(response)),
        }
    }

    async fn history_remove(&self, mut fields: Params<'_>) -> Result<ChangeResult, ApiError> {
        let name: String = fields.required("channel")?;
        let (channel, options) = self.channel_with_history(&name)?;
        let kind = RequestKind::Operation(OperationBody::RemoveHistory);
        match self.requester.request(channel, options.options(), kind).await {
            Ok(Reply::Changed { copies }) => Ok(ChangeResult { copies: Some(copies) }),
            Ok(reply) => Err(unexpected_reply(&reply)),
            Err(error) => Err(error),
        }
    }

    /// Resolves a caller's position. A missing epoch means the current one.
    async fn resolve_position(
        &self,
        channel: &Channel,
        options: &Namespace,
        since: &PositionParam,
    ) -> Result<Position, ApiError> {
        if !since.epoch.is_empty() {
            let epoch = since.epoch.parse().map_err(|_| ApiError::UnknownPosition)?;
            return Ok(Position { epoch, offset: since.offset });
        }
        let latest = self.latest_position(channel, options.options()).await?;
        Ok(Position { offset: since.offset, ..latest })
    }

    fn channel_with_presence(&self, name: &str) -> Result<(Channel, &Namespace), ApiError> {
        let (channel, options) = self.channel(name)?;
        if options.presence {
            Ok((channel, options))
        } else {
            Err(feature_disabled(name, "presence"))
        }
    }
}
