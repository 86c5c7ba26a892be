//! Webhooks in Pusher's format: they notify an application of what happens in its channels. A signature proves that a
//! request comes from this cluster.
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use serde_json::{Value, json};

use super::App;
use super::app::ChannelKind;
use super::encode::sender_id;
use super::event_data::{data_string, event_name, socket_id};
use orbweb_hooks::webhooks::{LocalEvent, WebhookFormat};
use orbweb_protocol::backend::{BackendEvent, EventKind};
use orbweb_protocol::message::Message;

const KEY: HeaderName = HeaderName::from_static("x-pusher-key");
const SIGNATURE: HeaderName = HeaderName::from_static("x-pusher-signature");

/// The event names for occupied and vacated channels, and for added and removed members. The PHP framework webman uses
/// other names.
const NAMES: [&str; 4] = ["channel_occupied", "channel_vacated", "member_added", "member_removed"];
const WEBMAN_NAMES: [&str; 4] = ["channel_added", "channel_removed", "user_added", "user_removed"];

/// The kinds of webhook that go to one URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebhookKinds {
    /// All events.
    All,
    /// Only events about members.
    Users,
    /// All events except those about members.
    Channels,
}

/// Encodes and signs the webhooks of one app.
#[derive(Debug)]
pub struct PusherFormat {
    app: Arc<App>,
    kinds: WebhookKinds,
    names: [&'static str; 4],
}

impl PusherFormat {
    /// Creates the format for an app's webhooks. `webman` selects webman's event names.
    pub fn new(app: Arc<App>, kinds: WebhookKinds, webman: bool) -> Self {
        Self { app, kinds, names: if webman { WEBMAN_NAMES } else { NAMES } }
    }
}

impl WebhookFormat for PusherFormat {
    fn encode_event(
        &self,
        BackendEvent { kind, .. }: &BackendEvent,
        _time_ms: u64,
    ) -> Option<String> {
        let [occupied, vacated, added, removed] = self.names;
        let (name, channel, user) = match kind {
            EventKind::Occupied { channel } => (occupied, channel, None),
            EventKind::Vacated { channel } => (vacated, channel, None),
            EventKind::Joined { channel, user } => (added, channel, Some(user)),
            EventKind::Left { channel, user } => (removed, channel, Some(user)),
            _ => return None,
        };
        if self.kinds == if user.is_some() { WebhookKinds::Channels } else { WebhookKinds::Users } {
            return None;
        }
        let channel = self.app.pusher_name(channel.as_str())?;
        let mut event = json!({ "name": name, "channel": channel });
        if let Some(user) = user {
            let id =
                self.app.user_id(user).filter(|_| ChannelKind::from_name(&channel).is_presence)?;
            event["user_id"] = id.into();
        }
        Some(event.to_string())
    }

    fn reports_dropped(&self) -> bool {
        false
    }

    fn build_request(&self, events: &Bytes, now_ms: u64) -> (Bytes, HeaderMap) {
        let rest = events.strip_prefix(b"{").unwrap_or_default();
        let body = [format!("{{\"time_ms\":{now_ms},").as_bytes(), rest].concat();
        let signed = [(KEY, self.app.key.clone()), (SIGNATURE, self.app.sign(&body))];
        let headers = signed.into_iter().filter_map(|(name, value)| {
            // The key was validated with the configuration.
            Some((name, HeaderValue::try_from(value).ok()?))
        });
        (body.into(), headers.collect())
    }
}

/// The event for a client that subscribed to an empty cache channel.
pub(super) fn cache_miss(channel: &str) -> LocalEvent {
    local_event("cache_miss", json!({ "name": "cache_miss", "channel": channel }))
}

/// The event for a client that sent an event to the others in a channel.
pub(super) fn client_event(app: &App, channel: &str, message: &Message) -> LocalEvent {
    let mut body = json!({
        "name": "client_event",
        "channel": channel,
        "event": event_name(message),
        "data": data_string(message),
    });
    if let Some(info) = &message.info {
        body["socket_id"] = socket_id(info.client).into();
    }
    if let Some(user) = sender_id(app, channel, message) {
        body["user_id"] = user.into();
    }
    local_event("client_event", body)
}

fn local_event(kind: &'static str, event: Value) -> LocalEvent {
    LocalEvent { kind, json: event.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::tests::app;
    use orbweb_protocol::channel::Channel;

    fn encode(format: &PusherFormat, kind: EventKind) -> Option<String> {
        format.encode_event(&BackendEvent { id: "1".to_owned(), kind, ago_ms: 0 }, 1)
    }

    #[test]
    fn a_webhook_is_signed() {
        let format = PusherFormat::new(Arc::new(app()), WebhookKinds::All, false);
        let (body, headers) = format.build_request(&Bytes::from_static(b"{\"events\":[]}"), 1);
        assert_eq!(body, "{\"time_ms\":1,\"events\":[]}");
        let signature = "1b3578cb5cb4049e1994d556f3145f744b6c2671ab2ae335e7f676e1f96396ec";
        assert_eq!(headers["x-pusher-signature"], signature);
        assert_eq!(headers["x-pusher-key"], "key-1");
    }

    #[test]
    fn only_the_apps_channels_and_users_are_reported() {
        let channel = |name| Channel::parse(name).expect("a name");
        let occupied = |name| EventKind::Occupied { channel: channel(name) };
        let joined =
            |name, user: &str| EventKind::Joined { channel: channel(name), user: user.to_owned() };
        let format = |kinds, webman| PusherFormat::new(Arc::new(app()), kinds, webman);
        let all = format(WebhookKinds::All, false);
        let added = r#"{"channel":"presence-a","name":"member_added","user_id":"7"}"#;
        for (kind, expected) in [
            (occupied("app:a"), Some(r#"{"channel":"a","name":"channel_occupied"}"#)),
            (occupied("chat:a"), None),
            (joined("app:presence-a", "u-7"), Some(added)),
            (joined("app:presence-a", "7"), None),
            (joined("app:private-a", "u-7"), None),
            (EventKind::Online { user: "u-7".to_owned() }, None),
        ] {
            assert_eq!(encode(&all, kind.clone()).as_deref(), expected, "{kind:?}");
        }
        let [users, channels] =
            [WebhookKinds::Users, WebhookKinds::Channels].map(|kinds| format(kinds, true));
        assert!(encode(&users, occupied("app:a")).is_none());
        assert!(
            encode(&users, joined("app:presence-a", "u-7"))
                .is_some_and(|it| it.contains("user_added"))
        );
        assert!(
            encode(&channels, occupied("app:a")).is_some_and(|it| it.contains("channel_added"))
        );
        assert!(encode(&channels, joined("app:presence-a", "u-7")).is_none());
    }
}
