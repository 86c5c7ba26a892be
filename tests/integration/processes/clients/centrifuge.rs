//! The Centrifuge client protocol in JSON: tokens, and single commands over WebSocket.
use std::net::SocketAddr;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;
use serde_json::{Value, json};

use super::MessageSource as _;
use super::websocket::WebSocket;
use crate::processes::harness::TOKEN_SECRET;

/// A connect request with a JWT for this user.
pub(crate) fn login(user: &str) -> Value {
    let parts = [json!({ "alg": "HS256", "typ": "JWT" }), json!({ "sub": user })];
    let signed = parts.map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
    let key = hmac::Key::new(hmac::HMAC_SHA256, TOKEN_SECRET.as_bytes());
    let signature = URL_SAFE_NO_PAD.encode(hmac::sign(&key, signed.as_bytes()));
    json!({ "token": format!("{signed}.{signature}") })
}

/// Opens a WebSocket, and sends a connect request.
pub(crate) fn connect(address: SocketAddr, request: &Value) -> Result<WebSocket> {
    let mut socket = WebSocket::connect(address, "/connection/websocket")?;
    call(&mut socket, "connect", request)?;
    Ok(socket)
}

/// Sends a command, and returns its result. Skips the pushes that come before.
pub(crate) fn call(socket: &mut WebSocket, method: &str, request: &Value) -> Result<Value> {
    socket.send(&json!({ "id": 1, method: request }))?;
    socket.receive_at(&format!("/{method}"))
}

/// Subscribes both clients to a channel, publishes from `sender`, and returns the data that arrives.
pub(crate) fn relay(
    [sender, receiver]: [&mut WebSocket; 2],
    channel: &str,
    data: &Value,
) -> Result<Value> {
    call(receiver, "subscribe", &json!({ "channel": channel }))?;
    call(sender, "subscribe", &json!({ "channel": channel }))?;
    call(sender, "publish", &json!({ "channel": channel, "data": data }))?;
    receiver.receive_at("/push/pub/data")
}
