//! The messages of the Centrifuge and Pusher protocols that the workload needs.
use std::time::Duration;

use anyhow::ensure;
use md5::{Digest as _, Md5};
use orbweb_gateway::socket::Socket;
use ring::hmac;
use serde_json::{Value, json};

use crate::checkers::ephemeral::Protocol;
use crate::harness::websocket::{Frame, WebSocketClient};

/// The namespace without history, which both protocols share.
pub(crate) const NAMESPACE: &str = "live";
/// The setting `pusher.apps`.
pub(crate) const PUSHER_APPS: &str = r#"[{ id = "1", key = "key", secret = "signs-every-event-of-the-app", namespace = "live", client_events = true, public_client_events = true }]"#;
const PUSHER_SECRET: &[u8] = b"signs-every-event-of-the-app";

/// A message from a node. Publications are named by their index, which is their data.
pub(super) enum Incoming {
    Ping { pong: &'static str },
    Subscribed { channel: usize },
    Acknowledged(usize),
    Publication(usize),
}

/// Opens a WebSocket, and waits for the node's first message.
pub(super) async fn connect<S: Socket>(
    protocol: Protocol,
    socket: S,
) -> anyhow::Result<WebSocketClient<S>> {
    let mut websocket;
    if protocol == Protocol::Pusher {
        websocket = WebSocketClient::handshake_at("/app/key?protocol=7", socket).await?;
    } else {
        websocket = WebSocketClient::handshake(socket).await?;
        websocket.send(json!({ "id": 1, "connect": {} }).to_string()).await?;
    }

    let is_connected =
        matches!(websocket.read().await, Frame::Text(text) if !text.contains("error"));
    ensure!(is_connected, "refused");
    Ok(websocket)
}

pub(super) fn subscribe(protocol: Protocol, channel: usize) -> String {
    let command = match protocol {
        Protocol::Pusher => {
            json!({ "event": "pusher:subscribe", "data": { "channel": channel.to_string() } })
        }
        _ => {
            json!({ "id": channel + 1, "subscribe": { "channel": format!("{NAMESPACE}:{channel}") } })
        }
    };
    command.to_string()
}

/// Whether a publication has an idempotency key.
pub(super) fn has_key(protocol: Protocol, index: usize) -> bool {
    protocol == Protocol::ServerApi && index.is_multiple_of(2)
}

/// A client's command, or the body of a backend's request.
pub(super) fn publish(protocol: Protocol, channel: usize, index: usize) -> String {
    let params = json!({ "channel": format!("{NAMESPACE}:{channel}"), "data": [index] });
    let channel = channel.to_string();
    let command = match protocol {
        Protocol::Centrifuge => json!({ "id": index + 1, "publish": params }),
        Protocol::ServerApi if has_key(protocol, index) => {
            json!({ "channel": params["channel"], "data": [index], "idempotency_key": index.to_string() })
        }
        Protocol::ServerApi => params,
        Protocol::Pusher => json!({ "event": "client-said", "channel": channel, "data": [index] }),
        Protocol::PusherApi => {
            json!({ "name": "said", "channel": channel, "data": format!("[{index}]") })
        }
    };
    command.to_string()
}

/// The path to which a backend posts this body.
pub(super) fn api_path(protocol: Protocol, body: &str, unix_time: Duration) -> String {
    if protocol == Protocol::ServerApi {
        return "/api/publish".to_owned();
    }

    let query = format!(
        "auth_key=key&auth_timestamp={}&body_md5={}",
        unix_time.as_secs(),
        hex(&Md5::digest(body))
    );
    let signature = pusher_signature(&format!("POST\n/apps/1/events\n{query}"));
    format!("/apps/1/events?{query}&auth_signature={signature}")
}

/// Signs a text with the app's secret.
pub(crate) fn pusher_signature(text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, PUSHER_SECRET);
    hex(hmac::sign(&key, text.as_bytes()).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Parses a message of either protocol. Returns `None` for an error, or one that doesn't matter.
pub(super) fn parse(line: &str) -> Option<Incoming> {
    let message: Value = serde_json::from_str(line).ok()?;
    let id = || Some(message["id"].as_u64()? as usize - 1);
    let index = |data: &Value| data.to_string().trim_matches(['"', '[', ']']).parse().ok();

    Some(match message["event"].as_str() {
        Some("pusher:ping") => Incoming::Ping { pong: r#"{"event":"pusher:pong","data":{}}"# },
        Some("pusher_internal:subscription_succeeded") => {
            Incoming::Subscribed { channel: message["channel"].as_str()?.parse().ok()? }
        }
        Some(_) => Incoming::Publication(index(&message["data"])?),
        None if line == "{}" => Incoming::Ping { pong: "{}" },
        None if message["subscribe"].is_object() => Incoming::Subscribed { channel: id()? },
        None if message["publish"].is_object() => Incoming::Acknowledged(id()?),
        None => Incoming::Publication(index(&message["push"]["pub"]["data"])?),
    })
}
