//! Fuzzes connection tokens. An input is either an arbitrary token, or claims that are signed with the valid key.
use std::io::ErrorKind::{BrokenPipe, ConnectionReset};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use orbweb::node::{Environment, Node};
use orbweb_config::{Config, SecretString};
use orbweb_gateway::PATH;
use orbweb_gateway::token::{LEEWAY_SECONDS, TokenVerifier, USER_BYTES_MAX};
use ring::hmac;
use serde_json::{Value, json};
use tokio::task::spawn_blocking;
use tungstenite::{Error, Message};

use super::{outcome, seeds::string_literals, size_bucket};

const KEY: &str = "k";
const HEADER: &[u8] = br#"{"alg":"HS256","typ":"JWT"}"#;
const NOW: u64 = 1_000;
/// Long enough for a fuzzer that runs at the lowest priority on a busy machine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(300);
/// The first byte of inputs that are claims to be signed. Other inputs are whole tokens.
const CLAIMS: u8 = b'{';

pub(crate) fn run(input: &[u8]) -> u64 {
    let token = match input.first() {
        Some(&CLAIMS) => sign(HEADER, input),
        _ => String::from_utf8_lossy(input).into_owned(),
    };
    let verified = TokenVerifier::new(KEY.as_bytes()).verify(&token, NOW);
    let Ok(claims) = &verified else { return outcome(verified.map_err(|e| e.to_string()).err()) };
    assert!(is_signed(&token), "accepted without our signature");
    // The limit is a setting, so a session enforces it after the verifier.
    assert!(
        claims.user.len() <= USER_BYTES_MAX || !is_admitted(&claims.user),
        "a node admits a user id of {} bytes",
        claims.user.len()
    );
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

/// Whether a node with the highest `client.user_bytes_max` admits this user. It gets a token without times, because its
/// clock isn't at [`NOW`].
fn is_admitted(user: &str) -> bool {
    let token = sign(HEADER, json!({ "sub": user }).to_string().as_bytes());
    let mut config = Config { listen: ([127, 0, 0, 1], 0).into(), ..Config::default() };
    config.client.shards = 1;
    config.client_limits.user_bytes_max = USER_BYTES_MAX as u32;
    config.token.hmac_secret = Some(SecretString::new(KEY));

    let runtime = orbweb_runtime::linger::runtime(Duration::ZERO).expect("a runtime");
    runtime.block_on(async {
        let environment = Environment::bind(&config).expect("a free port");
        let address = environment.local_address;
        let node = Node::start(config, environment).await.expect("a node");
        let reply = spawn_blocking(move || connect(address, &token)).await.expect("no panic");
        node.stop(Duration::from_secs(1)).await;
        reply.is_some_and(|reply| reply.get("connect").is_some())
    })
}

/// Returns the reply to `connect`, or `None` if the node closes the connection instead. Panics if it does neither.
fn connect(address: SocketAddr, token: &str) -> Option<Value> {
    let stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(REPLY_TIMEOUT)).expect("a timeout above zero");
    let url = format!("ws://{address}{PATH}");
    let (mut socket, _) = tungstenite::client(url, stream).expect("an upgrade");

    let command = json!({ "id": 1, "connect": { "token": token } });
    match socket.send(Message::text(command.to_string())).and_then(|()| socket.read()) {
        Ok(Message::Text(replies)) => {
            Some(replies.lines().next().unwrap_or_default().parse().expect("a reply in JSON"))
        }
        Ok(Message::Close(_)) => None,
        // The node may refuse an oversized command before it has read all of it.
        Err(Error::Io(error)) if matches!(error.kind(), ConnectionReset | BrokenPipe) => None,
        other => panic!("neither a reply nor a close: {other:?}"),
    }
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
    let signature =
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY.as_bytes()), message.as_bytes());
    format!("{message}.{}", BASE64.encode(signature))
}

fn is_signed(token: &str) -> bool {
    let Some((message, signature)) = token.rsplit_once('.') else { return false };
    let key = hmac::Key::new(hmac::HMAC_SHA256, KEY.as_bytes());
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

#[test]
fn a_node_admits_user_ids_up_to_the_limit() {
    let longest = "u".repeat(USER_BYTES_MAX);
    assert!(is_admitted(&longest));
    assert!(!is_admitted(&format!("{longest}u")));
    assert!(!is_admitted(&longest.repeat(68)), "the size of the fuzzer's largest input");
}
