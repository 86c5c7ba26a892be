//! Imports token settings: signing keys, checked claims, and the prefix of channels that need a token.
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use toml::{Table, Value};

use super::old_config::OldConfig;
use crate::draft::Draft;
use crate::keys::OldSetting;
use crate::placeholder;
use crate::values::{ValueKind, is_disabled, parse_integer};

const SECRET: &str = "token.hmac_secret";
const KEYS: &str = "token.keys";
const PREFIX: &str = "token.private_prefix";

/// The HMAC algorithms other than HS256, each with its minimum secret length in bytes.
const LONGER_HMAC_ALGORITHMS: [(&str, usize); 2] = [("HS384", 48), ("HS512", 64)];
const SECRET_TOO_SHORT_FOR_HASH: &str = "Orbweb needs a secret of 48 bytes for HS384, and of 64 bytes for HS512: if your tokens use these algorithms, sign them with HS256";
const UNUSED_WITH_JWKS: &str = "Centrifugo ignores it when `jwks_public_endpoint` is set, but Orbweb would accept tokens signed with it: left out";
const ONE_ISSUER: &str = "the URL can't contain placeholders for parts of the issuer: set `token.jwks_url` to that of one issuer";
const SHARED_BY_BOTH_TOKEN_KINDS: &str = "`token.jwks_url`, `token.audience` and `token.issuer` apply to both connect tokens and subscription tokens: let your backends sign both so that one value matches";
const CONNECT_KEYS_ALSO_ACCEPTED: &str = "the keys for connect tokens are accepted for subscription tokens, too; subscription-only keys are in `token.keys`, with a `purpose`";
/// Settings that have an equivalent.
const EQUIVALENTS: [(&str, &str); 3] = [
    ("jwks_public_endpoint", "token.jwks_url"),
    ("audience", "token.audience"),
    ("issuer", "token.issuer"),
];
/// Settings without an equivalent.
const UNSUPPORTED: [(&str, &str); 4] = [
    ("audience_regex", "audiences aren't matched against patterns: set `token.audience`"),
    ("issuer_regex", "issuers aren't matched against patterns: set `token.issuer`"),
    ("user_id_claim", "the user id is always the claim `sub`: sign tokens that have it"),
    (
        "hmac_previous_secret_key_valid_until",
        "the previous key stays valid until you remove it from `token.keys`",
    ),
];

/// Imports all token settings. `now` is the Unix time in seconds.
pub(super) fn import(source: &OldConfig, now: i64, draft: &mut Draft) {
    let mut keys = VerificationKeys::default();
    keys.import("client.token", false, source, now, draft);
    let subscription_only = source.get("client.subscription_token.enabled");
    if let Some(subscription_only) =
        subscription_only.filter(|subscription_only| !is_disabled(&subscription_only.value))
    {
        keys.import("client.subscription_token", true, source, now, draft);
        draft.note(&subscription_only.name, CONNECT_KEYS_ALSO_ACCEPTED, false);
    }
    if !keys.keys.is_empty() {
        draft.set(KEYS, Value::Array(keys.keys), &keys.origins.join(", "));
    }
    import_private_prefix(source, draft);
}

/// The keys in addition to `token.hmac_secret`.
#[derive(Default)]
struct VerificationKeys {
    /// The entries for `token.keys`, each with its algorithm.
    keys: Vec<Value>,
    /// The old settings that the keys came from.
    origins: Vec<String>,
}

impl VerificationKeys {
    /// Imports the keys of a section. `subscription_only` is true for the section that applies only to subscription
    /// tokens.
    fn import(
        &mut self,
        section: &str,
        subscription_only: bool,
        source: &OldConfig,
        now: i64,
        draft: &mut Draft,
    ) {
        let expires_at = source.get(&format!("{section}.hmac_previous_secret_key_valid_until"));
        let expires_at = expires_at.and_then(|expires_at| parse_integer(&expires_at.value));
        let is_expired = expires_at.is_some_and(|expires_at| 0 < expires_at && expires_at <= now);
        let jwks = source.get(&format!("{section}.jwks_public_endpoint"));
        let uses_jwks = jwks.is_some_and(|setting| !is_disabled(&setting.value));
        let settings = source.settings.section(section).into_iter();
        for (part, setting) in settings.filter(|(_, setting)| !is_disabled(&setting.value)) {
            let mut found = Vec::new();
            match part {
                _ if uses_jwks && part.ends_with("_key") => {
                    draft.note(&setting.name, UNUSED_WITH_JWKS, false)
                }
                "hmac_previous_secret_key" | "hmac_previous_secret_key_valid_until"
                    if is_expired =>
                {
                    draft.unneeded.insert(setting.name.clone());
                }
                "hmac_secret_key" | "hmac_previous_secret_key" => {
                    let Some(secret) = read_secret(setting, draft) else { continue };
                    found.extend(longer_hmac_keys(&secret, setting, draft));
                    if part == "hmac_secret_key" && !subscription_only {
                        draft.set(SECRET, secret.into(), &setting.name);
                    } else {
                        found.push(("HS256", secret));
                    }
                }
                "rsa_public_key" | "ecdsa_public_key" => {
                    if let Some(pem) = draft.read_string(KEYS, setting) {
                        found.extend(algorithms(part, &pem).iter().map(|it| (*it, pem.clone())));
                    }
                }
                _ if subscription_only && EQUIVALENTS.iter().any(|(name, _)| *name == part) => {
                    draft.note_breaking(&setting.name, SHARED_BY_BOTH_TOKEN_KINDS);
                }
                _ => import_verification_setting(part, setting, draft),
            }
            if !found.is_empty() {
                self.origins.push(setting.name.clone());
                self.keys.extend(
                    found.into_iter().map(|(name, key)| key_entry(name, key, subscription_only)),
                );
            }
        }
    }
}

/// Returns the secret if it is long enough. Otherwise adds a note.
fn read_secret(setting: &OldSetting, draft: &mut Draft) -> Option<String> {
    let secret = draft.read_secret(SECRET, setting)?;
    let Some(allowed) = draft.schema.violated_rule(SECRET, &secret.as_str().into()) else {
        return Some(secret);
    };
    draft.note_breaking(&setting.name, &format!(
        "the secret is too short, so it could be guessed: give Orbweb and the backend that signs tokens a new one, {allowed}"
    ));
    None
}

/// The same secret for the algorithms with longer hashes, which Centrifugo also accepts. A node rejects a secret that
/// is shorter than the hash.
fn longer_hmac_keys(
    secret: &str,
    setting: &OldSetting,
    draft: &mut Draft,
) -> Vec<(&'static str, String)> {
    let matching = LONGER_HMAC_ALGORITHMS.into_iter().filter(|(_, bytes)| secret.len() >= *bytes);
    let keys: Vec<_> = matching.map(|(algorithm, _)| (algorithm, secret.to_owned())).collect();
    if keys.len() < LONGER_HMAC_ALGORITHMS.len() {
        draft.note(&setting.name, SECRET_TOO_SHORT_FOR_HASH, false);
    }
    keys
}

/// Imports a setting for the JWKS endpoint or for a required claim.
fn import_verification_setting(part: &str, setting: &OldSetting, draft: &mut Draft) {
    if part == "jwks_public_endpoint" && placeholder::find(&setting.value).is_some() {
        draft.note_breaking(&setting.name, ONE_ISSUER);
    } else if let Some((_, key)) = EQUIVALENTS.iter().find(|(name, _)| *name == part) {
        draft.import_value(key, &setting.name, &setting.value, ValueKind::String);
    } else if let Some((_, reason)) = UNSUPPORTED.iter().find(|(name, _)| *name == part) {
        draft.note_breaking(&setting.name, reason);
    } else if part == "insecure_skip_jwks_endpoint_safety_check" {
        draft.unneeded.insert(setting.name.clone());
    }
}

/// The algorithms of a public key. An RSA key may be used with any hash. Each elliptic curve has one algorithm, and the
/// key length determines the curve.
fn algorithms(part: &str, pem: &str) -> &'static [&'static str] {
    let lines = pem.lines().filter(|line| !line.starts_with("-----"));
    let der = STANDARD.decode(lines.map(str::trim).collect::<String>()).unwrap_or_default();
    match (part, der.len()) {
        ("rsa_public_key", _) => &["RS256", "RS384", "RS512"],
        (_, 0..=100) => &["ES256"],
        (_, 101..=140) => &["ES384"],
        _ => &["ES512"],
    }
}

/// Builds an entry of `token.keys`. `subscription_only` restricts the key to subscription tokens.
fn key_entry(algorithm: &str, key: String, subscription_only: bool) -> Value {
    let purpose = subscription_only.then(|| ("purpose", "subscribe".to_owned()));
    let fields = [("algorithm", algorithm.to_owned()), ("key", key)].into_iter().chain(purpose);
    let fields = fields.map(|(name, value)| (name.to_owned(), Value::String(value)));
    Value::Table(Table::from_iter(fields))
}

/// Imports the prefix of channels that need a token regardless of their options.
fn import_private_prefix(source: &OldConfig, draft: &mut Draft) {
    match source.get("channel.private_prefix") {
        Some(setting) if is_disabled(&setting.value) => draft.set(PREFIX, "".into(), &setting.name),
        Some(setting) => {
            draft.import_value(PREFIX, &setting.name, &setting.value, ValueKind::String)
        }
        None => draft.set(PREFIX, "$".into(), "Centrifugo's default"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_length_determines_the_curve() {
        let pem = |bytes: usize| {
            let text = STANDARD.encode(vec![0; bytes]);
            format!(
                "-----BEGIN PUBLIC KEY-----\n{}\n{}\n-----END PUBLIC KEY-----\n",
                &text[..64],
                &text[64..]
            )
        };
        for (bytes, algorithm) in [(91, "ES256"), (120, "ES384"), (158, "ES512")] {
            assert_eq!(algorithms("ecdsa_public_key", &pem(bytes)), [algorithm]);
        }
        assert_eq!(algorithms("rsa_public_key", &pem(294)).len(), 3);
    }
}
