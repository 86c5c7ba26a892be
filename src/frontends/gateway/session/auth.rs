//! The authentication state of a connection, from a token or a connect hook. Verifies every token that the client
//! sends.
use std::time::Duration;

use serde::Deserialize;

use orbweb_centrifuge::command::ConnectRequest;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::{DisconnectCode, ErrorCode};
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::user::{TokenRevocation, UserState};
use orbweb_runtime::rate_limit::{Rate, TokenBucket};

use super::{CommandRefusal, Context, RefusalCode};
use crate::mutant::{Rule, is_disabled};
use crate::refusals::Cause;
use crate::rules::Rules;
use crate::token::{
    ConnectClaims, Credentials, Grant, Lifetime, SubscriptionClaims, TOKENS_PER_SECOND, TokenError,
    unverified_user,
};

/// The reason given for a revoked token.
pub(super) const REVOKED: &str = "it was revoked";
/// The reason given for a token that is older than the loss of its user's revocations.
pub(super) const MAY_BE_REVOKED: &str =
    "the cluster has lost revocations that may concern it: get a new token, with `iat`";

/// The credentials and the lifetime of one connection.
#[derive(Debug, Default)]
pub(crate) struct AuthState {
    /// Limits the rate of token verifications.
    rate_limiter: TokenBucket,
    /// The credentials of the latest connect or refresh.
    pub(super) credentials: Credentials,
    pub(super) lifetime: Lifetime,
    rare: Option<Box<RareFields>>,
}

/// Fields that few connections need, boxed to keep the session small.
#[derive(Debug, Default)]
struct RareFields {
    /// The user id in the query string of the handshake; used only in development mode.
    query_user: Option<Box<str>>,
    /// The user's token revocations that this connection has received.
    revoked: Box<[TokenRevocation]>,
    /// If others may have been lost: when that was, in seconds since the Unix epoch.
    revocations_lost_at: Option<u64>,
}

/// The `data` of a connect command in development mode, which names the user without a token.
#[derive(Deserialize)]
struct DevData {
    #[serde(default)]
    user: String,
}

impl AuthState {
    pub(super) fn new(query_user: Option<Box<str>>) -> Self {
        let rare = query_user
            .is_some()
            .then(|| Box::new(RareFields { query_user, ..RareFields::default() }));
        Self { rare, ..Self::default() }
    }

    /// Authenticates a client without a connect hook, and returns its claims.
    pub(super) fn authenticate(
        &mut self,
        request: &ConnectRequest<'_>,
        ctx: Context<'_>,
    ) -> Result<ConnectClaims, CommandRefusal> {
        Ok(if !request.token.is_empty() {
            self.check_token_rate(ctx)?;
            ctx.verify(&request.token).map_err(|error| {
                // SDKs fetch a new token and reconnect.
                let refusal =
                    token_refusal(&error, ErrorCode::TokenExpired, DisconnectCode::InvalidToken);
                CommandRefusal { token_user: unverified_user(&request.token), ..refusal }
            })?
        } else if ctx.rules.channels.dev {
            let data = request.data.and_then(|data| serde_json::from_str(data.get()).ok());
            let data_user = data.map(|data: DevData| data.user);
            let query_user = self.rare.as_ref().and_then(|rare| rare.query_user.as_deref());
            let user = query_user.map(str::to_owned).or(data_user);
            // There is no token, so revocation by issue time uses the time of the connection.
            let credentials =
                Credentials { issued_at: Some(ctx.unix_seconds()), ..Credentials::default() };
            ConnectClaims {
                user: user.unwrap_or_default(),
                credentials,
                ..ConnectClaims::default()
            }
        } else if ctx.rules.permissions.anonymous {
            ConnectClaims::default()
        } else {
            // SDKs treat this code as final: without credentials, a retry can't succeed.
            let reason = "none was sent, and client.allow_anonymous isn't set";
            return Err(CommandRefusal::with_cause(
                DisconnectCode::InvalidToken,
                reason,
                Cause::NoToken,
            ));
        })
    }

    /// Applies a new token of a connected client. Returns its claims, without the credentials.
    pub(super) fn refresh(
        &mut self,
        token: &str,
        user: &str,
        ctx: Context<'_>,
    ) -> Result<ConnectClaims, CommandRefusal> {
        self.check_token_rate(ctx)?;
        let claims = ctx.verify(token);
        if matches!(claims, Err(TokenError::Unreachable)) {
            self.lifetime.extend_for_outage(ctx.rules.timeouts.expiry_grace, ctx.unix_seconds());
        }
        // Any other error reply would disconnect SDKs permanently. After `Expired`, they reconnect with the new token.
        let claims = claims.map_err(|error| {
            token_refusal(&error, DisconnectCode::Expired, DisconnectCode::InvalidToken)
        })?;
        if claims.user != user {
            let reason = "the new token is for another user: reconnect with it";
            return Err(CommandRefusal::with_cause(
                DisconnectCode::Expired,
                reason,
                Cause::TokenClaim,
            ));
        }
        if self.is_revoked(&claims.credentials) {
            return Err(CommandRefusal::with_cause(
                DisconnectCode::InvalidToken,
                REVOKED,
                Cause::TokenRevoked,
            ));
        }
        if self.may_be_revoked(&claims.credentials) {
            return Err(CommandRefusal::with_cause(
                DisconnectCode::Expired,
                MAY_BE_REVOKED,
                Cause::TokenRevoked,
            ));
        }
        let mut claims = claims.tracked(&ctx.rules.memory);
        self.lifetime = claims.lifetime;
        let credentials = std::mem::take(&mut claims.credentials);
        // A token without `meta` keeps the current value.
        let meta = credentials.meta.or(self.credentials.meta.take());
        self.credentials = Credentials { meta, ..credentials };
        Ok(claims)
    }

    /// Verifies a subscription token and returns its grant; `None` without a token. `current_lifetime` is that of the
    /// client's existing subscription to the channel.
    pub(super) fn verify_subscription_token(
        &mut self,
        channel: &Channel,
        token: &str,
        current_lifetime: Option<&mut Lifetime>,
        client: &ClientInfo,
        ctx: Context<'_>,
    ) -> Result<Option<Grant>, CommandRefusal> {
        if token.is_empty() {
            return Ok(None);
        }
        self.check_token_rate(ctx)?;
        let claims = ctx.verify_subscription(token);
        if let (Err(TokenError::Unreachable), Some(current_lifetime)) = (&claims, current_lifetime)
        {
            current_lifetime.extend_for_outage(
                ctx.rules.timeouts.subscription_expiry_grace,
                ctx.unix_seconds(),
            );
        }
        // SDKs fetch a new token and retry.
        let claims = claims.map_err(|error| {
            token_refusal(&error, ErrorCode::TokenExpired, ErrorCode::PermissionDenied)
        })?;
        let problem = if claims.channel != channel.as_str() {
            format!("the token is for the channel {:?}", claims.channel)
        } else if claims.user != *client.user {
            "the token is for another user: its sub must be the connected user".to_owned()
        } else if claims.client.is_some_and(|id| id.parse() != Ok(client.client)) {
            "the token is for another connection".to_owned()
        } else if claims.grant.credentials.as_deref().is_some_and(|token| self.is_revoked(token)) {
            // The user may still be able to get another token.
            return Err(CommandRefusal::with_cause(
                ErrorCode::TokenExpired,
                REVOKED,
                Cause::TokenRevoked,
            ));
        } else if claims.grant.credentials.as_deref().is_some_and(|it| self.may_be_revoked(it)) {
            return Err(CommandRefusal::with_cause(
                ErrorCode::TokenExpired,
                MAY_BE_REVOKED,
                Cause::TokenRevoked,
            ));
        } else {
            ctx.check_memory(claims.grant.bytes())?;
            return Ok(Some(claims.grant.tracked(&ctx.rules.memory)));
        };
        // SDKs cache a token, and resend it even after the client id or the user has changed.
        Err(CommandRefusal::with_cause(ErrorCode::TokenExpired, problem, Cause::TokenClaim))
    }

    /// Applies the rate limit for JWT verifications.
    fn check_token_rate(&mut self, ctx: Context<'_>) -> Result<(), CommandRefusal> {
        let rate = Rate::per_second(TOKENS_PER_SECOND)
            .with_burst(ctx.rules.client_limits.jwt_verifications_burst());
        if self.rate_limiter.try_take(ctx.unix_ms.saturating_mul(1_000_000), rate) {
            return Ok(());
        }
        let reason = format!("the client sends more than {TOKENS_PER_SECOND} tokens per second");
        Err(CommandRefusal::new(ErrorCode::TooManyRequests, reason))
    }

    /// Stores the user's token revocations. Returns whether the client's connect token is revoked.
    pub(super) fn apply_revocations(&mut self, revoked: &[TokenRevocation]) -> bool {
        if self.revoked() != revoked {
            self.rare.get_or_insert_default().revoked = revoked.into();
        }
        self.is_revoked(&self.credentials)
    }

    /// Whether a token of this user is revoked.
    pub(super) fn is_revoked(&self, token: &Credentials) -> bool {
        self.revoked().iter().any(|it| it.matches(token.id.as_deref(), token.issued_at))
    }

    /// Stores whether the user's revocations are complete.
    pub(super) fn record_loss(&mut self, user: &UserState, ctx: Context<'_>) {
        let lost_at = user.loss_age_ms().map(|age_ms| ctx.unix_ms.saturating_sub(age_ms) / 1_000);
        if lost_at.is_some() || self.rare.is_some() {
            self.rare.get_or_insert_default().revocations_lost_at = lost_at;
        }
    }

    /// Whether a lost revocation may concern a token of this user. This applies only when the client presents a token:
    /// one that is in use was checked against all revocations of its time.
    pub(super) fn may_be_revoked(&self, token: &Credentials) -> bool {
        let lost_at = self.rare.as_ref().and_then(|rare| rare.revocations_lost_at);
        lost_at.is_some_and(|at| TokenRevocation::IssuedBefore(at).matches(None, token.issued_at))
            && !is_disabled(Rule::RefuseOlderTokens)
    }

    fn revoked(&self) -> &[TokenRevocation] {
        self.rare.as_ref().map_or(&[], |rare| &rare.revoked)
    }

    /// Seconds until the client must send a new token; `None` if it doesn't have to.
    pub(super) fn ttl(&self, ctx: Context<'_>) -> Option<u64> {
        self.lifetime.ttl(ctx.rules.hooks.refresh().is_some(), ctx.unix_seconds())
    }

    /// When the connection is closed as expired, in seconds since the Unix epoch.
    pub(crate) fn closes_at(&self, rules: &Rules) -> Option<u64> {
        self.lifetime.closes_at(rules.hooks.refresh().is_some(), rules.timeouts.expiry_grace)
    }
}

impl Context<'_> {
    /// Verifies a connect token that hasn't expired, and returns its claims.
    fn verify(self, token: &str) -> Result<ConnectClaims, TokenError> {
        let claims = self.rules.tokens.verify(token, self.unix_seconds())?;
        self.check_expiry(claims.lifetime.expires_at, self.rules.timeouts.expiry_grace)?;
        if let Some(reason) = &claims.warning {
            self.rules.refusals.log_unused_claim(reason);
        }
        Ok(claims)
    }

    /// Verifies a subscription token that hasn't expired, and returns its claims.
    fn verify_subscription(self, token: &str) -> Result<SubscriptionClaims, TokenError> {
        let claims = self.rules.tokens.verify_subscription(token, self.unix_seconds())?;
        self.check_expiry(
            claims.grant.lifetime.expires_at,
            self.rules.timeouts.subscription_expiry_grace,
        )?;
        Ok(claims)
    }

    /// Rejects a token whose connection or subscription would expire immediately.
    fn check_expiry(
        self,
        expires_at: Option<u64>,
        grace_period: Duration,
    ) -> Result<(), TokenError> {
        match expires_at.and_then(|expires_at| self.unix_seconds().checked_sub(expires_at)) {
            Some(ago) if ago >= grace_period.as_secs() => Err(TokenError::Expired(ago)),
            _ => Ok(()),
        }
    }
}

/// Builds the refusal for a token error. The code is `retryable` if another token may be accepted, and `fatal` if none
/// will be.
fn token_refusal(
    error: &TokenError,
    retryable: impl Into<RefusalCode>,
    fatal: impl Into<RefusalCode>,
) -> CommandRefusal {
    let code = match error {
        // SDKs resend the same token. This error doesn't close an open connection.
        _ if error.is_temporary() => ErrorCode::Internal.into(),
        _ if error.is_retryable_with_new_token() => retryable.into(),
        _ => fatal.into(),
    };
    CommandRefusal::with_cause(code, error.to_string(), error.cause())
}
