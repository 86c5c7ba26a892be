//! A Pusher app: the key and secret that an application shares with this cluster, and the mapping of its channel names
//! and user IDs to the cluster's.
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use ring::hmac;

use orbweb_config::{
    Channels, PusherApp, PusherLimits, is_cache_channel, is_presence_channel, is_signed_channel,
};
use orbweb_gateway::Origins;
use orbweb_hooks::webhooks::LocalEvents;
use orbweb_protocol::channel::{CHANNEL_BYTES_MAX, Channel};

use super::webhooks::Webhook;

/// The prefix of the channel that reaches all clients of a user. The user's ID follows it.
pub(super) const USER_CHANNEL_PREFIX: &str = "#server-to-user-";

/// One configured Pusher app.
#[derive(Debug)]
pub struct App {
    pub(super) id: Arc<str>,
    pub(super) key: String,
    secret: hmac::Key,
    /// Derived from the secret, so that nothing that the application signs for a client is a ticket.
    ticket_key: hmac::Key,
    /// The namespace of its channels, including the colon.
    pub(super) prefix: String,
    /// The prefix of its users' IDs in the cluster.
    pub(super) user_prefix: String,
    /// Whether clients may send events to the other subscribers of a channel.
    pub(super) client_events: bool,
    /// Whether they may also do so in public and encrypted channels.
    pub(super) public_client_events: bool,
    /// How long a client waits for a message before it sends a ping, if the app sets that.
    pub(super) activity_timeout: Option<Duration>,
    pub(super) limits: PusherLimits,
    /// Whether its namespace supports presence channels.
    pub(super) has_presence: bool,
    /// Whether its namespace keeps a history.
    pub(super) has_history: bool,
    pub(super) origins: Origins,
    /// Maximum number of its connections on this node; 0 = no limit.
    pub(super) connections_max: u32,
    pub(super) webhooks: Vec<Webhook>,
    /// The queues for webhook events that only this node knows.
    pub(super) local_events: LocalEvents,
}

/// All apps of this node.
#[derive(Debug)]
pub struct Apps {
    pub(super) all: Vec<Arc<App>>,
    /// The prefix of all paths, without a trailing slash.
    pub(super) path_prefix: String,
}

impl Apps {
    /// Collects the apps; `None` if there are none.
    pub fn new(apps: impl IntoIterator<Item = App>, path_prefix: &str) -> Option<Arc<Self>> {
        let all: Vec<_> = apps.into_iter().map(Arc::new).collect();
        let path_prefix = path_prefix.trim_end_matches('/').to_owned();
        (!all.is_empty()).then(|| Arc::new(Self { all, path_prefix }))
    }

    pub(super) fn by_key(&self, key: &str) -> Option<&Arc<App>> {
        self.all.iter().find(|app| app.key == key)
    }
}

/// The kind of a channel, which the prefix of its name determines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChannelKind {
    /// Subscribing requires a signature.
    pub(super) needs_auth: bool,
    /// A presence channel: subscribers see who is present.
    pub(super) is_presence: bool,
    /// A cache channel: a new subscriber gets the last event.
    pub(super) is_cache: bool,
}

impl ChannelKind {
    pub(super) fn from_name(name: &str) -> Self {
        Self {
            needs_auth: is_signed_channel(name),
            is_presence: is_presence_channel(name),
            is_cache: is_cache_channel(name),
        }
    }
}

impl App {
    /// Creates an app from its configuration. `origins` are the web origins that may connect.
    pub fn new(app: &PusherApp, channels: &Channels, origins: Origins) -> Self {
        let options = channels.namespaces.get(&app.namespace);
        let secret = hmac::Key::new(hmac::HMAC_SHA256, app.secret.expose().as_bytes());
        Self {
            id: (*app.id).into(),
            key: app.key.clone(),
            ticket_key: hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&secret, b"tickets").as_ref()),
            secret,
            prefix: app.channel_prefix(),
            user_prefix: app.user_prefix.clone(),
            client_events: app.client_events,
            public_client_events: app.public_client_events,
            activity_timeout: app.activity_timeout,
            limits: app.limits,
            has_presence: options.is_some_and(|it| it.presence && it.join_leave),
            has_history: options.is_some_and(|it| it.options().is_stream()),
            origins,
            connections_max: app.connections_max,
            webhooks: Webhook::all_of(app),
            local_events: LocalEvents::default(),
        }
    }

    /// Makes the app's webhooks also report the events that only this node knows.
    pub fn with_local_events(self, local_events: &LocalEvents) -> Self {
        Self { local_events: local_events.clone(), ..self }
    }

    /// Maps a Pusher channel name to the cluster's channel.
    pub(super) fn channel(&self, name: &str) -> Result<Channel, String> {
        let max = CHANNEL_BYTES_MAX - self.prefix.len();
        if !(1..=max).contains(&name.len())
            || name.starts_with('#')
            || name.contains(char::is_control)
        {
            return Err(format!(
                "a channel name must have 1 to {max} bytes, no control characters and no leading #"
            ));
        }
        Channel::parse(&format!("{}{name}", self.prefix)).map_err(|error| error.to_string())
    }

    /// Maps a channel to its Pusher name; `None` if it doesn't belong to this app.
    pub(super) fn pusher_name<'a>(&self, channel: &'a str) -> Option<Cow<'a, str>> {
        if let Some(name) = channel.strip_prefix(&*self.prefix) {
            return Some(name.into());
        }
        let user = Channel::parse(channel).ok()?.inbox_user_id()?;
        Some(format!("{USER_CHANNEL_PREFIX}{}", self.user_id(&user)?).into())
    }

    /// Maps a Pusher user ID to the cluster's user.
    pub(super) fn cluster_user(&self, id: &str) -> String {
        format!("{}{id}", self.user_prefix)
    }

    /// Maps a user of the cluster to its Pusher ID; `None` if it doesn't belong to this app.
    pub(super) fn user_id<'a>(&self, user: &'a str) -> Option<&'a str> {
        user.strip_prefix(&*self.user_prefix).filter(|id| !id.is_empty())
    }

    /// Prepends the app's namespace to a prefix of channel names.
    pub(super) fn prefixed(&self, prefix: &str) -> String {
        format!("{}{prefix}", self.prefix)
    }

    /// Signs a message to the application.
    pub(super) fn sign(&self, body: &[u8]) -> String {
        sign(&self.secret, body)
    }

    pub(super) fn sign_ticket(&self, text: &str) -> String {
        sign(&self.ticket_key, text.as_bytes())
    }

    pub(super) fn verify_ticket(&self, text: &str, signature: &str) -> bool {
        verify(&self.ticket_key, text, signature)
    }

    /// Verifies `KEY:SIGNATURE` for a string. The signature is compared in constant time.
    pub(super) fn verify_auth(&self, text: &str, auth: &str) -> bool {
        let signature = auth.split_once(':').filter(|(key, _)| *key == self.key);
        signature.is_some_and(|(_, signature)| self.verify_signature(text, signature))
    }

    /// Verifies a signature that has no `KEY:` prefix.
    pub(super) fn verify_signature(&self, text: &str, signature: &str) -> bool {
        verify(&self.secret, text, signature)
    }
}

/// The signature of some bytes, in hexadecimal digits.
fn sign(key: &hmac::Key, bytes: &[u8]) -> String {
    hmac::sign(key, bytes).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Compares a signature in constant time.
fn verify(key: &hmac::Key, text: &str, signature: &str) -> bool {
    from_hex(signature).is_some_and(|it| hmac::verify(key, text.as_bytes(), &it).is_ok())
}

/// Decodes a hexadecimal string.
fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    let pairs = digits.as_bytes().chunks(2);
    pairs.map(|pair| Some(digit(pair.first()?)? << 4 | digit(pair.get(1)?)?)).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use orbweb_config::value::{Raw, SettingValue as _};
    use orbweb_config::{Namespace, PusherApps};

    /// An app with the key and secret of the test vectors.
    pub(crate) fn app() -> App {
        app_with("secret-1", "")
    }

    /// `fields` are further fields of the app's inline table, each after a comma.
    pub(crate) fn app_with(secret: &str, fields: &str) -> App {
        let table = format!(
            r#"[{{ id = 1, key = "key-1", secret = "{secret}", namespace = "app", client_events = true, user_prefix = "u-"{fields} }}]"#
        );
        let app = PusherApps::read(Raw::Text(&table)).expect("an app").0.remove(0);
        let namespace = Namespace {
            presence: true,
            join_leave: true,
            history_size: 1,
            history_ttl: Duration::from_secs(60),
            ..Namespace::default()
        };
        let namespaces = [("app".to_owned(), namespace)].into();
        App::new(&app, &Channels { namespaces, ..Channels::default() }, Origins::Any)
    }

    #[test]
    fn signatures_are_compatible_with_other_servers() {
        let app = app();
        for (text, signature) in [
            (
                "1234.5678:private-a",
                "9ef040d8987af0c57875645b3e8af98857f278ec214eb5eb03490957fe3b62c8",
            ),
            (
                "1234.5678:presence-a:{\"user_id\":\"7\"}",
                "0f88407cffc25516cb40099cab375bb710cedbe9b1ec43b2d1132f0d0eca7f83",
            ),
            (
                "1234.5678::user::{\"id\":\"7\"}",
                "f3f7cb36188161510a0785bdb6c479800fe58c20e73986eced90c9246a517d9d",
            ),
        ] {
            assert!(app.verify_auth(text, &format!("key-1:{signature}")), "{text}");
            assert!(!app.verify_auth(text, &format!("key-2:{signature}")), "{text}");
            assert!(!app.verify_auth(text, &format!("key-1:{}", signature.replace('9', "8"))));
        }
        for invalid in ["", ":", "key-1", "key-1:", "key-1:9ef", "key-1:ö", "key-1:zz"] {
            assert!(!app.verify_auth("1234.5678:private-a", invalid), "{invalid}");
        }
    }

    #[test]
    fn channel_names_and_user_ids_are_mapped() {
        let app = app();
        let channel = app.channel("presence-a@b=c").expect("a name");
        assert_eq!(channel.as_str(), "app:presence-a@b=c");
        assert_eq!(app.pusher_name(channel.as_str()).as_deref(), Some("presence-a@b=c"));
        assert_eq!(
            [app.user_id("u-7"), app.user_id("7"), app.user_id("u-")],
            [Some("7"), None, None]
        );
        let inbox = Channel::inbox("u-a,b").expect("a user");
        assert_eq!(app.pusher_name(inbox.as_str()).as_deref(), Some("#server-to-user-a,b"));
        assert_eq!(app.pusher_name("chat:lobby"), None);
        let long = "a".repeat(252);
        for valid in ["a b", "a:b", "房间1", "1001", &long[1..]] {
            assert!(app.channel(valid).is_ok(), "{valid}");
        }
        for invalid in ["", "a\nb", "#a", &long] {
            assert!(app.channel(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_prefix_determines_the_channel_kind() {
        for (name, expected) in [
            ("news", [false, false, false]),
            ("cache-news", [false, false, true]),
            ("private-a", [true, false, false]),
            ("private-cache-a", [true, false, true]),
            ("private-encrypted-a", [true, false, false]),
            ("private-encrypted-cache-a", [true, false, true]),
            ("presence-a", [true, true, false]),
            ("presence-cache-a", [true, true, true]),
            ("private.orders", [true, false, false]),
            ("privateer", [true, false, false]),
            ("presence.room", [true, true, false]),
            ("my-private-a", [false, false, false]),
        ] {
            let ChannelKind { needs_auth, is_presence, is_cache } = ChannelKind::from_name(name);
            assert_eq!([needs_auth, is_presence, is_cache], expected, "{name}");
        }
    }
}
