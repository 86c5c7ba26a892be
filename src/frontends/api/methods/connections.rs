//! Server API methods that act on a user's connections, on whichever nodes they are. The owner of the user's inbox
//! knows these nodes.
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{ApiMethod, run};
use crate::content::client_payload;
use crate::error::ApiError;
use crate::owners::OwnerClient;
use crate::params::{Params, missing_field};
use crate::pusher_clients::{Closed, UNIDENTIFIED_FIELD};
use crate::schema::*;
use orbweb_config::ApiRight::{Manage, Read};
use orbweb_protocol::codes::DisconnectCode;
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector};

/// Maximum number of anonymous clients in one response. A single user has far fewer connections.
const ANONYMOUS_MAX: usize = 1_000;
/// The close codes that a caller may choose: the range that RFC 6455 reserves for libraries and applications.
const CLOSE_CODES: std::ops::RangeInclusive<u16> = 3000..=4999;
/// Maximum size of a close reason in bytes.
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
            "The connections, by client id.",
        )],
        run: run!(owners.connections),
    },
    ApiMethod {
        name: "user_channels",
        right: Read,
        summary: "Lists the channels that a user's connections are subscribed to.",
        params: &[USER_OR_ANONYMOUS_PARAM],
        result: &[required("channels", Map(&Object(CONNECTION_COUNT)), "The channels, by name.")],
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
                    "The ids of connections to keep open.",
                ),
                optional(
                    "disconnect",
                    Object(CLOSE_REASON),
                    "The close code and reason for the clients.",
                ),
            ],
        ],
        result: &[
            required("connections", Unsigned, "The number of closed connections."),
            UNIDENTIFIED_FIELD,
        ],
        run: run!(owners.disconnect),
    },
    ApiMethod {
        name: "refresh",
        right: Manage,
        summary: "Sets when the connections of a user expire.",
        params: &[
            USER_OR_ANONYMOUS_PARAM,
            CONNECTION_FILTER,
            &[
                optional("expired", Bool, "Whether to close them as expired."),
                optional("expire_at", Unsigned, "The new expiry time, in Unix seconds."),
                optional("info", Json, "The new connection info that other clients see."),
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
    &[required("connections", Unsigned, "The number of matching connections.")];
pub(super) const CONNECTION_INFO: &[FieldSpec] = &[
    required("client", Text, "The id of the client."),
    optional("user", Text, "The id of its user."),
    optional("app_name", Text, "The application name that the client reports."),
    optional("app_version", Text, "The application version that the client reports."),
    optional("transport", Text, "The transport of the connection."),
    optional("protocol", Text, "The message format."),
    required("node", Text, "The name of its node."),
    optional("connected_ms_ago", Unsigned, "The age of the connection, in milliseconds."),
    optional("expire_at", Unsigned, "When its token expires, in Unix seconds."),
    optional("unread_bytes", Unsigned, "The size of its backlog in bytes."),
    required("state", Object(STATE), "Its subscriptions and its token."),
];
const STATE: &[FieldSpec] = &[
    required("channels", Map(&Json), "An empty object for each channel."),
    required("connection_token", Object(TOKEN), "The token that it connected with."),
];
const TOKEN: &[FieldSpec] =
    &[optional("uid", Text, "Its `jti`."), optional("issued_at", Unsigned, "Its `iat`.")];

/// The number of connections that a call matched.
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

/// The fields of a connection's description that the API itself reads.
#[derive(Deserialize)]
pub(super) struct ConnectionInfo {
    client: String,
    pub(super) state: ConnectionState,
}

#[derive(Deserialize)]
pub(super) struct ConnectionState {
    channels: BTreeMap<String, serde::de::IgnoredAny>,
    pub(super) connection_token: ConnectionToken,
}

#[derive(Deserialize)]
pub(super) struct ConnectionToken {
    /// The token's id: its `jti` claim.
    pub(super) uid: Option<String>,
}

impl OwnerClient {
    async fn disconnect(&self, mut fields: Params<'_>) -> Result<Closed, ApiError> {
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
        self.close_connections(&user, selection, ConnectionAction::Close { code, reason }).await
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
        let connections = self.control_connections(&user, selection, action).await?.len();
        Ok(ConnectionCount { connections })
    }

    /// Describes the connections of a user, or those of anonymous clients.
    async fn describe(&self, user: &str) -> Result<Vec<Bytes>, ApiError> {
        let all = ConnectionSelector::default;
        if user.is_empty() {
            let count = self.control_connections(user, all(), ConnectionAction::Count).await?.len();
            if count > ANONYMOUS_MAX {
                return Err(ApiError::LimitExceeded(format!(
                    "{count} clients are anonymous; at most {ANONYMOUS_MAX} can be listed"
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

/// Parses the connection filter `client` and `session`. If both are missing, it selects all connections of the user.
pub(super) fn parse_selection(fields: &mut Params<'_>) -> Result<ConnectionSelector, ApiError> {
    let mut id = |name| -> Result<Option<ClientId>, ApiError> {
        let text: Option<String> = fields.optional(name)?;
        Ok(text.map(|text| client_id(&text)))
    };
    Ok(ConnectionSelector { client: id("client")?, session: id("session")?, except: Vec::new() })
}

/// Parses a client id. A backend may hold ids from other servers or of connections that closed long ago. That isn't an
/// error: such an id matches no connection.
fn client_id(text: &str) -> ClientId {
    text.parse().unwrap_or(ClientId::INVALID)
}
