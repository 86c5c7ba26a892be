//! Tests with a local JWKS server, which returns scripted responses in order and then repeats the last one.
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};

use serde_json::json;

use super::*;
use orbweb_config::token_key::Algorithm;
use orbweb_gateway::token::SigningKey;

/// Two public keys that were generated for tests.
const ED25519: &str =
    r#"{"kid":"a","kty":"OKP","crv":"Ed25519","x":"xke1egEjmWakDL_Aa_XBgDf86XqVuwYqlYPNb0qJxM4"}"#;
const P256: &str = r#"{"kid":"b","kty":"EC","crv":"P-256","x":"r5z-ofB46yld8_xk1WwEt4GpZMv1DQMTHZLFurUtCl0","y":"p86axO9lxrG2KmddisB3huO0FbVmGTcVL_T526l_0pU"}"#;

fn http_response(status: &str, body: &str) -> String {
    let length = body.len();
    format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}")
}

fn jwks(keys: &[&str]) -> String {
    http_response("200 OK", &format!(r#"{{"keys":[{}]}}"#, keys.join(",")))
}

/// Starts the server. Returns its URL, and a receiver for the paths of its requests.
fn server(responses: Vec<String>) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let mut stream = stream.expect("a connection");
            let (mut request, mut byte) = (Vec::new(), [0]);
            while !request.ends_with(b"\r\n\r\n") && stream.read(&mut byte).unwrap_or(0) > 0 {
                request.push(byte[0]);
            }
            let path = String::from_utf8_lossy(&request).split(' ').nth(1).map(str::to_owned);
            let _closed = sender.send(path.unwrap_or_default());
            let response = responses.get(number).or(responses.last()).expect("an answer");
            // The client may close the connection before it has read everything.
            let _ = stream.write_all(response.as_bytes());
        }
    });
    (format!("http://{address}/jwks"), requests)
}

fn sign(algorithm: Algorithm, key: &str, id: &str) -> String {
    let key = SigningKey::parse(algorithm, key).expect("a private key");
    key.sign(Some(id), &json!({"sub": "u"})).expect("a plain object")
}

#[test]
fn only_a_direct_200_response_is_accepted() {
    let (other, requests) = server(vec![jwks(&[ED25519])]);
    let redirect = format!("HTTP/1.1 302 Found\r\nlocation: {other}\r\ncontent-length: 0\r\n\r\n");
    for (response, expected) in [
        (redirect, "status 302"),
        (http_response("500 Oops", "{}"), "status 500"),
        (http_response("200 OK", &"x".repeat(600_000)), "at most 524288 bytes"),
        ("nonsense".to_owned(), "doesn't respond"),
    ] {
        let error = format!("{:#}", fetch(&server(vec![response]).0).expect_err(expected));
        assert!(error.contains(expected), "{error}");
    }
    assert!(requests.try_recv().is_err(), "a redirect was followed");
}

#[tokio::test(start_paused = true)]
async fn a_new_key_is_fetched_when_a_token_names_it_and_an_old_one_survives_failures() {
    let failure = http_response("500 Oops", "");
    let (url, _requests) =
        server(vec![failure.clone(), jwks(&[ED25519]), failure, jwks(&[ED25519, P256])]);
    let mut config = Config::default();
    config.token.jwks_url = Some(url);
    let jwks_keys = JwksKeys::default();
    jwks_keys.set(jwks_keys.prepare(&config));
    let verifier = verifier(&config, jwks_keys.keys()).expect("no other keys");
    let first = include_str!("../../../frontends/gateway/token/tests/keys/ed25519.pem");
    let second = include_str!("../../../frontends/gateway/token/tests/keys/p256.pem");
    for token in [sign(Algorithm::EdDsa, first, "a"), sign(Algorithm::Es256, second, "b")] {
        while let Err(error) = verifier.verify(&token, 0) {
            assert!(error.is_temporary(), "{error}");
            sleep(Duration::from_millis(100)).await;
        }
        assert!(verifier.verify(&sign(Algorithm::EdDsa, first, "a"), 0).is_ok());
    }
    let same = jwks_keys.prepare(&config).expect("a URL");
    assert!(
        Arc::ptr_eq(&same, &jwks_keys.current.load_full().expect("it was set")),
        "keys were lost"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_without_any_key_is_not_ready_for_a_while() {
    let failing_url = server(vec![http_response("500 Oops", "")]).0;
    let mut config = Config::default();
    config.token.jwks_url = Some(failing_url.clone());
    let jwks_keys = JwksKeys::default();
    jwks_keys.set(jwks_keys.prepare(&config));
    let reason = jwks_keys.not_ready_reason().expect("no client could connect");
    assert!(reason.contains(&failing_url), "{reason}");
    sleep(FIRST_KEYS_TIMEOUT).await;
    assert_eq!(jwks_keys.not_ready_reason(), None, "a cluster can start without keys");
    assert_eq!(jwks_keys.to_json().expect("JSON"), b"null");

    config.token.hmac_secret = Some(SecretString::new("0123456789abcdef0123456789abcdef"));
    let with_secret = JwksKeys::default();
    with_secret.set(with_secret.prepare(&config));
    assert_eq!(with_secret.not_ready_reason(), None, "clients can have other tokens");
}

#[test]
fn the_error_names_an_invalid_key() {
    let mut config = Config::default();
    let key = orbweb_config::TokenKey {
        algorithm: Algorithm::Es256,
        key: Some(SecretString::new("x")),
        file: Some("/etc/login.pub".into()),
        id: None,
        purpose: None,
    };
    config.token.keys.push(key);
    let error = format!("{:#}", verifier(&config, None).expect_err("no PEM"));
    assert!(
        error.starts_with("`token.keys`: key 1 (/etc/login.pub): it isn't a public"),
        "{error}"
    );
}
