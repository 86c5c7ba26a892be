//! Signs JWTs with HS256, independently of the gateway's code.
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;

/// Returns a token with these claims, which are JSON.
pub fn hs256(secret: &[u8], claims: &impl ToString) -> String {
    hs256_with_header(secret, r#"{"typ":"JWT","alg":"HS256"}"#, &claims.to_string())
}

/// Returns a token with exactly this header and these claims.
pub fn hs256_with_header(secret: &[u8], header: &str, claims: &str) -> String {
    let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature))
}
