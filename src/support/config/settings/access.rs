//! Authentication settings: token keys and API keys.
use url::Url;

use super::{Setting, settings_of};
use crate::value::SettingValue as _;
use crate::{Config, TokenKey};

/// Minimum length of an HS256 secret: RFC 7518, section 3.2, requires the size of the hash.
const HMAC_SECRET_BYTES_MIN: usize = 32;
/// Describes a valid secret for connect tokens.
pub(crate) const HMAC_SECRET_ALLOWED: &str = "a string of at least 32 bytes";
/// Minimum length of an API key: it grants full access, and guesses aren't rate-limited.
const API_KEY_BYTES_MIN: usize = 16;
/// Describes a valid API key.
pub(crate) const API_KEY_ALLOWED: &str = "a key of at least 16 printable characters, none of them a space, a comma, a quote or a bracket";
/// Describes a valid list of API keys.
pub(crate) const API_KEYS_ALLOWED: &str = "a list of strings of at least 16 printable characters each, none of them a comma, a quote or a bracket, or of tables with `name`, `rights`, and `secret` or `sha256`";

/// The settings in `[token]` and `[api]`. Short secrets are rejected later, because development mode accepts them.
pub(super) const ACCESS: &[Setting<Config>] = &settings_of! { Config;
    token.hmac_secret:
        "The secret for tokens (JWT) signed with HS256, shared with the backend that issues them. `orbweb token` creates tokens for tests.",
        HMAC_SECRET_ALLOWED, |key| key.as_ref().is_none_or(|key| !key.expose().is_empty());
    token.hmac_secret_file:
        "A file that contains this secret on a single line. Conflicts with `token.hmac_secret`.";
    token.keys:
        "Additional token keys, such as the old one during a key rotation. `algorithm` is the only algorithm that the key is valid for: HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512 or EdDSA. `key`, or the file named by `file`, contains the secret for the HS algorithms, and otherwise the public key in PEM. With `id`, the key verifies only tokens with this `kid` or without one. With `purpose = \"subscribe\"`, the key is valid only for subscription tokens.",
        TokenKey::ALLOWED, |_| true;
    token.jwks_url:
        "The URL of a JWKS endpoint with the token keys. The node fetches them every 10 minutes, and immediately when a token's key is unknown. It follows no redirects, uses no proxy, and trusts the system's root CAs.",
        "a URL that begins with https:// or http:// and contains no credentials", |url| url.as_deref().is_none_or(is_jwks_url);
    token.audience:
        "If set, the `aud` claim of tokens must contain this value.";
    token.issuer:
        "If set, the `iss` claim of tokens must equal this value.";
    token.private_prefix:
        "Clients need a subscription token for every channel whose name has this prefix, regardless of the channel's options. With \"\", only the options decide. Default: \"$\", as in Centrifugo, and \"\" in development mode.";
    api.keys:
        "Keys for the server API. Several are allowed, so that you can rotate them without downtime; `orbweb status` uses the first. Without a key, the server API is disabled. A plain string is a key with all rights. A table is a key with a `name`, which appears in logs and metrics, and `rights`: a list of `publish`, `read` and `manage`. The table contains the key as `secret`, or only its hash as `sha256`.",
        API_KEYS_ALLOWED, |_| true;
    api.keys_file:
        "A file with keys for the server API, one per line; `#` starts a comment. Conflicts with plain strings in `api.keys`, but not with tables.";
};

pub(crate) fn is_hmac_secret(key: &str) -> bool {
    key.len() >= HMAC_SECRET_BYTES_MIN
}

pub(crate) fn is_api_key(key: &str) -> bool {
    key.len() >= API_KEY_BYTES_MIN && has_only_key_chars(key)
}

/// Whether a key is free of list separators and quotes. This keeps a malformed list from being parsed as one key.
pub(crate) fn has_only_key_chars(key: &str) -> bool {
    let is_key_char =
        |b: u8| b.is_ascii_graphic() && !matches!(b, b',' | b'"' | b'\'' | b'[' | b']');
    !key.is_empty() && key.bytes().all(is_key_char)
}

fn is_jwks_url(url: &str) -> bool {
    let url = Url::parse(url).ok();
    url.is_some_and(|url| {
        matches!(url.scheme(), "https" | "http")
            && url.has_host()
            && url.username().is_empty()
            && url.password().is_none()
    })
}
