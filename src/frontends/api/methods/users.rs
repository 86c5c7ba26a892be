//! Server API methods that send to users and report whether they are online. Each sends its request to the owner of the
//! user's inbox.
use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::value::RawValue;

use super::{ApiMethod, run};
use crate::Api;
use crate::concurrency::run_buffered;
use crate::content::{KEY, PublishFields};
use crate::error::{ApiError, ErrorBody};
use crate::owners::{OwnerClient, unexpected_reply};
use crate::params::{Params, missing_field};
use crate::publications::{Broadcast, Outcomes};
use crate::results::{PublishResult, to_raw};
use crate::schema::*;
use orbweb_config::ApiRight::{Publish, Read};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector, Query, Response};
use orbweb_protocol::user::UserState;

/// Maximum number of users in one call.
pub const USERS_MAX: usize = 1000;

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "send",
        right: Publish,
        summary: "Publishes to the inboxes of users.",
        params: &[
            USERS_PARAM,
            &[
                required("data", Json, "The payload."),
                optional(
                    "idempotency_key",
                    KEY,
                    "A user who already has a message with this key doesn't get it again.",
                ),
            ],
        ],
        result: &[required("users", Map(&OrError(SEND_OUTCOME)), "The results, by user id.")],
        run: run!(send),
    },
    ApiMethod {
        name: "online",
        right: Read,
        summary: "Reports which users are connected.",
        params: &[USERS_PARAM],
        result: &[required("users", Map(&Object(STATUS_OR_ERROR)), "The results, by user id.")],
        run: run!(owners.online),
    },
    ApiMethod {
        name: "user_status",
        right: Read,
        summary: "Reports whether a user is connected.",
        params: &[USER_PARAM],
        result: STATUS,
        run: run!(owners.user_status),
    },
];
const USERS_PARAM: &[FieldSpec] =
    &[required("users", List(&USER, USERS_MAX), "The ids of the users.")];
const STATUS: &[FieldSpec] = &[
    required("online", Bool, "Whether the user is connected."),
    optional("last_seen_ms_ago", Unsigned, "Milliseconds since the user was last online."),
];
const STATUS_OR_ERROR: &[FieldSpec] = &[
    optional("online", Bool, "Whether the user is connected."),
    optional("last_seen_ms_ago", Unsigned, "Milliseconds since the user was last online."),
    optional("error", Json, "Why the status is unavailable."),
];
const SEND_OUTCOME: &[FieldSpec] = &[
    optional("offset", Unsigned, "The offset in the inbox."),
    optional("epoch", Text, "The epoch of the offset."),
    optional("copies", Unsigned, "The number of nodes that store the message."),
    optional("devices", Unsigned, "The number of connections that receive it immediately."),
];

/// Result of `online`.
#[derive(Serialize)]
pub(super) struct OnlineResult {
    users: BTreeMap<String, Box<RawValue>>,
}

/// Replaces a user's result if the call failed for that user.
#[derive(Serialize)]
struct UserError {
    error: ErrorBody,
}

/// Result of `send`, by user.
#[derive(Serialize)]
pub(crate) struct SendResult {
    users: BTreeMap<String, SendOutcome>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum SendOutcome {
    /// The message was published to the user's inbox.
    Taken {
        /// The message's position in the inbox, and its number of replicas.
        #[serde(flatten)]
        place: PublishResult,
        /// The number of the user's connections; `None` if a node didn't respond.
        #[serde(skip_serializing_if = "Option::is_none")]
        devices: Option<usize>,
    },
    Failed(UserError),
}

impl Api {
    async fn send(&self, fields: Params<'_>) -> Result<SendResult, ApiError> {
        let (users, broadcast) = self.parse_send(fields)?;
        Ok(self.send_result(users, self.publish_one(broadcast).await).await)
    }

    /// Returns the recipients, and the message for their inboxes.
    pub(crate) fn parse_send(
        &self,
        mut fields: Params<'_>,
    ) -> Result<(Vec<String>, Broadcast), ApiError> {
        let users: Vec<String> = fields.required("users")?;
        let data = fields.payload("data").ok_or_else(|| missing_field("data"))?;
        let content = PublishFields::from_data(data, fields.optional("idempotency_key")?);
        fields.reject_unknown()?;
        check_user_count(&users)?;

        let content = content.into_message(self.message_bytes_max, self.wall_clock)?;
        let channels = users.iter().map(|user| Ok(self.owners.inbox(user)?.0)).collect();
        Ok((users, Broadcast { channels, content }))
    }

    /// Adds the number of connections that receive each message. It is `None` if a node doesn't respond. That isn't an
    /// error: the message is in the inbox, and a retry would duplicate it.
    pub(crate) async fn send_result(&self, users: Vec<String>, outcomes: Outcomes) -> SendResult {
        let futures = users.into_iter().zip(outcomes).map(|(user, outcome)| async move {
            let outcome = match outcome {
                Ok(place) => {
                    let (all, count) = (ConnectionSelector::default(), ConnectionAction::Count);
                    let connections = self.owners.control_connections(&user, all, count).await;
                    SendOutcome::Taken { place, devices: connections.ok().map(|it| it.len()) }
                }
                Err(error) => SendOutcome::Failed(UserError { error: error.body() }),
            };
            (user, outcome)
        });
        SendResult { users: run_buffered(futures).await.into_iter().collect() }
    }
}

impl OwnerClient {
    async fn online(&self, mut fields: Params<'_>) -> Result<OnlineResult, ApiError> {
        let users: Vec<String> = fields.required("users")?;
        fields.reject_unknown()?;
        check_user_count(&users)?;
        let futures = users.into_iter().map(|user| async move {
            let status = self.status_of(&user).await;
            (user, status.unwrap_or_else(|error| to_raw(&UserError { error: error.body() })))
        });
        Ok(OnlineResult { users: run_buffered(futures).await.into_iter().collect() })
    }

    async fn user_status(&self, mut fields: Params<'_>) -> Result<Box<RawValue>, ApiError> {
        let user: String = fields.required("user")?;
        fields.reject_unknown()?;
        self.status_of(&user).await
    }

    pub(super) async fn status_of(&self, user: &str) -> Result<Box<RawValue>, ApiError> {
        let (inbox, _) = self.inbox(user)?;
        let options = self.channels.status.options();
        match &*self.read(inbox.to_status_channel(), options, Query::User).await? {
            // The same JSON that clients get when they watch this user's status.
            Response::User(UserState::Status(status)) => RawValue::from_string(status.to_json())
                .map_err(|_| ApiError::Refused(ErrorCode::Internal)),
            response => Err(unexpected_reply(response)),
        }
    }
}

fn check_user_count(users: &[String]) -> Result<(), ApiError> {
    match users.len() {
        0 => Err(ApiError::BadRequest("`users` is empty".to_owned())),
        count if count > USERS_MAX => {
            Err(ApiError::LimitExceeded(format!("{count} users; at most {USERS_MAX} are allowed")))
        }
        _ => Ok(()),
    }
}
