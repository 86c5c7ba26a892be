//! Tests verification for every algorithm, and the reasons for refusals. The keys in `keys/` were generated for these
//! tests and protect nothing.
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::Bytes;
use serde_json::{Value, json};

use super::jwks::FRESH_FOR;
use super::*;
use orbweb_testing::jwt;

mod jwks;

/// A private and a public key of each family.
const RSA: (&str, &str) = (include_str!("tests/keys/rsa.pem"), include_str!("tests/keys/rsa.pub"));
const P256: (&str, &str) =
    (include_str!("tests/keys/p256.pem"), include_str!("tests/keys/p256.pub"));
const P384: (&str, &str) =
    (include_str!("tests/keys/p384.pem"), include_str!("tests/keys/p384.pub"));
const P521: (&str, &str) =
    (include_str!("tests/keys/p521.pem"), include_str!("tests/keys/p521.pub"));
const ED25519: (&str, &str) =
    (include_str!("tests/keys/ed25519.pem"), include_str!("tests/keys/ed25519.pub"));
const RSA_1024: &str = include_str!("tests/keys/rsa1024.pub");
const P256_COMPRESSED: &str = include_str!("tests/keys/p256_compressed.pub");
/// Each line has an algorithm and a token for the user `u`, which OpenSSL has signed with these keys.
const OPENSSL_TOKENS: &str = include_str!("tests/openssl_tokens.txt");
/// Long enough for HS512.
const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// The signing key and the verification key for an algorithm.
fn key_pair(algorithm: Algorithm) -> (&'static str, &'static str) {
    match algorithm.name() {
        "ES256" => P256,
        "ES384" => P384,
        "ES512" => P521,
        "EdDSA" => ED25519,
        _ if algorithm.is_symmetric() => (SECRET, SECRET),
        _ => RSA,
    }
}

fn sign(algorithm: Algorithm, id: Option<&str>, claims: &Value) -> String {
    let key = SigningKey::parse(algorithm, key_pair(algorithm).0).expect("a private key");
    key.sign(id, claims).expect("a plain object")
}

fn key(algorithm: Algorithm, id: Option<&str>) -> Key {
    Key::parse(id, algorithm, key_pair(algorithm).1).expect("a public key")
}

fn hs256(claims: &Value) -> String {
    SigningKey::parse(Algorithm::Hs256, "k").expect("a secret").sign(None, claims).expect("JSON")
}

/// Signs the claims verbatim.
fn sign_raw(claims: &str) -> String {
    jwt::hs256_with_header(b"k", r#"{"alg":"HS256"}"#, claims)
}

fn verifier() -> TokenVerifier {
    TokenVerifier::new(b"k")
}

#[test]
fn every_algorithm_is_verified_only_with_its_own_key() {
    for algorithm in Algorithm::ALL.iter().copied() {
        let token = sign(algorithm, None, &json!({"sub": "u"}));
        for other in Algorithm::ALL.iter().copied() {
            let verifier = TokenVerifier { keys: vec![key(other, None)], ..Default::default() };
            let result = verifier.verify(&token, 0);
            match algorithm == other {
                true => assert_eq!(result.expect("its own key").user, "u"),
                false => assert_eq!(
                    result.expect_err("another algorithm").cause(),
                    Cause::TokenAlgorithm
                ),
            }
        }
        let (message, _) = token.rsplit_once('.').expect("a signature");
        let (_, signature) = sign(algorithm, None, &json!({"sub": "v"}))
            .rsplit_once('.')
            .map(|(message, signature)| (message.to_owned(), signature.to_owned()))
            .expect("a signature");
        let verifier = TokenVerifier { keys: vec![key(algorithm, None)], ..Default::default() };
        let error = verifier
            .verify(&format!("{message}.{signature}"), 0)
            .expect_err("another token's signature");
        assert_eq!(error, TokenError::InvalidSignature(algorithm.name().to_owned()));
    }
}

#[test]
fn tokens_of_another_implementation_are_verified() {
    let compressed = Key::parse(None, Algorithm::Es256, P256_COMPRESSED).expect("a public key");
    for key in Algorithm::ALL.map(|algorithm| key(algorithm, None)).into_iter().chain([compressed])
    {
        let name = key.algorithm.name();
        let token = OPENSSL_TOKENS.lines().find_map(|line| line.strip_prefix(name)).expect(name);
        let verifier = TokenVerifier { keys: vec![key], ..Default::default() };
        assert_eq!(verifier.verify(token.trim(), 0).expect(name).user, "u");
    }
}

#[test]
fn a_public_key_is_not_accepted_as_an_hmac_secret() {
    // Algorithm confusion: the header says HS256, and the "secret" is the public key.
    let forged = SigningKey::parse(Algorithm::Hs256, RSA.1).expect("any string");
    let forged = forged.sign(None, &json!({"sub": "u"})).expect("JSON");
    let keys = vec![key(Algorithm::Rs256, None)];
    let verifier = TokenVerifier { keys, ..Default::default() };
    assert_eq!(verifier.verify(&forged, 0).map_err(|it| it.cause()), Err(Cause::TokenAlgorithm));
}

#[test]
fn old_and_new_keys_are_both_valid_and_kid_selects_between_them() {
    let keys = vec![Key::hs256(b"old"), Key::hs256(b"k"), key(Algorithm::Es256, Some("a"))];
    let verifier = TokenVerifier { keys, ..Default::default() };
    assert!(verifier.verify(&hs256(&json!({})), 0).is_ok());
    assert!(verifier.verify(&sign(Algorithm::Es256, Some("a"), &json!({})), 0).is_ok());
    assert!(verifier.verify(&sign(Algorithm::Es256, None, &json!({})), 0).is_ok());
    assert!(verifier.verify(&sign(Algorithm::Es256, Some("b"), &json!({})), 0).is_err());
}

#[test]
fn a_key_can_be_restricted_to_subscription_tokens() {
    let subscribe_only = |key: Key| key.with_purpose(Some(TokenPurpose::Subscribe));
    let mut verifier =
        TokenVerifier { keys: vec![subscribe_only(Key::hs256(b"k"))], ..Default::default() };
    assert!(verifier.verify_subscription(&hs256(&json!({"channel": "a"})), 0).is_ok());
    let error = verifier.verify(&hs256(&json!({"sub": "u"})), 0).expect_err("a connect token");
    assert!(error.to_string().ends_with("is only for subscription tokens"), "{error}");
    verifier.keys.push(Key::hs256(b"k"));
    assert!(
        verifier.verify(&hs256(&json!({"sub": "u"})), 0).is_ok(),
        "the key is also configured for both kinds"
    );
}

#[test]
fn a_key_that_cannot_verify_is_refused_with_the_reason() {
    for (algorithm, text, reason) in [
        (Algorithm::Hs384, &SECRET[..47], "HS384 needs a secret of at least 48 bytes"),
        (Algorithm::Rs256, "-----BEGIN", "isn't a public key in PEM"),
        (Algorithm::Rs256, RSA.0, "it is a private key"),
        (Algorithm::Rs256, RSA_1024, "2048 to 4096 bits, and this one has 1024"),
        (Algorithm::Rs256, P256.1, "not a key for RS256"),
        (Algorithm::Es256, P384.1, "not a key for ES256"),
        (Algorithm::Es512, ED25519.1, "not a key for ES512"),
        (Algorithm::EdDsa, RSA.1, "not a key for EdDSA"),
    ] {
        let error = Key::parse(None, algorithm, text).expect_err(reason).to_string();
        assert!(error.contains(reason), "{error}");
    }
    assert!(SigningKey::parse(Algorithm::Es384, P256.0).is_err());
    assert!(SigningKey::parse(Algorithm::Rs256, RSA.1).is_err());
}

#[test]
fn claims_are_parsed() {
    let token = hs256(&json!({
        "sub": "u", "exp": 1000, "info": {"n": 1}, "channels": ["a"], "aud": "x", "jti": "t1",
        "iat": 900, "meta": {"any": "thing"},
    }));
    let claims = verifier().verify(&token, 990).expect("valid");
    assert_eq!(claims.user, "u");
    assert_eq!(claims.lifetime.expires_at, Some(1000));
    assert_eq!(claims.info, "{\"n\":1}");
    assert_eq!(claims.channels, [("a".to_owned(), Grant::default())]);
    let meta = Some(r#"{"any":"thing"}"#.into());
    let credentials = Credentials { id: Some("t1".into()), issued_at: Some(900), meta };
    assert_eq!(claims.credentials, credentials);
}

#[test]
fn subs_have_options_and_take_precedence_over_channels() {
    let data = STANDARD.encode("{\"d\":1}");
    let overrides = json!({"presence": {"value": false}, "force_recovery": {}});
    let subs = json!({"a": {"info": 1, "b64data": data, "override": overrides}, "b": {}});
    let token = hs256(&json!({"subs": subs, "channels": ["c"], "b64info": STANDARD.encode("[2]")}));
    let claims = verifier().verify(&token, 0).expect("valid");
    assert_eq!(claims.info, "[2]");
    let info = "1".into();
    let data = "{\"d\":1}".into();
    let grant = Grant { info, data, hidden: true, recovery: Some(false), ..Grant::default() };
    assert_eq!(claims.channels, [("a".to_owned(), grant), ("b".to_owned(), Grant::default())]);
}

#[test]
fn payloads_in_base64_may_be_any_bytes() {
    let bytes = STANDARD.encode([0, 1, 2]);
    let internal_form = Bytes::from(format!("\t\"{bytes}\""));
    let token = hs256(&json!({"b64info": bytes, "subs": {"a": {"b64data": bytes}}}));
    let claims = verifier().verify(&token, 0).expect("valid");
    assert_eq!((&claims.info, &claims.channels[0].1.data), (&internal_form, &internal_form));
    let token = hs256(&json!({"channel": "a", "b64info": bytes, "b64data": bytes}));
    let grant = verifier().verify_subscription(&token, 0).expect("valid").grant;
    assert_eq!((&grant.info, &grant.data), (&internal_form, &internal_form));
}

#[test]
fn a_token_is_for_connecting_or_for_one_channel() {
    let claims = json!({"sub": "u", "channel": "a", "exp": 1000, "info": 1, "data": [2], "jti": 7});
    let token = hs256(&claims);
    let error = verifier().verify(&token, 0).expect_err("a subscription token");
    assert!(error.to_string().contains("it has a channel claim"), "{error}");
    let claims = verifier().verify_subscription(&token, 0).expect("valid");
    let (info, data) = ("1".into(), "[2]".into());
    let credentials = Some(Credentials { id: Some("7".into()), ..Credentials::default() }.into());
    let lifetime = Lifetime::until(Some(1000));
    let grant = Grant { lifetime, info, data, credentials, ..Grant::default() };
    let (user, channel) = ("u".to_owned(), "a".to_owned());
    assert_eq!(claims, SubscriptionClaims { user, channel, client: None, grant });
    assert!(verifier().verify(&hs256(&json!({"channel": ""})), 0).is_ok());
    let error = verifier().verify_subscription(&hs256(&json!({"sub": "u"})), 0);
    assert!(error.expect_err("a connect token").to_string().contains("no channel claim"));
}

#[test]
fn expire_at_sets_the_expiry_of_the_connection() {
    let expiry =
        |claims: Value| verifier().verify(&hs256(&claims), 1000).map(|it| it.lifetime.expires_at);
    assert_eq!(expiry(json!({"exp": 1010, "expire_at": 5000})), Ok(Some(5000)));
    assert_eq!(expiry(json!({"exp": 1010, "expire_at": 0})), Ok(None));
    assert_eq!(expiry(json!({"expire_at": 900})), Err(TokenError::Expired(100)));
    assert_eq!(expiry(json!({"exp": 900, "expire_at": 5000})), Err(TokenError::Expired(100)));
}

#[test]
fn audience_and_issuer_are_checked_if_configured() {
    let strict = TokenVerifier {
        audience: Some("orbweb".to_owned()),
        issuer: Some("login".to_owned()),
        ..verifier()
    };
    let verify = |claims: Value| strict.verify(&hs256(&claims), 0).map_err(|it| it.to_string());
    assert!(verify(json!({"aud": "orbweb", "iss": "login"})).is_ok());
    assert!(verify(json!({"aud": ["x", "orbweb"], "iss": "login"})).is_ok());
    for (claims, key) in [
        (json!({"iss": "login"}), "audience"),
        (json!({"aud": "orbweb2", "iss": "login"}), "audience"),
        (json!({"aud": "orbweb"}), "issuer"),
        (json!({"aud": "orbweb", "iss": "other"}), "issuer"),
    ] {
        assert!(verify(claims).expect_err(key).contains(&format!("which token.{key} requires")));
    }
}

#[test]
fn times_may_have_fractions_and_claims_may_be_null() {
    let claims = json!({"sub":null,"exp":1000.9,"nbf":900.5,"info":null,"channels":null});
    let token = hs256(&claims);
    let lifetime = Lifetime::until(Some(1000));
    assert_eq!(
        verifier().verify(&token, 990),
        Ok(ConnectClaims { lifetime, ..ConnectClaims::default() })
    );
    assert_eq!(verifier().verify(&token, 1030), Err(TokenError::Expired(30)));
    let early = TokenError::NotYetValid { claim: "nbf", seconds: 100 };
    assert_eq!(verifier().verify(&token, 800), Err(early));
}

#[test]
fn expiry_has_a_leeway() {
    let token = hs256(&json!({"sub":"u","exp":1000}));
    assert!(verifier().verify(&token, 1029).is_ok());
    assert_eq!(verifier().verify(&token, 1030), Err(TokenError::Expired(30)));
}

#[test]
fn a_token_from_the_future_is_refused_as_a_time_error() {
    for claim in ["nbf", "iat"] {
        let token = |time: u64| hs256(&json!({"sub": "u", claim: time}));
        assert!(verifier().verify(&token(1030), 1000).is_ok());
        let error = verifier().verify(&token(1031), 1000).expect_err("31 s ahead");
        assert_eq!(error.cause(), Cause::TokenTime, "{error}");
    }
    let milliseconds = json!({"sub": "u", "iat": 1_798_000_000_000_u64});
    assert!(verifier().verify(&hs256(&milliseconds), 1_798_000_000).is_ok());
}

#[test]
fn info_is_passed_on_byte_for_byte() {
    for info in ["18446744073709551616", "{\"name\": \"a\\ud83e\", \"n\":1.0}", "\"\\u00e9\"", "[]"]
    {
        let token = sign_raw(&format!("{{\"sub\":\"u\",\"info\":{info}}}"));
        let claims = verifier().verify(&token, 0).expect("valid");
        assert_eq!(claims.info, info);
    }
}

#[test]
fn an_algorithm_error_lists_each_expected_algorithm_once() {
    let algorithms = [Algorithm::Hs256, Algorithm::Hs384, Algorithm::Hs256];
    let keys = algorithms.map(|algorithm| key(algorithm, None)).into();
    let verifier = TokenVerifier { keys, ..TokenVerifier::default() };
    let token = sign(Algorithm::Hs512, None, &json!({}));
    let error = verifier.verify(&token, 1000).expect_err("no key for this algorithm");
    assert!(error.to_string().ends_with("HS512; HS256 or HS384 is expected"), "{error}");
}

#[test]
fn each_refusal_has_a_cause_and_a_reason() {
    let nested = format!("{{\"info\":{}{}}}", "[".repeat(1000), "]".repeat(1000));
    let unsigned = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0.eyJzdWIiOiJ1In0.";
    let deep = json!({"b64info": STANDARD.encode("[".repeat(201) + &"]".repeat(201))});
    for (token, cause, reason) in [
        (sign(Algorithm::Hs256, None, &json!({})), Cause::TokenSecret, "another secret"),
        (sign(Algorithm::Hs384, None, &json!({})), Cause::TokenAlgorithm, "HS384; HS256"),
        (unsigned.to_owned(), Cause::TokenAlgorithm, "with none"),
        (hs256(&json!({"sub": 7})), Cause::TokenClaim, "sub must be a string, not 7"),
        (hs256(&json!({"exp": "9"})), Cause::TokenClaim, "exp must be a number of seconds"),
        (hs256(&json!({"channels": "a"})), Cause::TokenClaim, "channels must be a list"),
        (hs256(&json!({"subs": ["a"]})), Cause::TokenClaim, "subs must be an object"),
        (hs256(&json!({"b64info": "?"})), Cause::TokenClaim, "b64info isn't base64"),
        (hs256(&deep), Cause::TokenClaim, "info: lists and objects are nested"),
        (hs256(&json!({"jti": "t".repeat(256)})), Cause::TokenClaim, "jti has 256 bytes"),
        (sign_raw(r#"{"sub":"\ud83e"}"#), Cause::TokenClaim, "sub must be a string"),
        (sign_raw(&nested), Cause::TokenClaim, "info: lists and objects are nested"),
        (sign_raw(r#"{"sub":"u","info":NaN}"#), Cause::TokenForm, "info: NaN isn't JSON"),
        (
            jwt::hs256_with_header(b"k", r#"{"alg":"HS256","crit":["b64"],"b64":false}"#, "{}"),
            Cause::TokenForm,
            r#"crit header requires ["b64"], but"#,
        ),
        ("x".to_owned(), Cause::TokenForm, "three parts"),
        ("x.y.z".to_owned(), Cause::TokenForm, "its header"),
        ("..".to_owned(), Cause::TokenForm, "its header: it is truncated"),
        (String::new(), Cause::TokenForm, "three parts"),
    ] {
        let error = verifier().verify(&token, 1000).expect_err(reason);
        assert_eq!(error.cause(), cause, "{error}");
        assert!(error.to_string().contains(reason), "{error}");
        assert!(error.is_retryable_with_new_token(), "{error}");
    }
    let none = TokenVerifier::default().verify(&hs256(&json!({})), 0);
    assert_eq!(none, Err(TokenError::NoKey));
    assert!(!TokenError::NoKey.is_retryable_with_new_token(), "no token is accepted");
}

#[test]
fn an_anonymous_token_needs_an_explicit_empty_sub() {
    let strict = TokenVerifier { requires_user: true, ..verifier() };
    let verify = |claims: Value| strict.decode(&hs256(&claims), 0);
    for missing in [json!({"preferred_username": "ann"}), json!({"sub": null})] {
        let error = verify(missing).expect_err("the token has no user");
        assert!(error.to_string().contains("it has no sub"), "{error}");
    }
    assert!(verify(json!({"sub": ""})).is_ok());
    assert!(verify(json!({"channel": "a"})).is_ok(), "anonymous clients have such tokens");
}
