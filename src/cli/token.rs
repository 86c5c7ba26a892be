//! `orbweb token`: creates tokens as the operator's backend would, and explains why a node refuses a token.
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use humantime_serde::re::humantime;
use serde_json::json;
use serde_json::value::RawValue;

use super::flags::ConfigFlag;
use crate::cli::CommandResult;
use orbweb_config::token_key::Algorithm;
use orbweb_config::{Config, ConfigError, ProcessEnv, SecretString, TokenKey};
use orbweb_gateway::token::SigningKey;
use orbweb_runtime::files;

mod admission;
mod check;

/// The maximum size of a private key file in bytes.
const KEY_BYTES_MAX: u64 = 1 << 20;

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct TokenFlags {
    #[command(subcommand)]
    command: Option<TokenCommand>,
    #[command(flatten)]
    file: ConfigFlag,
    /// The user id (`sub`)
    #[arg(long, value_name = "ID", required = true)]
    user: Option<String>,
    /// How long the token is valid
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// Data about the user that others see, as JSON
    #[arg(long, value_name = "JSON")]
    info: Option<String>,
    /// A channel that the server subscribes the user to; repeatable
    #[arg(long = "channel", value_name = "CHANNEL")]
    channels: Vec<String>,
    /// Create a subscription token for this channel instead of a connect token
    #[arg(long, value_name = "CHANNEL", conflicts_with = "channels")]
    subscribe: Option<String>,
    /// Additional claims, such as `jti`, `meta`, `subs` or `expire_at`, as a JSON object
    #[arg(long, value_name = "JSON")]
    claims: Option<String>,
    /// The signature algorithm [default: that of the first secret in the configuration]
    #[arg(long, value_name = "NAME", value_parser = parse_algorithm)]
    algorithm: Option<Algorithm>,
    /// A file with the private signing key (PEM) [default: a secret from the configuration]
    #[arg(long, value_name = "FILE", requires = "algorithm")]
    key_file: Option<PathBuf>,
    /// The key id (`kid`), if the node has several keys
    #[arg(long, value_name = "ID")]
    key_id: Option<String>,
}

#[derive(Subcommand, Debug)]
enum TokenCommand {
    /// Check whether a node with this configuration accepts a token, and why not; exit code 0 = it does
    Check(check::CheckFlags),
}

/// The claims of a token by name, as raw JSON.
type ClaimMap = BTreeMap<String, Box<RawValue>>;

pub(super) fn token(flags: &TokenFlags, env: &ProcessEnv, out: &mut dyn Write) -> CommandResult {
    if let Some(TokenCommand::Check(flags)) = &flags.command {
        return check::check(flags, env, out);
    }
    let config = load_token_config(&flags.file, env)?;
    let claims = build_claims(flags, &config, now()?)?;
    let (key, id) = match &flags.key_file {
        Some(file) => (private_key(file, flags.algorithm)?, None),
        None => find_secret(&config, flags.algorithm, claims.contains_key("channel"))?,
    };
    let token = key.sign(flags.key_id.as_deref().or(id.as_deref()), &claims)?;
    writeln!(out, "{token}")?;
    Ok(ExitCode::SUCCESS)
}

/// Builds the claims from the flags. Those in `--claims` take precedence.
fn build_claims(flags: &TokenFlags, config: &Config, now: u64) -> anyhow::Result<ClaimMap> {
    let standard = json!({
        "sub": flags.user,
        "iat": now,
        "exp": now.saturating_add(flags.ttl.as_secs()),
        "jti": format!("{:032x}", rand::random::<u128>()),
        "aud": config.token.audience,
        "iss": config.token.issuer,
        "channels": Some(&flags.channels).filter(|channels| !channels.is_empty()),
        "channel": flags.subscribe,
    });
    let mut claims: ClaimMap = serde_json::from_str(&standard.to_string())?;
    claims.retain(|_, value| value.get() != "null");
    if let Some(info) = &flags.info {
        let info = serde_json::from_str(info).context("--info is not JSON")?;
        claims.insert("info".to_owned(), info);
    }
    if let Some(extra) = &flags.claims {
        let extra: ClaimMap = serde_json::from_str(extra)
            .context("--claims is not a JSON object, such as {\"meta\": {\"plan\": \"free\"}}")?;
        claims.extend(extra);
    }
    Ok(claims)
}

fn parse_algorithm(name: &str) -> Result<Algorithm, String> {
    let names = || Algorithm::ALL.iter().map(|it| it.name()).collect::<Vec<_>>().join(", ");
    Algorithm::from_name(name).ok_or_else(|| format!("it must be one of {}", names()))
}

/// Loads the configuration with all token keys.
fn load_token_config(file: &ConfigFlag, env: &ProcessEnv) -> anyhow::Result<Config> {
    let mut config = file.load_without_secrets(env)?;
    let read = config.read_token_secret().and_then(|()| config.read_token_keys());
    read.map_err(|problem| ConfigError::Invalid(vec![problem]))?;
    Ok(config)
}

/// Returns the Unix time in seconds.
fn now() -> anyhow::Result<u64> {
    Ok(SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_secs())
}

fn private_key(file: &Path, algorithm: Option<Algorithm>) -> anyhow::Result<SigningKey> {
    let read = files::read(file, KEY_BYTES_MAX).map_err(anyhow::Error::from);
    let text = read.and_then(|bytes| Ok(String::from_utf8(bytes)?));
    let text = text.with_context(|| format!("cannot read {}", file.display()))?;
    let algorithm = algorithm.context("--key-file needs --algorithm")?;
    SigningKey::parse(algorithm, text.trim()).with_context(|| file.display().to_string())
}

/// Returns the first matching secret in the configuration, with its key id. `for_subscription` is set for a
/// subscription token.
fn find_secret(
    config: &Config,
    wanted: Option<Algorithm>,
    for_subscription: bool,
) -> anyhow::Result<(SigningKey, Option<String>)> {
    let is_wanted = |algorithm| wanted.is_none_or(|wanted| wanted == algorithm);
    if let Some(secret) = config.token.hmac_secret.as_ref().filter(|_| is_wanted(Algorithm::Hs256))
    {
        return Ok((SigningKey::parse(Algorithm::Hs256, secret.expose())?, None));
    }
    let may_sign = |key: &&TokenKey| for_subscription || key.purpose.is_none();
    let mut keys =
        config.token.keys.iter().filter(|key| key.algorithm.is_symmetric()).filter(may_sign);
    if let Some(key) = keys.find(|key| is_wanted(key.algorithm)) {
        let secret = key.key.as_ref().map_or("", SecretString::expose);
        return Ok((SigningKey::parse(key.algorithm, secret)?, key.id.clone()));
    }
    match wanted {
        Some(algorithm) if !algorithm.is_symmetric() => {
            bail!(
                "a node has only the public key for this algorithm: pass the private key with --key-file"
            )
        }
        Some(algorithm) => {
            bail!("the configuration has no secret for {} in `token.keys`", algorithm.name())
        }
        None => bail!(
            "`token.hmac_secret` is not set: set it with --config or ORBWEB_TOKEN_HMAC_SECRET, or sign with a private key using --algorithm and --key-file"
        ),
    }
}
