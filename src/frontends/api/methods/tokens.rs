//! Server API methods that revoke user tokens. The owner of the user's inbox stores the revocations.
use std::collections::BTreeSet;

use serde::Serialize;

use super::connections::{CONNECTION_FILTER, parse_descriptions, parse_selection};
use super::{ApiMethod, run};
use crate::Api;
use crate::error::ApiError;
use crate::owners::OwnerClient;
use crate::params::Params;
use crate::report::NodeReport;
use crate::results::{COPIES_FIELD, ChangeResult};
use crate::schema::*;
use orbweb_config::ApiRight::Manage;
use orbweb_protocol::peer::{ConnectionAction, ConnectionSelector};
use orbweb_protocol::time::OPEN_ENDED_REVOCATION_TTL_MS;
use orbweb_protocol::user::{TOKEN_ID_BYTES_MAX, TokenRevocation};

/// The maximum TTL that a caller can give a revocation, in seconds: ten years.
const REVOCATION_TTL_SECONDS_MAX: u64 = 10 * 365 * DAY_SECONDS;
const DAY_SECONDS: u64 = 24 * 3600;
/// Tokens are accepted for this long after they expire, to allow for clock skew.
const LEEWAY_SECONDS: u64 = 30;

pub(super) const METHODS: &[ApiMethod] = &[
    ApiMethod {
        name: "revoke_token",
        right: Manage,
        summary: "Revokes one token of a user, identified by `uid`, `client` or `session`.",
        params: &[
            USER_PARAM,
            CONNECTION_FILTER,
            &[optional("uid", Text, "The `jti` of the token.")],
            EXPIRE_AT,
        ],
        result: REVOKE_RESULT,
        run: run!(revoke_token),
    },
    ApiMethod {
        name: "invalidate_user_tokens",
        right: Manage,
        summary: "Revokes all tokens of a user that were issued earlier.",
        params: &[
            USER_PARAM,
            &[optional(
                "issued_before",
                Unsigned,
                "Only tokens issued before this time, in Unix seconds.",
            )],
            EXPIRE_AT,
        ],
        result: REVOKE_RESULT,
        run: run!(invalidate_user_tokens),
    },
];
const REVOKE_RESULT: &[FieldSpec] = &[COPIES_FIELD, UNREACHED_FIELD];
pub(super) const UNREACHED_FIELD: FieldSpec = optional(
    "unreached",
    List(&Text, UNBOUNDED),
    "Missing nodes. If they are only cut off, they accept the tokens until they are back.",
);

/// The result of a revocation.
#[derive(Serialize)]
pub(super) struct RevokeResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    copies: Option<u8>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unreached: BTreeSet<String>,
}

const EXPIRE_AT: &[FieldSpec] =
    &[optional("expire_at", Unsigned, "When the last of the tokens expires, in Unix seconds.")];

impl Api {
    async fn revoke_token(&self, mut fields: Params<'_>) -> Result<RevokeResult, ApiError> {
        let (selection, id) = (parse_selection(&mut fields)?, fields.optional::<String>("uid")?);
        if id.is_some() == (selection != ConnectionSelector::default()) {
            let text = "one of `uid`, `client` and `session` must name the token";
            return Err(ApiError::BadRequest(text.to_owned()));
        }
        let user: String = fields.required("user").map_err(|error| match error {
            ApiError::BadRequest(reason) => ApiError::BadRequest(format!(
                "{reason}: the `sub` of the token, which determines where the revocation is stored"
            )),
            error => error,
        })?;
        let expire_at = fields.optional("expire_at")?;
        let id = match id {
            Some(id) => id,
            None => self.owners.connection_token(&user, selection).await?,
        };
        if id.len() > TOKEN_ID_BYTES_MAX {
            let length = id.len();
            return Err(ApiError::LimitExceeded(format!(
                "the token's id has {length} bytes; at most {TOKEN_ID_BYTES_MAX} can be revoked: use \
                 `invalidate_user_tokens`"
            )));
        }
        self.revoke(&user, TokenRevocation::Token(id.into()), expire_at).await
    }

    async fn invalidate_user_tokens(
        &self,
        mut fields: Params<'_>,
    ) -> Result<RevokeResult, ApiError> {
        fields.reject_unsupported(&["channel"])?;
        let user: String = fields.required("user")?;
        let issued_before: Option<u64> = fields.optional("issued_before")?;
        let expire_at = fields.optional("expire_at")?;
        // The issue time of a token has a resolution of seconds, so include the current second.
        let now = self.unix_seconds();
        let before = issued_before.unwrap_or(now + 1);
        if before > now + DAY_SECONDS {
            let text = "`issued_before` is far in the future and would also block new tokens: give it in \
                        seconds of the Unix epoch";
            return Err(ApiError::BadRequest(text.to_owned()));
        }
        self.revoke(&user, TokenRevocation::IssuedBefore(before), expire_at).await
    }

    /// Revokes tokens until `expire_at`, and waits until the user's connections have applied the revocation.
    pub(super) async fn revoke(
        &self,
        user: &str,
        revoked: TokenRevocation,
        expire_at: Option<u64>,
    ) -> Result<RevokeResult, ApiError> {
        let ttl_ms = revocation_ttl_ms(expire_at, self.unix_seconds())?;
        let (inbox, options) = self.owners.inbox(user)?;
        let ChangeResult { copies } =
            self.owners.apply_change(inbox.clone(), options, revoked.into_change(ttl_ms)).await?;
        self.owners.wait_until_applied(user, inbox).await?;
        Ok(RevokeResult { copies, unreached: self.unreached_nodes() })
    }

    /// The missing nodes, if they may be serving on another side of a network partition.
    fn unreached_nodes(&self) -> BTreeSet<String> {
        let NodeReport { missing, quorum, .. } = self.context.report();
        let Some(quorum) = quorum.filter(|it| !it.majority) else { return BTreeSet::new() };

        let members = quorum.missing.iter().map(ToString::to_string);
        missing.iter().map(ToString::to_string).chain(members).collect()
    }

    /// The node's wall clock.
    pub fn unix_seconds(&self) -> u64 {
        (self.wall_clock)().as_secs()
    }
}

/// How long the cluster keeps a revocation. Without `expire_at`, no node knows how long the tokens are valid.
fn revocation_ttl_ms(expire_at: Option<u64>, now: u64) -> Result<u64, ApiError> {
    let Some(expire_at) = expire_at else { return Ok(OPEN_ENDED_REVOCATION_TTL_MS) };
    let Some(remaining) = expire_at.checked_sub(now) else {
        let text = "`expire_at` is in the past, so the tokens have already expired";
        return Err(ApiError::BadRequest(text.to_owned()));
    };
    Ok((remaining.min(REVOCATION_TTL_SECONDS_MAX) + LEEWAY_SECONDS) * 1000)
}

impl OwnerClient {
    /// Returns the id of the token that a connection uses. The connection's expiry says nothing about the token's,
    /// because the backend can change it.
    async fn connection_token(
        &self,
        user: &str,
        selection: ConnectionSelector,
    ) -> Result<String, ApiError> {
        let descriptions =
            self.control_connections(user, selection, ConnectionAction::Describe).await?;
        let Some(connection) = parse_descriptions(&descriptions).next() else {
            let text = "the user has no such connection: name the token by its `uid`";
            return Err(ApiError::BadRequest(text.to_owned()));
        };
        match connection.state.connection_token.uid {
            Some(id) => Ok(id),
            None => Err(ApiError::NotAvailable(
                "the connection's token has no `jti`: use `disconnect` or `invalidate_user_tokens`"
                    .to_owned(),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_without_an_expiry_outlasts_every_other() {
        let ttl_ms = |expire_at| revocation_ttl_ms(expire_at, 1_000).ok();
        assert_eq!(ttl_ms(Some(1_060)), Some(90_000));
        assert_eq!(ttl_ms(Some(999)), None);
        assert!(ttl_ms(None) > ttl_ms(Some(u64::MAX)));
    }
}
