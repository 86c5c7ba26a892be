//! The proof by which a client is connected: its token, or the word of a backend. Checks all tokens that the client
//! sends.
use std::time::Duration;

use serde::Deserialize;

use crate::protocol::channel::Channel;
use crate::protocol::client::command::ConnectRequest;
use crate::protocol::codes::{Disconnect, ErrorCode};
use crate::protocol::message::ClientInfo;
use crate::protocol::user::Revoked;

use super::{Code, CommandRefusal, Scene};
use crate::gateway::refusals::Cause;
use crate::gateway::rules::Rules;
use crate::gateway::token::{
    ConnectClaims, Credentials, Grant, Lifetime, SubscriptionClaims, TOKENS_PER_SECOND, TokenError,
    TokenPace, named_user,
};

/// The reason for which a connection with a revoked token is closed.
pub(super) const REVOKED: &str = "it was revoked";

/// See the module.
#[derive(Debug, Default)]
pub(in crate::gateway) struct Login {
    /// Bounds the tokens that the client sends.
    pace: TokenPace,
    /// The token with which the client connected or refreshed last.
    pub(super) credentials: Credentials,
    pub(super) lifetime: Lifetime,
    rare: Option<Box<RareLogin>>,
}

/// The facts that few connections have.
#[derive(Debug, Default)]
struct RareLogin {
    /// The user id in the query of the handshake; used in development only.
    query_user: Option<Box<str>>,
    /// Tokens of the user that don't count any more, as far as the connection has heard.
    revoked: Box<[Revoked]>,
}

#[derive(Deserialize)]
struct DevData {
    #[serde(default)]
    user: String,
}

impl Login {
    pub(super) fn new(query_user: Option<Box<str>>) -> Self {
        let rare = query_user
            .is_some()
            .then(|| Box::new(RareLogin { query_user, ..RareLogin::default() }));
        Self { rare, ..Self::default() }
    }

    /// The claims of a client that connects without the word of a backend.
    pub(super) fn authenticate(
        &mut self,
        request: &ConnectRequest<'_>,
        scene: Scene<'_>,
    ) -> Result<ConnectClaims, CommandRefusal> {
        Ok(if !request.token.is_empty() {
            self.count_token(scene)?;
            scene.verify(&request.token).map_err(|error| {
                // SDKs get a new token and connect again.
                let refusal = refused(&error, ErrorCode::TokenExpired, Disconnect::InvalidToken);
                CommandRefusal { named: named_user(&request.token), ..refusal }
            })?
        } else if scene.rules.channels.dev {
            let data = request.data.and_then(|data| serde_json::from_str(data.get()).ok());
            let data_user = data.map(|data: DevData| data.user);
            let query_user = self.rare.as_ref().and_then(|rare| rare.query_user.as_deref());
            let user = query_user.map(str::to_owned).or(data_user);
            // Without a token, the connection itself is what an operator can revoke.
            let credentials =
                Credentials { issued: Some(scene.unix_seconds()), ..Credentials::default() };
            ConnectClaims {
                user: user.unwrap_or_default(),
                credentials,
                ..ConnectClaims::default()
            }
        } else if scene.rules.allowed.anonymous {
            ConnectClaims::default()
        } else {
            // SDKs take this code as final: without credentials, trying again changes nothing.
            let why = "none was sent, and client.allow_anonymous isn't set";
            return Err(CommandRefusal::of(Disconnect::InvalidToken, why, Cause::NoToken));
        })
    }

    /// Takes the next token of a connected client. Returns its claims except the credentials.
    pub(super) fn refresh(
        &mut self,
        token: &str,
        user: &str,
        scene: Scene<'_>,
    ) -> Result<ConnectClaims, CommandRefusal> {
        self.count_token(scene)?;
        let claims = scene.verify(token);
        if matches!(claims, Err(TokenError::Unreachable)) {
            self.lifetime.outlive_token(scene.rules.times.expired, scene.unix_seconds());
        }
        // Another error reply would end SDKs for good. After `Expired`, they connect again with the new token.
        let claims = claims
            .map_err(|error| refused(&error, Disconnect::Expired, Disconnect::InvalidToken))?;
        if claims.user != user {
            let why = "the new token is another user's: connect again with it";
            return Err(CommandRefusal::of(Disconnect::Expired, why, Cause::TokenClaim));
        }
        if self.is_revoked(&claims.credentials) {
            return Err(CommandRefusal::of(Disconnect::InvalidToken, REVOKED, Cause::TokenRevoked));
        }
        let mut claims = claims.kept(&scene.rules.memory);
        self.lifetime = claims.lifetime;
        let credentials = std::mem::take(&mut claims.credentials);
        // A token without `meta` leaves it as it is.
        let meta = credentials.meta.or(self.credentials.meta.take());
        self.credentials = Credentials { meta, ..credentials };
        Ok(claims)
    }

    /// Checks a subscription token and returns its grant; `None` without a token. `held`: how long the client's present
    /// subscription to the channel goes on.
    pub(super) fn grant(
        &mut self,
        channel: &Channel,
        token: &str,
        held: Option<&mut Lifetime>,
        client: &ClientInfo,
        scene: Scene<'_>,
    ) -> Result<Option<Grant>, CommandRefusal> {
        if token.is_empty() {
            return Ok(None);
        }
        self.count_token(scene)?;
        let claims = scene.verify_subscription(token);
        if let (Err(TokenError::Unreachable), Some(held)) = (&claims, held) {
            held.outlive_token(scene.rules.times.expired_subscription, scene.unix_seconds());
        }
        // SDKs get a new token and try again.
        let claims = claims.map_err(|error| {
            refused(&error, ErrorCode::TokenExpired, ErrorCode::PermissionDenied)
        })?;
        let wrong = if claims.channel != channel.as_str() {
            format!("the token is for the channel {:?}", claims.channel)
        } else if claims.user != *client.user {
            "the token is another user's: its sub must be the user who is connected".to_owned()
        } else if claims.client.is_some_and(|id| id.parse() != Ok(client.client)) {
            "the token is for another connection".to_owned()
        } else if claims.grant.credentials.as_deref().is_some_and(|token| self.is_revoked(token)) {
            // The user may still be allowed to have another one.
            return Err(CommandRefusal::of(ErrorCode::TokenExpired, REVOKED, Cause::TokenRevoked));
        } else {
            scene.must_have_memory(claims.grant.bytes())?;
            return Ok(Some(claims.grant.kept(&scene.rules.memory)));
        };
        // SDKs keep a token, and send it again when the client has another id, or another user.
        Err(CommandRefusal::of(ErrorCode::TokenExpired, wrong, Cause::TokenClaim))
    }

    /// Counts a token before it is verified.
    fn count_token(&mut self, scene: Scene<'_>) -> Result<(), CommandRefusal> {
        if self.pace.take(scene.unix_ms, scene.rules.bounds.tokens_burst()) {
            return Ok(());
        }
        let why = format!("the client sends more than {TOKENS_PER_SECOND} tokens a second");
        Err(CommandRefusal::because(ErrorCode::TooManyRequests, why))
    }

    /// Notes which tokens of the user are revoked. Returns whether the client is connected by one of them.
    pub(super) fn heed(&mut self, revoked: &[Revoked]) -> bool {
        if self.revoked() != revoked {
            self.rare.get_or_insert_default().revoked = revoked.into();
        }
        self.is_revoked(&self.credentials)
    }

    /// Whether a token of the user doesn't count any more.
    pub(super) fn is_revoked(&self, token: &Credentials) -> bool {
        self.revoked().iter().any(|it| it.concerns(token.id.as_deref(), token.issued))
    }

    fn revoked(&self) -> &[Revoked] {
        self.rare.as_ref().map_or(&[], |rare| &rare.revoked)
    }

    /// Seconds until the client must send a new token; `None` if it needn't.
    pub(super) fn ttl(&self, scene: Scene<'_>) -> Option<u64> {
        self.lifetime.ttl(scene.rules.hooks.refresh().is_some(), scene.unix_seconds())
    }

    /// When the connection ends, in seconds of the Unix epoch.
    pub(in crate::gateway) fn ends_at(&self, rules: &Rules) -> Option<u64> {
        self.lifetime.ends_at(rules.hooks.refresh().is_some(), rules.times.expired)
    }
}

impl Scene<'_> {
    /// The claims of a connect token that still opens something.
    fn verify(self, token: &str) -> Result<ConnectClaims, TokenError> {
        let claims = self.rules.tokens.verify(token, self.unix_seconds())?;
        self.check_end(claims.lifetime.expires, self.rules.times.expired)?;
        claims.unused.iter().for_each(|why| self.rules.refusals.note_unused(why));
        Ok(claims)
    }

    /// The claims of a subscription token that still opens something.
    fn verify_subscription(self, token: &str) -> Result<SubscriptionClaims, TokenError> {
        let claims = self.rules.tokens.verify_subscription(token, self.unix_seconds())?;
        self.check_end(claims.grant.lifetime.expires, self.rules.times.expired_subscription)?;
        Ok(claims)
    }

    /// Refuses a token if what it opens would end at once.
    fn check_end(self, end: Option<u64>, late: Duration) -> Result<(), TokenError> {
        match end.and_then(|end| self.unix_seconds().checked_sub(end)) {
            Some(ago) if ago >= late.as_secs() => Err(TokenError::Expired(ago)),
            _ => Ok(()),
        }
    }
}

/// The refusal of a token. `curable`: the code if another token may be accepted; `fatal`: if none will be.
fn refused(error: &TokenError, curable: impl Into<Code>, fatal: impl Into<Code>) -> CommandRefusal {
    let code = match error {
        // SDKs send the same token again. This error doesn't end a connection that is open.
        _ if error.is_temporary() => ErrorCode::Internal.into(),
        _ if error.is_curable() => curable.into(),
        _ => fatal.into(),
    };
    CommandRefusal::of(code, error.to_string(), error.cause())
}
