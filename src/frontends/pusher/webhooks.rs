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
use orbweb_config::{HookName, PusherApp, PusherWebhook};
use orbweb_hooks::webhooks::{LocalEvent, WebhookFormat};
use orbweb_protocol::backend::{BackendEvent, EventKind};
use orbweb_protocol::message::Message;

const KEY: HeaderName = HeaderName::from_static("x-pusher-key");
const SIGNATURE: HeaderName = HeaderName::from_static("x-pusher-signature");

/// The event names for occupied and vacated channels, and for added and removed members. The PHP framework webman uses
/// other names.
const NAMES: [&str; 4] = ["channel_occupied", "channel_vacated", "member_added", "member_removed"];
const WEBMAN_NAMES: [&str; 4] = ["channel_added", "channel_removed", "user_added", "user_removed"];

/// One receiver of an app's webhooks.
#[derive(Debug, Clone)]
pub(super) struct Webhook {
    config: PusherWebhook,
    /// The name of its queue of local events.
    queue: Arc<str>,
    is_webman: bool,
}

impl Webhook {
    /// The receivers of an app. With `user_webhooks`, only that hook gets the events about members.
    pub(super) fn all_of(app: &PusherApp) -> Vec<Self> {
        let mut all = app.webhooks.0.clone();
        if let Some(mut users) = PusherWebhook::for_all_events(app.user_webhooks.clone()) {
            let is_about_members = |event: &String| event.starts_with("member_");
            for it in &mut all {
                it.events.retain(|event| !is_about_members(event));
            }
            users.events.retain(is_about_members);
            all.push(users);
        }
        let webhook = |(index, config): (usize, PusherWebhook)| {
            let queue = format!("{}:{index}:{}", app.id, config.hook).into();
            Self { config, queue, is_webman: app.webman_names }
        };
        all.into_iter().enumerate().map(webhook).collect()
    }
}

/// Encodes and signs the webhooks of one app for one hook.
#[derive(Debug)]
pub struct PusherFormat {
    app: Arc<App>,
    webhook: Webhook,
}

impl PusherFormat {
    /// The formats of all webhooks of an app.
    pub fn all_of(app: App) -> Vec<Self> {
        let app = Arc::new(app);
        app.webhooks.iter().map(|it| Self { app: app.clone(), webhook: it.clone() }).collect()
    }

    /// The hook that receives the requests.
    pub fn hook(&self) -> &HookName {
        &self.webhook.config.hook
    }

    /// The name of its queue of local events.
    pub fn local_queue(&self) -> Arc<str> {
        self.webhook.queue.clone()
    }
}

impl WebhookFormat for PusherFormat {
    fn encode_event(
        &self,
        BackendEvent { kind, .. }: &BackendEvent,
        _time_ms: u64,
    ) -> Option<String> {
        let (index, channel, user) = match kind {
            EventKind::Occupied { channel } => (0, channel, None),
            EventKind::Vacated { channel } => (1, channel, None),
            EventKind::Joined { channel, user } => (2, channel, Some(user)),
            EventKind::Left { channel, user } => (3, channel, Some(user)),
            _ => return None,
        };
        let Webhook { config, is_webman, .. } = &self.webhook;
        let channel =
            self.app.pusher_name(channel.as_str()).filter(|it| config.wants(NAMES[index], it))?;
        let name = if *is_webman { WEBMAN_NAMES[index] } else { NAMES[index] };
        let mut event = json!({ "name": name, "channel": channel });
        if let Some(user) = user {
            let id =
                self.app.user_id(user).filter(|_| ChannelKind::from_name(&channel).is_presence)?;
            // In webman, IDs are keys of a PHP array, which turns whole numbers into integers.
            let number = id.parse::<i64>().ok().filter(|it| *is_webman && it.to_string() == id);
            event["user_id"] = number.map_or_else(|| id.into(), Value::from);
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

/// Reports a client that subscribed to an empty cache channel.
pub(super) fn report_cache_miss(app: &App, channel: &str) {
    report(app, "cache_miss", channel, |_| json!({}));
}

/// Reports a client that sent an event to the others in a channel.
pub(super) fn report_client_event(app: &App, channel: &str, message: &Message) {
    report(app, "client_event", channel, |config| {
        let text = data_string(message);
        let data = match serde_json::from_str::<Value>(&text) {
            Ok(data) if config.json_data || data.is_string() => data,
            _ => text.into(),
        };
        let mut body = json!({ "event": event_name(message), "data": data });
        if let Some(info) = &message.info {
            body["socket_id"] = socket_id(info.client).into();
        }
        if let Some(user) = sender_id(app, channel, message) {
            body["user_id"] = serde_json::to_value(user).unwrap_or_default();
        }
        body
    });
}

/// Queues an event that only this node knows, for each webhook that wants it.
fn report(app: &App, kind: &'static str, channel: &str, fields: impl Fn(&PusherWebhook) -> Value) {
    for webhook in app.webhooks.iter().filter(|it| it.config.wants(kind, channel)) {
        let mut event = fields(&webhook.config);
        event["name"] = kind.into();
        event["channel"] = channel.into();
        app.local_events.push(&webhook.queue, LocalEvent { kind, json: event.to_string() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::app::tests::app_with;
    use orbweb_protocol::channel::Channel;

    fn formats<const N: usize>(fields: &str) -> [PusherFormat; N] {
        PusherFormat::all_of(app_with("secret-1", fields)).try_into().expect("so many webhooks")
    }

    #[test]
    fn a_webhook_gets_only_the_events_and_channels_that_it_selects() {
        let [format] = formats(
            r#", webhooks = [{ hook = "h", events = ["channel_vacated"], channel_prefix = "a", channel_suffix = "z" }]"#,
        );
        let channel = |name| Channel::parse(name).expect("a name");
        for (name, is_wanted) in [("app:a-z", true), ("app:a-y", false), ("app:b-z", false)] {
            let vacated = encode(&format, EventKind::Vacated { channel: channel(name) });
            assert_eq!(vacated.is_some(), is_wanted, "{name}");
            assert_eq!(encode(&format, EventKind::Occupied { channel: channel(name) }), None);
        }
    }

    fn encode(format: &PusherFormat, kind: EventKind) -> Option<String> {
        format.encode_event(&BackendEvent { id: "1".to_owned(), kind, ago_ms: 0 }, 1)
    }

    #[test]
    fn a_webhook_is_signed() {
        let [format] = formats(r#", webhooks = "h""#);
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
        let [all] = formats(r#", webhooks = "h""#);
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
        let [channels, users] =
            formats(r#", webhooks = "c", user_webhooks = "u", webman_names = true"#);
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
