//! An app: the key and the secret that an application shares with this cluster, and the names of its channels and users
//! here.
use std::borrow::Cow;
use std::sync::Arc;

use ring::hmac;

use crate::config::{Channels, PusherApp};
use crate::gateway::Origins;
use crate::hooks::webhooks::{LocalEvent, LocalEvents};
use crate::protocol::channel::Channel;

/// Longest name of a channel, as in soketi. Pusher has 164.
pub(super) const NAME_BYTES_MAX: usize = 200;
/// The channel by which an application reaches the clients of a user, before the user's id.
pub(super) const USER_CHANNEL_PREFIX: &str = "#server-to-user-";

/// See the module.
#[derive(Debug)]
pub struct App {
    pub(super) id: Arc<str>,
    pub(super) key: String,
    secret: hmac::Key,
    /// The namespace of its channels, with the colon.
    prefix: String,
    /// The beginning of its users' ids.
    user_prefix: String,
    pub(super) client_events: bool,
    /// Whether its namespace lets subscribers know who is there.
    pub(super) has_presence: bool,
    /// Whether its namespace keeps publications.
    pub(super) has_history: bool,
    pub(super) origins: Origins,
    /// Its connections at this node; 0 = no limit.
    pub(super) connections_max: u32,
    /// Takes events for its webhooks, if it has any.
    local_events: Option<LocalEvents>,
}

/// The rules that the beginning of a channel's name sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ChannelKind {
    /// Clients need a signature.
    pub(super) needs_auth: bool,
    /// Subscribers know who is there.
    pub(super) is_presence: bool,
    /// A new subscriber gets the last event.
    pub(super) is_cache: bool,
}

impl ChannelKind {
    pub(super) fn from_name(name: &str) -> Self {
        let strip = |prefix| name.strip_prefix(prefix);
        let (private, presence) = (strip("private-"), strip("presence-"));
        let rest = private.map(|rest| rest.strip_prefix("encrypted-").unwrap_or(rest));
        let rest = rest.or(presence).unwrap_or(name);
        Self {
            needs_auth: private.is_some() || presence.is_some(),
            is_presence: presence.is_some(),
            is_cache: rest.starts_with("cache-"),
        }
    }
}

impl App {
    /// An app as the operator has written it. `origins`: the pages that may connect.
    pub fn new(app: &PusherApp, channels: &Channels, origins: Origins) -> Self {
        let options = channels.namespaces.get(&app.namespace);
        Self {
            id: (*app.id).into(),
            key: app.key.clone(),
            secret: hmac::Key::new(hmac::HMAC_SHA256, app.secret.expose().as_bytes()),
            prefix: format!("{}:", app.namespace),
            user_prefix: app.user_prefix.clone(),
            client_events: app.client_events,
            has_presence: options.is_some_and(|it| it.presence && it.join_leave),
            has_history: options.is_some_and(|it| it.options().is_stream()),
            origins,
            connections_max: app.connections_max,
            local_events: None,
        }
    }

    /// The same app, whose webhooks also tell what only this node knows.
    pub fn with_local_events(self, local_events: &LocalEvents) -> Self {
        Self { local_events: Some(local_events.clone()), ..self }
    }

    /// Tells the application something by a webhook.
    pub(super) fn emit(&self, event: impl FnOnce() -> LocalEvent) {
        if let Some(local_events) = &self.local_events {
            local_events.push(&self.id, event());
        }
    }

    /// The channel of this name.
    pub(super) fn channel(&self, name: &str) -> Result<Channel, String> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-=@,.;".contains(&byte);
        let invalid = || {
            format!(
                "the name of a channel has 1 to {NAME_BYTES_MAX} letters, digits and signs of _ - = @ , . ;"
            )
        };
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(invalid());
        }
        Channel::parse(&format!("{}{name}", self.prefix)).map_err(|error| error.to_string())
    }

    /// The name that clients know; `None` if the channel isn't one of this app.
    pub(super) fn pusher_name<'a>(&self, channel: &'a str) -> Option<Cow<'a, str>> {
        if let Some(name) = channel.strip_prefix(&*self.prefix) {
            return Some(name.into());
        }
        let user = Channel::parse(channel).ok()?.inbox_user_id()?;
        Some(format!("{USER_CHANNEL_PREFIX}{}", self.user_id(&user)?).into())
    }

    /// The user with this id, as the cluster knows it.
    pub(super) fn cluster_user(&self, id: &str) -> String {
        format!("{}{id}", self.user_prefix)
    }

    /// The id of a user of the cluster; `None` if it isn't one of this app.
    pub(super) fn user_id<'a>(&self, user: &'a str) -> Option<&'a str> {
        user.strip_prefix(&*self.user_prefix).filter(|id| !id.is_empty())
    }

    /// The pattern for the names of all channels that begin so.
    pub(super) fn prefixed(&self, prefix: &str) -> String {
        format!("{}{prefix}", self.prefix)
    }

    /// The signature of a message to the application.
    pub(super) fn sign(&self, body: &[u8]) -> String {
        let signature = hmac::sign(&self.secret, body);
        signature.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Whether `KEY:SIGNATURE` is right for a text. The time that this takes tells nothing about the right one.
    pub(super) fn verify_auth(&self, text: &str, auth: &str) -> bool {
        let signature = auth.split_once(':').filter(|(key, _)| *key == self.key);
        signature.is_some_and(|(_, signature)| self.verify_signature(text, signature))
    }

    /// The same for a signature alone.
    pub(super) fn verify_signature(&self, text: &str, signature: &str) -> bool {
        from_hex(signature).is_some_and(|signature| {
            hmac::verify(&self.secret, text.as_bytes(), &signature).is_ok()
        })
    }
}

/// The bytes of hexadecimal digits.
fn from_hex(digits: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).map(|digit| digit as u8);
    let pairs = digits.as_bytes().chunks(2);
    pairs.map(|pair| Some(digit(pair.first()?)? << 4 | digit(pair.get(1)?)?)).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::config::{HookName, Namespace, SecretString};

    /// An app with the key and the secret of the examples.
    pub(in crate::pusher) fn app() -> App {
        app_with("secret-1")
    }

    pub(in crate::pusher) fn app_with(secret: &str) -> App {
        let app = PusherApp {
            id: "1".to_owned(),
            key: "key-1".to_owned(),
            secret: SecretString::new(secret),
            namespace: "app".to_owned(),
            client_events: true,
            allowed_origins: Vec::new(),
            connections_max: 0,
            user_prefix: "u-".to_owned(),
            webhooks: HookName::default(),
            user_webhooks: HookName::default(),
            webman_names: false,
        };
        let namespace = Namespace {
            presence: true,
            join_leave: true,
            history_size: 1,
            history_ttl: std::time::Duration::from_secs(60),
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
        let long = "a".repeat(NAME_BYTES_MAX + 1);
        for invalid in ["", "a b", "a:b", "#a", "é", &long] {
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
            ("privateer", [false, false, false]),
        ] {
            let ChannelKind { needs_auth, is_presence, is_cache } = ChannelKind::from_name(name);
            assert_eq!([needs_auth, is_presence, is_cache], expected, "{name}");
        }
    }
}
