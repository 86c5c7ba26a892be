//! Fuzzes connection tokens. An input is either an arbitrary token, or claims that are signed with the valid key.
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use orbweb_gateway::token::{LEEWAY_SECONDS, TokenVerifier, USER_BYTES_MAX};
use ring::hmac;

use super::{outcome, seeds::string_literals, size_bucket};

const KEY: &[u8] = b"k";
const NOW: u64 = 1_000;
/// The first byte of inputs that are claims to be signed. Other inputs are whole tokens.
const CLAIMS: u8 = b'{';

pub(crate) fn run(input: &[u8]) -> u64 {
    let token = match input.first() {
        Some(&CLAIMS) => sign(br#"{"alg":"HS256","typ":"JWT"}"#, input),
        _ => String::from_utf8_lossy(input).into_owned(),
    };
    let verified = TokenVerifier::new(KEY).verify(&token, NOW);
    let Ok(claims) = &verified else { return outcome(verified.map_err(|e| e.to_string()).err()) };
    assert!(is_signed(&token), "accepted without our signature");
    assert!(claims.user.len() <= USER_BYTES_MAX);
    assert!(
        claims.lifetime.expires_at.is_none_or(|time| time.saturating_add(LEEWAY_SECONDS) > NOW),
        "accepted after its expiry"
    );
    if !claims.info.is_empty() {
        assert!(is_json(&claims.info), "other clients would receive invalid JSON");
    }
    let shape = (
        claims.user.is_empty(),
        claims.lifetime.expires_at.is_some(),
        claims.info.first().copied(),
    );
    outcome((shape, size_bucket(claims.channels.len())))
}

/// Whether this is JSON other than `null`. `Value` can't represent numbers beyond `f64` or lone surrogates.
fn is_json(text: &[u8]) -> bool {
    const UNREPRESENTABLE: [&str; 3] =
        ["number out of range", "lone leading surrogate", "unexpected end of hex"];
    match serde_json::from_slice::<serde_json::Value>(text) {
        Ok(value) => !value.is_null(),
        Err(error) => UNREPRESENTABLE.iter().any(|reason| error.to_string().starts_with(reason)),
    }
}

fn sign(header: &[u8], claims: &[u8]) -> String {
    let message = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY), message.as_bytes());
    format!("{message}.{}", BASE64.encode(signature))
}

fn is_signed(token: &str) -> bool {
    let Some((message, signature)) = token.rsplit_once('.') else { return false };
    let key = hmac::Key::new(hmac::HMAC_SHA256, KEY);
    BASE64
        .decode(signature)
        .is_ok_and(|signature| hmac::verify(&key, message.as_bytes(), &signature).is_ok())
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let claims = [
        r#"{"sub":"u","exp":1000,"info":{"n":1},"channels":["a"],"aud":"x"}"#,
        r#"{"sub":null,"exp":1000.9,"nbf":900.5,"info":null,"channels":null}"#,
        r#"{"sub":"u","nbf":2000}"#,
        r#"{"sub":"","exp":-1,"info":[1e300,"\u0000"]}"#,
        r#"{"sub":"","info":[1e999,"\ud83e"]}"#,
    ];
    let tokens = claims.map(|claims| sign(br#"{"alg":"HS256"}"#, claims.as_bytes()).into_bytes());
    let others = string_literals(|text| text.starts_with("eyJ"));
    claims
        .map(|claims| claims.as_bytes().to_vec())
        .into_iter()
        .chain(tokens)
        .chain(others)
        .collect()
}
