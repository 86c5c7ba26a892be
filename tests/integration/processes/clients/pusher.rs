//! A browser client and a backend that speak the Pusher protocol.
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

use anyhow::Result;
use md5::{Digest as _, Md5};
use ring::hmac;
use serde_json::{Value, json};

use super::websocket::WebSocket;
use super::{MessageSource as _, http};

/// The app to which these clients belong.
pub(crate) const SETTINGS: &str = r#"
pusher.apps = [{ id = "1", key = "key", secret = "secret-of-the-pusher-app", namespace = "chat" }]
"#;
const SECRET: &[u8] = b"secret-of-the-pusher-app";

pub(crate) struct Subscriber(WebSocket);

impl Subscriber {
    pub(crate) fn subscribe(address: SocketAddr, channel: &str) -> Result<Self> {
        let mut subscriber = Self(WebSocket::connect(address, "/app/key?protocol=7")?);
        subscriber.wait_for_event("pusher:connection_established")?;
        subscriber
            .0
            .send(&json!({ "event": "pusher:subscribe", "data": { "channel": channel } }))?;
        subscriber.wait_for_event("pusher_internal:subscription_succeeded")?;
        Ok(subscriber)
    }

    /// Waits for an event, and returns its data, which is JSON in a string.
    pub(crate) fn wait_for_event(&mut self, name: &str) -> Result<Value> {
        loop {
            let message = self.0.receive()?;
            if message["event"] == name {
                return Ok(serde_json::from_str(message["data"].as_str().unwrap_or("null"))?);
            }
        }
    }
}

/// Triggers an event with a signed request.
pub(crate) fn trigger(address: SocketAddr, channel: &str, name: &str, data: &Value) -> Result<()> {
    let body = json!({ "channel": channel, "name": name, "data": data.to_string() });
    let (now, md5) = (UNIX_EPOCH.elapsed()?.as_secs(), hex(&Md5::digest(body.to_string())));
    let path = "/apps/1/events";
    let query = format!("auth_key=key&auth_timestamp={now}&auth_version=1.0&body_md5={md5}");
    let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET);
    let signature = hex(hmac::sign(&key, format!("POST\n{path}\n{query}").as_bytes()).as_ref());
    http::post(address, &format!("{path}?{query}&auth_signature={signature}"), &body).map(drop)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
