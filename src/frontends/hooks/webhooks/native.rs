//! Orbweb's own JSON format for webhook events.
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use serde_json::value::RawValue;

use super::WebhookFormat;
use orbweb_protocol::backend::{BackendEvent, EventFilter, EventKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Message;
use orbweb_protocol::payload::BINARY_MARKER;

/// Encodes events in Orbweb's own format. The field selects the events that the backend wants.
#[derive(Debug)]
pub struct NativeFormat(pub EventFilter);

impl WebhookFormat for NativeFormat {
    fn encode_event(&self, event: &BackendEvent, time_ms: u64) -> Option<String> {
        let BackendEvent { id, kind, .. } = event;
        let item = || EventJson { id, time_ms, kind: kind.clone().into() };
        self.0
            .matches(kind)
            .then(|| serde_json::to_string(&item()).expect("strings and numbers always serialize"))
    }

    fn reports_dropped(&self) -> bool {
        true
    }
}

#[derive(Serialize)]
struct EventJson<'a> {
    id: &'a str,
    time_ms: u64,
    #[serde(flatten)]
    kind: EventPayload,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
enum EventPayload {
    Online { user: String },
    Offline { user: String },
    Connected { user: String, client: String },
    Disconnected { user: String, client: String },
    Occupied { channel: String },
    Vacated { channel: String },
    Joined { channel: String, user: String },
    Left { channel: String, user: String },
    Published(PublishedMessage),
    Undelivered(PublishedMessage),
    Dropped { count: u64 },
}

/// A publication, with the field names of the server API.
#[derive(Serialize)]
struct PublishedMessage {
    channel: String,
    offset: u64,
    epoch: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    b64data: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tags: BTreeMap<String, String>,
}

impl PublishedMessage {
    fn new(channel: &Channel, position: Position, message: &Message) -> Self {
        // Payloads are stored as JSON. A binary payload is stored as a string with its base64 encoding.
        let json = serde_json::from_slice::<Box<RawValue>>(&message.data).ok();
        let is_json = !message.data.starts_with(BINARY_MARKER);
        let info = message.info.as_ref();
        Self {
            channel: channel.to_string(),
            offset: position.offset,
            epoch: position.epoch.to_string(),
            user: info.map(|info| info.user.clone()),
            client: info.map(|info| info.client.to_string()),
            data: json.clone().filter(|_| is_json),
            b64data: json.filter(|_| !is_json),
            tags: message.tags.clone(),
        }
    }
}

impl From<EventKind> for EventPayload {
    fn from(kind: EventKind) -> Self {
        match kind {
            EventKind::Online { user } => Self::Online { user },
            EventKind::Offline { user } => Self::Offline { user },
            EventKind::Connected { user, client } => {
                Self::Connected { user, client: client.to_string() }
            }
            EventKind::Disconnected { user, client } => {
                Self::Disconnected { user, client: client.to_string() }
            }
            EventKind::Published { channel, position, message } => {
                Self::Published(PublishedMessage::new(&channel, position, &message))
            }
            EventKind::Undelivered { user, position, message } => {
                let inbox = Channel::inbox(&user).expect("the id comes from an inbox");
                let message = PublishedMessage::new(&inbox, position, &message);
                Self::Undelivered(PublishedMessage {
                    user: Some(user.into()),
                    client: None,
                    ..message
                })
            }
            EventKind::Occupied { channel } => Self::Occupied { channel: channel.to_string() },
            EventKind::Vacated { channel } => Self::Vacated { channel: channel.to_string() },
            EventKind::Joined { channel, user } => {
                Self::Joined { channel: channel.to_string(), user }
            }
            EventKind::Left { channel, user } => Self::Left { channel: channel.to_string(), user },
            EventKind::Dropped { count } => Self::Dropped { count },
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use orbweb_protocol::ids::{ClientId, StreamEpoch};
    use orbweb_protocol::message::ClientInfo;
    use orbweb_protocol::payload::Payload;

    #[test]
    fn publications_keep_their_original_payload() {
        let json = |data, info| {
            let message = Arc::new(Message { data, info, ..Message::default() });
            let channel = Channel::parse("chat:a").expect("a name");
            let position = Position { epoch: StreamEpoch::NONE, offset: 3 };
            let kind = EventPayload::from(EventKind::Published { channel, position, message });
            let mut json = serde_json::to_value(kind).expect("strings and numbers");
            assert!(json.as_object_mut().and_then(|it| it.remove("epoch")).is_some());
            json
        };
        let (user, client) = ("bob".into(), ClientId(10));
        let (conn_info, chan_info) = (Bytes::new(), Bytes::new());
        let bob = ClientInfo { user, client, conn_info, chan_info };
        assert_eq!(
            json(r#"{"text": "hi"}"#.into(), Some(bob)),
            serde_json::json!({
                "type": "published", "channel": "chat:a", "offset": 3,
                "user": "bob", "client": "0000000000000000000000000000000a", "data": {"text": "hi"},
            })
        );
        let bytes = Payload::Bytes(b"\x08\x01").to_internal().expect("a short payload");
        let encoded = json(bytes, None);
        assert_eq!((encoded.get("data"), &encoded["b64data"]), (None, &"CAE=".into()));
    }
}
