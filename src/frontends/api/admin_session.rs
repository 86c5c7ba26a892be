//! Stateless admin sessions: a signed cookie that identifies an API key without containing it. Any node with the same
//! secret and keys can verify it. A session is valid until it expires or its key is removed.
use std::sync::Arc;

use axum::http::{HeaderMap, header};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac::{HMAC_SHA256, Key, sign, verify};

use orbweb_config::{ApiKey, SecretString};

/// The session lifetime in seconds: one working day.
const SESSION_SECONDS: u64 = 12 * 3600;
/// Separates the cookie signing key from other keys that are derived from the secret.
const KEY_CONTEXT: &[u8] = b"orbweb admin page";
/// Deletes the session cookie. Cookies set no `Path`, so it defaults to the directory of the form's URL.
pub(super) const CLEAR_COOKIE: &str = "orbweb_admin=; Max-Age=0; HttpOnly; SameSite=Strict";

/// Signs and verifies session cookies.
#[derive(Clone)]
pub(super) struct AdminSessions(Arc<Key>);

impl AdminSessions {
    /// Derives the signing key from the cluster secret. A node without a secret is standalone and uses a random one.
    pub(super) fn new(secret: Option<&SecretString>) -> Self {
        let random_secret: [u8; 32] = rand::random();
        let secret = secret.map_or(random_secret.as_slice(), |secret| secret.expose().as_bytes());
        let derived = sign(&Key::new(HMAC_SHA256, secret), KEY_CONTEXT);
        Self(Arc::new(Key::new(HMAC_SHA256, derived.as_ref())))
    }

    /// Returns the `Set-Cookie` value for a new session. If `uses_tls` is set, browsers send the cookie only over TLS.
    pub(super) fn create(&self, key: &ApiKey, now: u64, uses_tls: bool) -> String {
        let expires_at = now + SESSION_SECONDS;
        let signature = URL_SAFE_NO_PAD.encode(sign(&self.0, &signed_payload(expires_at, key)));
        let secure = if uses_tls { "; Secure" } else { "" };
        format!(
            "orbweb_admin={expires_at}.{signature}; Max-Age={SESSION_SECONDS}; HttpOnly; SameSite=Strict{secure}"
        )
    }

    /// Returns the API key of the request's session.
    pub(super) fn find<'a>(
        &self,
        keys: &'a [ApiKey],
        headers: &HeaderMap,
        now: u64,
    ) -> Option<&'a ApiKey> {
        let cookies = headers.get_all(header::COOKIE).iter().filter_map(|it| it.to_str().ok());
        let mut cookies = cookies.flat_map(|cookies| cookies.split(';'));
        let (expires_at, signature) =
            cookies.find_map(|it| it.trim().strip_prefix("orbweb_admin="))?.split_once('.')?;
        let expires_at: u64 = expires_at.parse().ok().filter(|expires_at| *expires_at > now)?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        keys.iter()
            .find(|key| verify(&self.0, &signed_payload(expires_at, key), &signature).is_ok())
    }
}

/// The bytes that the signature covers: the expiry time and the key's hash.
fn signed_payload(expires_at: u64, key: &ApiKey) -> Vec<u8> {
    [expires_at.to_be_bytes().as_slice(), &key.hash].concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_config::ApiKeys;

    fn keys(all: &[&str]) -> Vec<ApiKey> {
        let secrets: Vec<SecretString> = all.iter().map(|key| SecretString::new(key)).collect();
        ApiKeys::from(secrets).all()
    }

    fn request(cookie: &str) -> HeaderMap {
        let value = cookie.split("; Max-Age").next().expect("a value");
        let cookies = format!("theme=dark; {value}");
        [(header::COOKIE, cookies.parse().expect("a header value"))].into_iter().collect()
    }

    #[test]
    fn nodes_with_the_same_secret_and_keys_accept_a_session_until_it_expires() {
        let secret = SecretString::new("a secret of the cluster");
        let (one, other) = (AdminSessions::new(Some(&secret)), AdminSessions::new(Some(&secret)));
        let all = keys(&["first-key-of-all", "second-key-of-it"]);
        let cookie = one.create(&all[1], 1000, true);
        assert!(cookie.ends_with("; HttpOnly; SameSite=Strict; Secure"), "{cookie}");
        assert!(!cookie.contains("second-key-of-it"));
        let request = request(&cookie);
        assert!(other.find(&all, &request, 1001) == Some(&all[1]));
        assert!(
            other.find(&all, &request, 1000 + SESSION_SECONDS).is_none(),
            "the session has expired"
        );
        assert!(other.find(&all[..1], &request, 1001).is_none(), "its key was removed");
        let standalone = AdminSessions::new(None);
        assert!(standalone.find(&all, &request, 1001).is_none(), "another secret");
    }

    #[test]
    fn a_tampered_cookie_is_rejected() {
        let (sessions, all) = (AdminSessions::new(None), keys(&["first-key-of-all"]));
        let cookie = sessions.create(&all[0], 1000, false);
        let extended = cookie.replacen("44200.", "99999.", 1);
        assert_ne!(cookie, extended);
        for invalid in
            [extended.as_str(), "orbweb_admin=", "orbweb_admin=99999.", "orbweb_admin=9.%", ""]
        {
            assert!(sessions.find(&all, &request(invalid), 1001).is_none(), "{invalid}");
        }
    }
}
