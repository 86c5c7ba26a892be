//! The methods of the server API that act on the connections of users, wherever these are. The owner of the user's
//! inbox knows the nodes that hold them.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::content::client_payload;
use super::error::ApiError;
use super::methods::*;
use super::owners::OwnerClient;
use super::params::{Params, missing_field};
use crate::protocol::codes::DisconnectCode;
use crate::protocol::ids::ClientId;
use crate::protocol::peer::{ConnectionAction, ConnectionSelector};

/// Clients without a user that are described in one answer. A user has far fewer connections.
const ANONYMOUS_MAX: usize = 1_000;
/// Close codes that a caller may choose: those that RFC 6455 leaves to libraries and applications.
const CLOSE_CODES: std::ops::RangeInclusive<u16> = 3000..=4999;
/// Longest reason of a close frame in bytes.
const REASON_BYTES_MAX: usize = 123;

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "connections",
        right: Read,
        summary: "Describes the connections of a user.",
        params: &[USER_OR_ANONYMOUS_PARAM],
        result: &[required(
            "connections",
            Map(&Object(CONNECTION_INFO)),
            "By the id of the client.",
        )],
        run: run!(owners.connections),
    },
    ApiMethod {
        name: "user_channels",
        right: Read,
        summary: "Lists the channels that a user's connections are subscribed to.",
        params: &[USER_OR_ANONYMOUS_PARAM],
        result: &[required(
            "channels",
            Map(&Object(CONNECTION_COUNT)),
            "By the name of the channel.",
        )],
        run: run!(owners.user_channels),
    },
    ApiMethod {
        name: "disconnect",
        right: Manage,
        summary: "Closes the connections of a user.",
        params: &[
            USER_OR_ANONYMOUS_PARAM,
            CONNECTION_FILTER,
            &[
                optional(
                    "whitelist",
                    List(&CLIENT_ID, UNBOUNDED),
                    "The ids of connections that stay.",
                ),
                optional("disconnect", Object(CLOSE_REASON), "What clients are told."),
            ],
        ],
        result: CONNECTION_COUNT,
        run: run!(owners.disconnect),
    },
    ApiMethod {
        name: "refresh",
        right: Manage,
        summary: "Says how long the connections of a user may stay.",
        params: &[
            USER_OR_ANONYMOUS_PARAM,
            CONNECTION_FILTER,
            &[
                optional("expired", Bool, "Whether their time is over."),
                optional("expire_at", Unsigned, "When it is, in seconds of the Unix epoch."),
                optional("info", Json, "What others see of the connections from now on."),
            ],
        ],
        result: CONNECTION_COUNT,
        run: run!(owners.refresh),
    },
];

pub(super) const CONNECTION_FILTER: &[FieldSpec] = &[
    optional("client", CLIENT_ID, "Only the connection with this id."),
    optional("session", CLIENT_ID, "Only the connection with this session id."),
];
/// 32 hexadecimal digits.
const CLIENT_ID: FieldKind = BoundedText(32);
const CLOSE_REASON: &[FieldSpec] = &[
    optional("code", Integer, "The close code, 3000 to 4999."),
    optional("reason", BoundedText(REASON_BYTES_MAX), "The reason for the client."),
];
const CONNECTION_COUNT: &[FieldSpec] =
    &[required("connections", Unsigned, "The number of connections concerned.")];
pub(super) const CONNECTION_INFO: &[FieldSpec] = &[
    required("client", Text, "The id of the client."),
    optional("user", Text, "The id of its user."),
    optional("app_name", Text, "What the client calls itself."),
    optional("app_version", Text, "The version that it names."),
    optional("transport", Text, "How it is connected."),
    optional("protocol", Text, "The format of its messages."),
    required("node", Text, "The name of its node."),
    optional("connected_ms_ago", Unsigned, "How long it has been there, in milliseconds."),
    optional("expire_at", Unsigned, "When its token ends, in seconds of the Unix epoch."),
    optional("unread_bytes", Unsigned, "Bytes that wait for it to read them."),
    required("state", Object(STATE), "What it is subscribed to, and its token."),
];
const STATE: &[FieldSpec] = &[
    required("channels", Map(&Json), "An empty object for each channel."),
    required("connection_token", Object(TOKEN), "The token with which it came."),
];
const TOKEN: &[FieldSpec] =
    &[optional("uid", Text, "Its `jti`."), optional("issued_at", Unsigned, "Its `iat`.")];

/// How many connections a call concerned.
#[derive(Serialize, Default)]
pub(super) struct ConnectionCount {
    connections: usize,
}

/// Result of `connections`: each connection by its id.
#[derive(Serialize)]
pub(super) struct ConnectionsResult {
    connections: BTreeMap<String, Box<RawValue>>,
}

/// Result of `user_channels`.
#[derive(Serialize)]
pub(super) struct UserChannelsResult {
    channels: BTreeMap<String, ConnectionCount>,
}

/// The parts of a connection's description that the API itself needs.
#[derive(Deserialize)]
pub(super) struct ConnectionInfo {
    client: String,
    pub(super) expire_at: Option<u64>,
    pub(super) state: ConnectionState,
}

#[derive(Deserialize)]
pub(super) struct ConnectionState {
    channels: BTreeMap<String, serde::de::IgnoredAny>,
    pub(super) connection_token: ConnectionToken,
}

#[derive(Deserialize)]
pub(super) struct ConnectionToken {
    pub(super) uid: Option<String>,
}

impl OwnerClient {
    async fn disconnect(&self, mut fields: Params<'_>) -> Result<ConnectionCount, ApiError> {
        let whitelist: Vec<String> = fields.optional("whitelist")?.unwrap_or_default();
        let except = whitelist.iter().map(|client| client_id(client)).collect();
        fields.reject_unsupported(&["label_filter", "all_users"])?;
        let close: Option<Params<'_>> = fields.optional("disconnect")?;
        let selection = ConnectionSelector { except, ..parse_selection(&mut fields)? };
        let user: String = fields.required("user")?;
        let default_reason = || {
            let code = DisconnectCode::ForceDisconnect;
            (code.code(), code.reason().into())
        };
        let (code, reason) =
            close.map(parse_close_reason).transpose()?.flatten().unwrap_or_else(default_reason);
        self.apply_and_count(&user, selection, ConnectionAction::Close { code, reason }).await
    }

    async fn refresh(&self, mut fields: Params<'_>) -> Result<ConnectionCount, ApiError> {
        fields.reject_unsupported(&["label_filter", "all_users"])?;
        let info = match fields.optional("info")? {
            Some(json) => client_payload("info", json)?,
            None => Bytes::new(),
        };
        let selection = parse_selection(&mut fields)?;
        let expired = fields.optional("expired")?.unwrap_or_default();
        let expires_at = fields.optional("expire_at")?;
        let user: String = fields.required("user")?;
        let expiry_code = DisconnectCode::Expired;
        let action = match info {
            _ if expired => ConnectionAction::Close {
                code: expiry_code.code(),
                reason: expiry_code.reason().into(),
            },
            info if info.is_empty() => ConnectionAction::Refresh(expires_at),
            info => ConnectionAction::Renew { expires: expires_at, info },
        };
        self.apply_and_count(&user, selection, action).await
    }

    /// Describes the connections of a user, or those of anonymous clients.
    async fn describe(&self, user: &str) -> Result<Vec<Bytes>, ApiError> {
        let all = ConnectionSelector::default;
        if user.is_empty() {
            let count = self.control_connections(user, all(), ConnectionAction::Count).await?.len();
            if count > ANONYMOUS_MAX {
                return Err(ApiError::LimitExceeded(format!(
                    "{count} clients have no user; at most {ANONYMOUS_MAX} can be listed"
                )));
            }
        }
        self.control_connections(user, all(), ConnectionAction::Describe).await
    }

    async fn connections(&self, mut fields: Params<'_>) -> Result<ConnectionsResult, ApiError> {
        fields.reject_unsupported(&["expression"])?;
        let user: String = fields.required("user")?;
        let descriptions = self.describe(&user).await?;
        let connections = descriptions.iter().filter_map(|json| {
            let description = serde_json::from_slice(json).ok()?;
            Some((serde_json::from_slice::<ConnectionInfo>(json).ok()?.client, description))
        });
        Ok(ConnectionsResult { connections: connections.collect() })
    }

    async fn user_channels(&self, mut fields: Params<'_>) -> Result<UserChannelsResult, ApiError> {
        let user: String = fields.required("user")?;
        fields.reject_unknown()?;
        let descriptions = self.describe(&user).await?;
        let mut channels: BTreeMap<String, ConnectionCount> = BTreeMap::new();
        for channel in parse_descriptions(&descriptions)
            .flat_map(|connection| connection.state.channels.into_keys())
        {
            channels.entry(channel).or_default().connections += 1;
        }
        Ok(UserChannelsResult { channels })
    }

    async fn apply_and_count(
        &self,
        user: &str,
        selection: ConnectionSelector,
        action: ConnectionAction,
    ) -> Result<ConnectionCount, ApiError> {
        Ok(ConnectionCount {
            connections: self.control_connections(user, selection, action).await?.len(),
        })
    }
}

pub(super) fn parse_descriptions(descriptions: &[Bytes]) -> impl Iterator<Item = ConnectionInfo> {
    descriptions.iter().filter_map(|json| serde_json::from_slice(json).ok())
}

fn parse_close_reason(mut fields: Params<'_>) -> Result<Option<(u16, Arc<str>)>, ApiError> {
    let code: Option<u16> = fields.optional("code")?;
    let reason: String = fields.optional("reason")?.unwrap_or_default();
    if reason.len() > REASON_BYTES_MAX {
        let length = reason.len();
        return Err(ApiError::LimitExceeded(format!(
            "`disconnect.reason` has {length} bytes; at most {REASON_BYTES_MAX} are allowed"
        )));
    }
    match code {
        Some(code) if CLOSE_CODES.contains(&code) => Ok(Some((code, reason.into()))),
        Some(code) => Err(ApiError::BadRequest(format!(
            "`disconnect.code` is {code}; {} to {} are allowed",
            CLOSE_CODES.start(),
            CLOSE_CODES.end()
        ))),
        None if reason.is_empty() => Ok(None),
        None => Err(missing_field("disconnect.code")),
    }
}

/// The connections of a user that `client` and `session` name; all, if neither is there.
pub(super) fn parse_selection(fields: &mut Params<'_>) -> Result<ConnectionSelector, ApiError> {
    let mut id = |name| -> Result<Option<ClientId>, ApiError> {
        let text: Option<String> = fields.optional(name)?;
        Ok(text.map(|text| client_id(&text)))
    };
    Ok(ConnectionSelector { client: id("client")?, session: id("session")?, except: Vec::new() })
}

/// The connection with this id. A service may keep ids of other servers, or of connections that are long gone: that is no
/// mistake, and the call concerns nobody.
fn client_id(text: &str) -> ClientId {
    text.parse().unwrap_or(ClientId::INVALID)
}
