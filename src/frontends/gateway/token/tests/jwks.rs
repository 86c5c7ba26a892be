//! Tests JWKS keys: before the first fetch, during rotation, and when the set is unusable.
use std::collections::BTreeSet;

use p521::elliptic_curve::sec1::ToEncodedPoint as _;
use p521::pkcs8::DecodePublicKey as _;
use serde_json::{Value, json};

use super::*;

fn encode(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The JWK of the Ed25519 key, which is the last 32 bytes of its DER encoding.
fn ed25519(id: &str) -> Value {
    let (_, document) = p521::pkcs8::Document::from_pem(ED25519.1).expect("PEM");
    let der = document.as_bytes();
    json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": encode(&der[der.len() - 32..])})
}

fn p521(id: &str) -> Value {
    let key = p521::PublicKey::from_public_key_pem(P521.1).expect("PEM");
    let point = key.to_encoded_point(false);
    let (x, y) = (point.x().expect("a point"), point.y().expect("a point"));
    json!({"kty": "EC", "crv": "P-521", "kid": id, "use": "sig", "x": encode(x), "y": encode(y)})
}

fn verifier(keys: &KeySet) -> TokenVerifier {
    TokenVerifier { jwks: Some(keys.clone()), ..TokenVerifier::default() }
}

fn jwks(keys: &[Value]) -> String {
    json!({ "keys": keys }).to_string()
}

#[test]
fn tokens_wait_for_the_first_keys_and_for_new_ones() {
    let keys = KeySet::default();
    let verify = |id, algorithm| {
        let token = sign(algorithm, Some(id), &json!({"sub": "u"}));
        verifier(&keys).verify(&token, 0).map(|claims| claims.user)
    };
    assert_eq!(verify("a", Algorithm::EdDsa), Err(TokenError::Fetching));
    assert_eq!(keys.update(&jwks(&[ed25519("a")]), keys.take_requested()), Ok(1));
    assert_eq!(verify("a", Algorithm::EdDsa), Ok("u".to_owned()));
    assert_eq!(verify("b", Algorithm::Es512), Err(TokenError::Fetching), "it may be new");
    assert_eq!(keys.take_requested(), BTreeSet::from(["b".to_owned()]));
    let rotated = jwks(&[ed25519("a"), p521("b")]);
    assert_eq!(keys.update(&rotated, BTreeSet::from(["b".to_owned()])), Ok(2));
    assert_eq!(verify("b", Algorithm::Es512), Ok("u".to_owned()));
    assert_eq!(verify("a", Algorithm::EdDsa), Ok("u".to_owned()));
}

#[test]
fn a_key_missing_from_a_fresh_set_is_refused_and_requested_again() {
    let keys = KeySet::default();
    keys.update(&jwks(&[ed25519("a")]), BTreeSet::from(["gone".to_owned()])).expect("a key");
    let token = sign(Algorithm::EdDsa, Some("gone"), &json!({}));
    let refused = verifier(&keys).verify(&token, 0).expect_err("an unknown key");
    assert_eq!(refused.cause(), Cause::TokenSecret);
    assert_eq!(keys.take_requested(), BTreeSet::from(["gone".to_owned()]));
    let secret = sign(Algorithm::Hs256, Some("other"), &json!({}));
    let refused = verifier(&keys).verify(&secret, 0).expect_err("a secret");
    assert_eq!(refused.cause(), Cause::TokenAlgorithm);
    assert!(keys.take_requested().is_empty(), "no set has secrets");
}

#[tokio::test(start_paused = true)]
async fn a_rotated_key_without_a_new_kid_triggers_a_refresh() {
    let keys = KeySet::default();
    let (mut old, mut new) = (ed25519("a"), p521("a"));
    for (key_kid, token_kid) in [(None, None), (Some("a"), None), (Some("a"), Some("a"))] {
        (old["kid"], new["kid"]) = (key_kid.into(), key_kid.into());
        let verify = || verifier(&keys).verify(&sign(Algorithm::Es512, token_kid, &json!({})), 0);
        keys.update(&jwks(&[old.clone()]), BTreeSet::new()).expect("a key");
        assert_eq!(verify().map_err(|it| it.cause()), Err(Cause::TokenSecret), "it is fresh");
        keys.refresh_requested().await;
        tokio::time::advance(FRESH_FOR).await;
        assert_eq!(verify(), Err(TokenError::Fetching), "it may have changed");
        keys.refresh_requested().await;
        keys.record_failure();
        assert_eq!(verify(), Err(TokenError::Unreachable));
        keys.update(&jwks(&[new.clone()]), BTreeSet::new()).expect("a key");
        assert!(verify().is_ok());
    }
}

#[test]
fn a_client_that_retries_late_learns_that_its_key_is_gone() {
    let keys = KeySet::default();
    let fetch = || keys.update(&jwks(&[ed25519("a")]), keys.take_requested()).expect("a key");
    let cause = |id: &str| {
        let token = sign(Algorithm::EdDsa, Some(id), &json!({}));
        verifier(&keys).verify(&token, 0).expect_err("an unknown key").cause()
    };
    fetch();
    assert_eq!(cause("gone"), Cause::TokenKey);
    for other in 0..5 {
        fetch();
        assert_eq!(cause(&other.to_string()), Cause::TokenKey, "another client's key");
    }
    assert_eq!(cause("gone"), Cause::TokenSecret);
}

#[test]
fn an_rsa_key_without_alg_verifies_all_rsa_algorithms() {
    let (_, document) = p521::pkcs8::Document::from_pem(RSA.1).expect("PEM");
    let der = document.as_bytes();
    // The 2048-bit modulus precedes the exponent, which is last in the DER encoding.
    let n = &der[der.len() - 5 - 256..der.len() - 5];
    let padded_n = [&[0], n].concat();
    let [keys, padded] = [n, padded_n.as_slice()].map(|n| {
        let (keys, key) = (KeySet::default(), json!({"kty": "RSA", "n": encode(n), "e": "AQAB"}));
        keys.update(&jwks(&[key]), BTreeSet::new()).expect("a key");
        keys
    });
    for algorithm in Algorithm::ALL {
        let token = sign(algorithm, None, &json!({}));
        let is_rsa = matches!(&algorithm.name()[..2], "RS" | "PS");
        assert_eq!(verifier(&keys).verify(&token, 0).is_ok(), is_rsa, "{}", algorithm.name());
        assert_eq!(verifier(&padded).verify(&token, 0).is_ok(), is_rsa, "a leading zero");
    }
}

#[test]
fn the_set_reports_whether_a_missing_key_could_be_fetched() {
    let keys = KeySet::default();
    let verify = |id| {
        let token = sign(Algorithm::EdDsa, Some(id), &json!({}));
        verifier(&keys).verify(&token, 0).map(drop)
    };
    keys.record_failure();
    assert_eq!(verify("a"), Err(TokenError::Unreachable));
    assert_eq!(keys.update_from_peer(&jwks(&[ed25519("a")])), Ok(1), "from another node");
    assert_eq!((verify("a"), verify("b")), (Ok(()), Err(TokenError::Unreachable)));
    let fetched = jwks(&[ed25519("a")]);
    keys.update(&fetched, keys.take_requested()).expect("a key");
    assert_eq!(verify("b").expect_err("the key is missing").cause(), Cause::TokenSecret);
    assert_eq!(verify("c"), Err(TokenError::Fetching), "no fetch was made for this key");
    assert_eq!(keys.jwks(), Some(fetched));
    keys.record_failure();
    assert_eq!(verify("b").expect_err("the key was missing").cause(), Cause::TokenSecret);
    assert_eq!(verify("d"), Err(TokenError::Unreachable));
}

#[test]
fn a_set_without_a_usable_key_changes_nothing() {
    let keys = KeySet::default();
    keys.update(&jwks(&[ed25519("a")]), BTreeSet::new()).expect("a key");
    let secret = json!({"kty": "oct", "k": "c2VjcmV0", "alg": "HS256"});
    let small = json!({"kty": "RSA", "n": encode(&[255; 128]), "e": "AQAB"});
    let mut encryption_key = ed25519("a");
    encryption_key["use"] = "enc".into();
    let short = json!({"kty": "OKP", "crv": "Ed25519", "x": "AAAA"});
    let off_curve = json!({"kty": "OKP", "crv": "Ed25519", "x": encode(&[2; 32])});
    for (set, reason) in [
        ("<html>".to_owned(), "isn't a JWKS"),
        (json!({"a": "-----BEGIN CERTIFICATE-----\n"}).to_string(), "/service_accounts/v1/jwk/"),
        (jwks(&[]), "none of its 0 keys"),
        (jwks(&[secret, encryption_key]), "none of its 2 keys can verify tokens"),
        (jwks(&[small]), "this one has 1024"),
        (jwks(&[short]), "not a key for EdDSA"),
        (jwks(&[off_curve]), "not a key for EdDSA"),
        (jwks(&vec![json!({}); KEYS_MAX + 1]), "101 keys; at most 100"),
    ] {
        let error = keys.update(&set, BTreeSet::new()).expect_err(reason).to_string();
        assert!(error.contains(reason), "{error}");
    }
    assert!(verifier(&keys).verify(&sign(Algorithm::EdDsa, Some("a"), &json!({})), 0).is_ok());
}

#[test]
fn the_keys_of_a_provider_admit_no_token_for_another_application() {
    let keys = KeySet::default();
    keys.update(&jwks(&[ed25519("a")]), BTreeSet::new()).expect("a key");
    let refusal = |audience: Option<&str>, claims: &Value| {
        let verifier = TokenVerifier { audience: audience.map(str::to_owned), ..verifier(&keys) };
        let token = sign(Algorithm::EdDsa, Some("a"), claims);
        verifier.decode(&token, 0).err().map(|error| error.to_string())
    };

    for claims in [
        json!({"aud": "shop"}),
        json!({"aud": ["account", "shop"], "azp": "app"}),
        json!({"azp": "shop"}),
        json!({"client_id": "shop"}),
        json!({"aud": "shop", "channel": "$orders"}),
    ] {
        let reason = refusal(None, &claims).expect("the node doesn't know its application");
        assert!(reason.contains("set token.audience") && reason.contains("shop"), "{reason}");
        assert_eq!(refusal(Some("shop"), &claims), None, "{claims}");
        assert!(refusal(Some("blog"), &claims).is_some(), "{claims}");
    }
    assert!(refusal(Some("shop"), &json!({"aud": "billing", "azp": "shop"})).is_some());
    assert!(refusal(None, &json!({"aud": 7})).is_some());
    assert_eq!(refusal(None, &json!({"sub": "u"})), None, "it names no application");
}

#[test]
fn a_configured_key_needs_an_audience_only_for_the_tokens_of_a_provider() {
    let is_accepted = |algorithm, claims: &Value| {
        let keys = vec![key(algorithm, None)];
        let verifier = TokenVerifier { keys, ..TokenVerifier::default() };
        verifier.verify(&sign(algorithm, None, claims), 0).is_ok()
    };
    let (own, of_provider) = (json!({"aud": "shop"}), json!({"aud": "account", "azp": "blog"}));
    assert!(is_accepted(Algorithm::EdDsa, &own));
    assert!(!is_accepted(Algorithm::EdDsa, &of_provider));
    assert!(is_accepted(Algorithm::Hs256, &of_provider), "only this application has the secret");
}
