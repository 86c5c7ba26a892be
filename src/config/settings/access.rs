//! Keys that open a node: those of tokens, and those of the server API.
use url::Url;

use super::{Setting, settings_of};
use crate::config::value::SettingValue as _;
use crate::config::{Config, TokenKey};

/// Shortest key of HS256: RFC 7518, section 3.2, asks for the size of the hash.
const HMAC_SECRET_BYTES_MIN: usize = 32;
/// The rule for the key of connect tokens, in words.
pub(in crate::config) const HMAC_SECRET_ALLOWED: &str = "text of at least 32 bytes";
/// Shortest API key: it opens everything, and the number of guesses isn't limited.
const API_KEY_BYTES_MIN: usize = 16;
/// The rule for an API key, in words.
pub(in crate::config) const API_KEY_ALLOWED: &str = "a key of at least 16 printable characters, none of them a space, a comma, a quote or a bracket";
/// The rule for a list of them.
pub(in crate::config) const API_KEYS_ALLOWED: &str = "a list of texts of at least 16 printable characters each, none of them a comma, a quote or a bracket, or of tables with `name`, `rights`, and `secret` or `sha256`";

/// The keys of `[token]` and `[api]`. Secrets that are too short are refused later, because development mode takes
/// them.
pub(super) const ACCESS: &[Setting<Config>] = &settings_of! { Config;
    token.hmac_secret:
        "The key for tokens (JWT) that are signed with HS256, shared with the service that issues them. `orbweb token` makes tokens for tests.",
        HMAC_SECRET_ALLOWED, |key| key.as_ref().is_none_or(|key| !key.expose().is_empty());
    token.hmac_secret_file:
        "A file with that key on its only line. Excludes `token.hmac_secret`.";
    token.keys:
        "Further keys for tokens, such as the old one while you replace a key. `algorithm` is the only one that the key is for: HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512 or EdDSA. `key`, or the file that `file` names, holds the secret for HS256 and its like, else the public key in PEM. With `id`, the key is only for tokens with this `kid`, or with none. With `purpose = \"subscribe\"`, the service that has the key can only make subscription tokens.",
        TokenKey::ALLOWED, |_| true;
    token.jwks_url:
        "The address at which another server publishes the keys for tokens (JWKS). The node fetches them every 10 minutes, and at once when it doesn't have the key of a token. It follows no redirects, uses no proxy, and trusts the system's authorities.",
        "an address that begins with https:// or http:// and has no password in it", |url| url.as_deref().is_none_or(is_jwks_url);
    token.audience:
        "If set, tokens must have it in their claim `aud`.";
    token.issuer:
        "If set, tokens must have it as their claim `iss`.";
    token.private_prefix:
        "Clients need a subscription token for each channel whose name begins with this, whatever the channel's options allow. With \"\", the options alone decide. Default: \"$\", as with Centrifugo, and \"\" in development mode.";
    api.keys:
        "Keys for the server API. Several are allowed, so that you can replace one while the other still works; `orbweb status` uses the first. Without a key, the server API is closed. A text alone opens everything. A table is a key with a `name`, which logs and metrics show, and `rights`: a list of `publish`, `read` and `manage`. It has the key as `secret`, or only its hash as `sha256`.",
        API_KEYS_ALLOWED, |_| true;
    api.keys_file:
        "A file with keys for the server API, one a line; `#` begins a comment. Excludes texts in `api.keys`, but not tables.";
};

pub(in crate::config) fn is_hmac_secret(key: &str) -> bool {
    key.len() >= HMAC_SECRET_BYTES_MIN
}

pub(in crate::config) fn is_api_key(key: &str) -> bool {
    key.len() >= API_KEY_BYTES_MIN && has_only_key_chars(key)
}

/// Whether a key has none of the characters that separate or quote keys in lists. So a list that is written wrong
/// isn't taken for one key.
pub(in crate::config) fn has_only_key_chars(key: &str) -> bool {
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
