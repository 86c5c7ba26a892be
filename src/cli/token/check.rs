//! `orbweb token check`: reports whether a node accepts a token. The gateway's verifier checks the token, and then a
//! temporary node decides.
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Error, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use humantime_serde::re::humantime::format_duration;
use serde_json::{Map, Value};

use super::admission::AdmissionCheck;
use super::{load_token_config, now};
use crate::cli::CommandResult;
use crate::cli::flags::ConfigFlag;
use crate::node::token_verifier;
use orbweb_config::{Config, ProcessEnv};
use orbweb_gateway::token::{KeySet, Token, TokenError};

/// No token is meant to be valid for this long.
const LIFETIME_PLAUSIBLE_MAX_S: u64 = 100 * 365 * 24 * 3600;
const NO_CONFIGURATION: &str = "there is no key to check the token with: pass your node's configuration with --config, or set ORBWEB_TOKEN_HMAC_SECRET";

#[derive(Args, Debug)]
pub(super) struct CheckFlags {
    #[command(flatten)]
    file: ConfigFlag,
    /// The JWT to check
    #[arg(value_name = "TOKEN")]
    token: String,
}

pub(super) fn check(flags: &CheckFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    let config = load_token_config(&flags.file, env)?;
    let (text, now) = (flags.token.trim(), now()?);
    let token = verify(&config, text, now).map_err(|error| match error.downcast_ref() {
        Some(TokenError::NoKey) if config.origins.is_empty() => anyhow!(NO_CONFIGURATION),
        Some(refused) => anyhow!("the token is refused: {refused}"),
        None => error,
    })?;
    let claims = unverified_claims(text)?;
    let warnings = claim_warnings(&claims, now);
    let admission = AdmissionCheck::new(&config, claims)?;
    if let Some(reason) = admission.refusal_reason(&token)? {
        bail!("the token is refused: {reason}");
    }
    let (kind, user, expires, channels, client) = match token {
        Token::Connect(claims) => {
            let channels: Vec<String> = claims.channels.into_iter().map(|it| it.0).collect();
            ("connect token", claims.user, claims.lifetime.expires_at, channels, None)
        }
        Token::Subscription(claims) => {
            let channels = vec![claims.channel];
            (
                "subscription token",
                claims.user,
                claims.grant.lifetime.expires_at,
                channels,
                claims.client,
            )
        }
    };
    let time_left = |expires_at: u64| {
        format_duration(Duration::from_secs(expires_at.saturating_sub(now))).to_string()
    };
    writeln!(out, "accepted as a {kind}")?;
    writeln!(out, "user      {}", if user.is_empty() { "none" } else { &user })?;
    writeln!(out, "time left {}", expires.map_or_else(|| "unlimited".to_owned(), time_left))?;
    if !channels.is_empty() {
        writeln!(out, "channels  {}", channels.join(", "))?;
    }
    if let Some(client) = client {
        writeln!(out, "client    {client}: no other connection can use it")?;
    }
    for warning in warnings {
        writeln!(out, "warning: {warning}")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns warnings for claims that a node accepts, but that are probably a mistake.
fn claim_warnings(claims: &Map<String, Value>, now: u64) -> Vec<String> {
    let mut warnings = Vec::new();
    if claims.get("sub").and_then(Value::as_str).is_none_or(str::is_empty) {
        warnings
            .push("its `sub` is empty or missing, so its bearer is an anonymous client".to_owned());
    }
    for name in ["exp", "expire_at", "iat"] {
        let time = claims.get(name).and_then(Value::as_f64);
        if time.is_some_and(|time| time > (now + LIFETIME_PLAUSIBLE_MAX_S) as f64) {
            warnings.push(format!(
                "`{name}` is more than 100 years ahead: it must be in seconds, not in milliseconds"
            ));
        }
    }
    warnings
}

/// Verifies a token as a node does. The keys from `token.jwks_url` are fetched only if the token needs one of them.
fn verify(config: &Config, text: &str, now: u64) -> anyhow::Result<Token> {
    let mut offline = config.clone();
    let Some(url) = offline.token.jwks_url.take() else {
        return token_verifier(&offline)?.decode(text, now).map_err(Error::new);
    };
    let mut verifier = token_verifier(&offline)?;
    // An empty key set, as at node startup.
    verifier.jwks = Some(KeySet::default());
    match verifier.decode(text, now) {
        Err(TokenError::Fetching) => {}
        read => return read.map_err(Error::new),
    }
    // If the claims are refused, fetching a key doesn't help.
    AdmissionCheck::new(&offline, unverified_claims(text)?)?.verify(now)??;
    let verifier = token_verifier(config).context(
        "the token is refused as long as the node can't fetch the key that signed it from token.jwks_url",
    )?;
    verifier.decode(text, now).map_err(|error| match error {
        TokenError::Fetching => {
            anyhow!("the token is refused: {url} doesn't have the key that its `kid` names")
        }
        error => error.into(),
    })
}

/// Decodes the claims of a token without verifying its signature.
fn unverified_claims(token: &str) -> anyhow::Result<Map<String, Value>> {
    let claims = token.split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    let claims = claims.and_then(|json| serde_json::from_slice(&json).ok());
    claims.context("the token is refused: its claims aren't a JSON object")
}
