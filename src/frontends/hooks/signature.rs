//! HMAC signatures of requests. They prove to a backend that a request comes from this cluster, and when it was made.
use axum::http::{HeaderName, HeaderValue};
use ring::hmac;

/// The header that carries the signature.
pub(super) const HEADER: HeaderName = HeaderName::from_static("x-orbweb-signature");

/// The key that the nodes and the backend share.
#[derive(Debug, Clone)]
pub(super) struct SigningKey(hmac::Key);

impl SigningKey {
    pub(super) fn new(secret: &str) -> Self {
        Self(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()))
    }

    /// Returns the header value `t=SECONDS,v1=HEX`. The signed message is the seconds, a dot and the body.
    pub(super) fn sign(&self, unix_seconds: u64, body: &[u8]) -> HeaderValue {
        let mut context = hmac::Context::with_key(&self.0);
        context.update(format!("{unix_seconds}.").as_bytes());
        context.update(body);
        let signature = context.sign();
        let hex: String = signature.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let value = HeaderValue::from_str(&format!("t={unix_seconds},v1={hex}"));
        value.expect("digits and letters are a valid header value")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_covers_timestamp_and_body() {
        // printf '1766381212.{"user":"42"}' | openssl dgst -sha256 -hmac 0123456789abcdef0123456789abcdef
        let key = SigningKey::new("0123456789abcdef0123456789abcdef");
        let signed = key.sign(1_766_381_212, br#"{"user":"42"}"#);
        assert_eq!(
            signed,
            "t=1766381212,v1=73739897455e545312237251b078b5d190a80798f215e5c45eb6a72a1347526f"
        );
        assert_ne!(signed, key.sign(1_766_381_213, br#"{"user":"42"}"#));
    }
}
