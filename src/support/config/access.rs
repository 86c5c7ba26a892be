//! Authentication settings: `[token]` and `[api]`. Their checks accept short secrets, because development mode does;
//! `weak_secrets` rejects them otherwise.
use std::path::PathBuf;

use url::Url;

use super::api_key::{API_KEYS_ALLOWED, ApiKeys};
use super::declaration::declare_settings;
use super::secret::SecretString;
use super::token_key::TokenKey;

/// Minimum length of an HS256 secret: RFC 7518, section 3.2, requires the size of the hash.
const HMAC_SECRET_BYTES_MIN: usize = 32;
/// Describes a valid secret for connect tokens.
pub(super) const HMAC_SECRET_ALLOWED: &str = "a string of at least 32 bytes";

declare_settings! {
    /// Token (JWT) verification.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct TokenConfig in "token." {
        /// The secret for tokens (JWT) signed with HS256, shared with the backend that issues them. `orbweb token`
        /// creates tokens for tests.
        pub hmac_secret: Option<SecretString> =>
            allowed(HMAC_SECRET_ALLOWED),
            check(|key| key.as_ref().is_none_or(|key| !key.expose().is_empty())), secret,
            reloadable, cluster_wide;
        /// A file that contains this secret on a single line. Conflicts with `token.hmac_secret`.
        pub hmac_secret_file: Option<PathBuf> => reloadable;
        /// Additional token keys, such as the old one during a key rotation. `algorithm` is the only algorithm that the
        /// key is valid for: HS256, HS384, HS512, RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, ES512 or
        /// EdDSA. `key`, or the file named by `file`, contains the secret for the HS algorithms, and otherwise the
        /// public key in PEM. With `id`, the key verifies only tokens with this `kid` or without one. With `purpose =
        /// "subscribe"`, the key is valid only for subscription tokens.
        pub keys: Vec<TokenKey> => secret, keeps_quotes, reloadable, cluster_wide;
        /// The URL of a JWKS endpoint with the token keys. The node fetches them every 10 minutes, and immediately when
        /// a token's key is unknown. It follows no redirects, uses no proxy, and trusts the system's root CAs.
        pub jwks_url: Option<String> =>
            allowed("a URL that begins with https:// or http:// and contains no credentials"),
            check(|url| url.as_deref().is_none_or(is_jwks_url)), reloadable, cluster_wide;
        /// If set, the `aud` claim of tokens must contain this value. The tokens of an [identity
        /// provider](security.md#tokens-of-an-identity-provider) require it.
        pub audience: Option<String> => reloadable, cluster_wide;
        /// If set, the `iss` claim of tokens must equal this value.
        pub issuer: Option<String> => reloadable, cluster_wide;
        /// Clients need a subscription token for every channel whose name has this prefix, regardless of the channel's
        /// options. With "", only the options decide. Default: "$", as in Centrifugo, and "" in development mode.
        pub private_prefix: Option<String> => reloadable, cluster_wide;
    }
}

declare_settings! {
    /// The server API.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ApiConfig in "api." {
        /// Keys for the server API. Several are allowed, so that you can rotate them without downtime; `orbweb status`
        /// uses the first. Without a key, the server API is disabled. A plain string is a key with all permissions. A table
        /// is a key with a `name`, which appears in logs and metrics, and `rights`: a list of `publish`, `read` and
        /// `manage`. The table contains the key as `secret`, or only its hash as `sha256`.
        pub keys: ApiKeys => allowed(API_KEYS_ALLOWED), secret, reloadable, cluster_wide;
        /// A file with keys for the server API, one per line; `#` starts a comment. Conflicts with plain strings in
        /// `api.keys`, but not with tables.
        pub keys_file: Option<PathBuf> => reloadable;
        /// Whether `subscribe` stores the subscription in the user's session, so that it also applies to later
        /// connections. Otherwise it ends with the current connections, as in Centrifugo.
        pub store_subscriptions: bool = true => reloadable, cluster_wide;
        /// Whether the listener of the server API also serves the admin page, at /admin.
        pub admin_page: bool = true => reloadable;
        /// Whether the listener of the server API also serves /metrics, which needs no key.
        pub metrics: bool = true => reloadable;
    }
}

pub(super) fn is_hmac_secret(key: &str) -> bool {
    key.len() >= HMAC_SECRET_BYTES_MIN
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
