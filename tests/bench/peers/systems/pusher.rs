//! Orbweb clients that speak the Pusher protocol. They publish client events, which require a private channel.
use ring::hmac;
use serde_json::json;

use super::{room_name, upgrade};
use crate::client_pool::{Outgoing, Step};
use crate::frame::{Opcode, client_frame};
use crate::scenario::Member;

const SECRET: &str = "secret-1";
/// The settings of the Pusher app.
pub(super) const CONFIG: &str = r#"
[[pusher.apps]]
id = "1"
key = "key-1"
secret = "secret-1"
namespace = "app"
client_events = true
[namespaces.app]
"#;
/// The text before the socket ID in the server's greeting. `GREETING_SUFFIX` is the text that closes the greeting.
const SOCKET_ID_PREFIX: &str = r#"socket_id\":\""#;
const GREETING_SUFFIX: &str = r#"\"}"}"#;

fn channel(room: usize) -> String {
    format!("private-{}", room_name(room))
}

/// The steps by which a client joins its room.
pub(super) fn handshake(member: &Member) -> Vec<Step> {
    let channel = channel(member.room);
    let subscribe = move |greeting: &[u8]| {
        let greeting = String::from_utf8_lossy(greeting);
        let id = greeting.split_once(SOCKET_ID_PREFIX).and_then(|(_, rest)| rest.split_once('\\'));
        let text = format!("{}:{channel}", id.map_or("", |(id, _)| id));
        let key = hmac::Key::new(hmac::HMAC_SHA256, SECRET.as_bytes());
        let signature = hmac::sign(&key, text.as_bytes());
        let hex: String = signature.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
        let data = json!({ "channel": channel, "auth": format!("key-1:{hex}") });
        let message = json!({ "event": "pusher:subscribe", "data": data }).to_string();
        client_frame(Opcode::Text, message.as_bytes())
    };
    vec![
        upgrade("/app/key-1", None),
        Step { send: vec![].into(), expect: GREETING_SUFFIX.as_bytes() },
        Step {
            send: Outgoing::FromResponse(Box::new(subscribe)),
            expect: b"subscription_succeeded",
        },
    ]
}

/// Encodes the frame that publishes `data` to the other members of the room.
pub(super) fn publish_frame(member: &Member, data: &[u8]) -> Vec<u8> {
    let prefix =
        format!(r#"{{"event":"client-b","channel":"{}","data":"#, channel(member.target_room));
    client_frame(Opcode::Text, &[prefix.as_bytes(), data, b"}"].concat())
}
