//! Configuration of Pusher apps. Their clients and backends use the Pusher protocol with this node.
use std::ops::RangeInclusive;
use std::time::Duration;

use toml::{Table, Value};

use super::declaration::declare_settings;
use super::hook::HookName;
use super::secret::SecretString;
use super::size::ByteSize;
use super::value::{Raw, SettingValue, parse_toml_lists};

mod cache;
mod webhooks;

pub use cache::is_cache_channel;
pub use webhooks::{PusherWebhook, PusherWebhooks};

/// All fields of an app.
const FIELDS: [&str; 17] = [
    "id",
    "key",
    "secret",
    "namespace",
    "client_events",
    "allowed_origins",
    "connections_max",
    "user_prefix",
    "webhooks",
    "user_webhooks",
    "webman_names",
    "public_client_events",
    "activity_timeout",
    "batch_max",
    "event_channels_max",
    "event_name_max",
    "user_info_max",
];
/// Maximum length of an id or key in bytes. Other servers generate 20 to 40.
const CREDENTIAL_BYTES_MAX: usize = 128;
/// Maximum length of a secret in bytes.
const SECRET_BYTES_MAX: usize = 1024;

/// One app.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PusherApp {
    /// The app id, which is part of the URLs that backends call.
    pub id: String,
    /// The public app key.
    pub key: String,
    /// The application's signing secret.
    pub secret: SecretString,
    /// The namespace of the app's channels.
    pub namespace: String,
    /// Whether clients may send events to each other.
    pub client_events: bool,
    /// Whether they may also do so in public and encrypted channels, as with Reverb and soketi.
    pub public_client_events: bool,
    /// How long a client waits for a message before it sends a ping; `None` = a little longer than the node's pings.
    pub activity_timeout: Option<Duration>,
    /// The limits of its requests and members.
    pub limits: PusherLimits,
    /// Web origins or host names that may connect. If empty, `client.allowed_origins` applies; if that is empty too, all may.
    pub allowed_origins: Vec<String>,
    /// Maximum number of the app's connections per node; 0 = no limit.
    pub connections_max: u32,
    /// The prefix of the app's user ids within the cluster.
    pub user_prefix: String,
    /// The hooks that receive the app's webhooks.
    pub webhooks: PusherWebhooks,
    /// The hook that receives webhooks about users; none = the same as `webhooks`.
    pub user_webhooks: HookName,
    /// Whether webhooks use the event names of webman/push, a Pusher-compatible PHP server.
    pub webman_names: bool,
}

/// The limits of an app. Reverb has none of them, so the defaults are far above Pusher's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PusherLimits {
    /// Events in a batch.
    pub batch_max: usize,
    /// Channels of one event.
    pub event_channels_max: usize,
    /// Bytes of an event's name, which must fit into the tags of a publication.
    pub event_name_max: usize,
    /// The size of a member's `user_info`. Every member of a channel receives that of all others.
    pub user_info_max: ByteSize,
}

/// The list of all apps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PusherApps(pub Vec<PusherApp>);

declare_settings! {
    /// The `[pusher]` settings.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct PusherConfig in "pusher." {
        /// Apps whose clients and backends [use the Pusher protocol](../recipes/from-pusher.md), such as Laravel Echo. Each is a
        /// `[[pusher.apps]]` table with `id`, `key`, `secret` and the `namespace` of its channels. Optional fields
        /// are listed in [the guide](pusher.md#fields-of-an-app). Must be
        /// the same on all nodes. Default: none.
        pub apps: PusherApps => contains_secrets, reloadable, cluster_wide;
        /// A prefix for the paths of the Pusher protocol and its health checks, such as /live: Reverb's
        /// `REVERB_SERVER_PATH`, or soketi's `pathPrefix`. Must be the same on all nodes. Default: none.
        pub path_prefix: String =>
            allowed("a path that begins with / and has only letters, digits and - . _ ~ /"),
            check(|path| is_path_prefix(path)), reloadable, cluster_wide;
    }
}

/// Whether a Pusher channel name needs a signature. Pusher's prefixes end with a dash, but Reverb's don't, so its
/// applications rely on names such as `private.orders` being protected.
pub fn is_signed_channel(name: &str) -> bool {
    name.starts_with("private") || is_presence_channel(name)
}

/// Whether a Pusher channel name is that of a presence channel.
pub fn is_presence_channel(name: &str) -> bool {
    name.starts_with("presence")
}

fn is_path_prefix(path: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~/".contains(&byte);
    path.is_empty() || (path.starts_with('/') && path.bytes().all(is_allowed))
}

impl SettingValue for PusherApps {
    const ALLOWED: &'static str =
        "a list of apps, each a table with `id`, `key`, `secret` and `namespace`";

    fn read(raw: Raw<'_>) -> Option<Self> {
        parse_apps(raw).ok()
    }

    fn show(&self) -> Option<Value> {
        Some(Value::Array(self.0.iter().map(|app| Value::Table(app.to_masked_toml())).collect()))
    }
}

/// A hint for a rejected list of apps. It contains no secret.
pub(super) fn hint(raw: Raw<'_>) -> Option<String> {
    parse_apps(raw).err()
}

fn parse_apps(raw: Raw<'_>) -> Result<PusherApps, String> {
    let parsed;
    let entries = match raw {
        Raw::Text(text) if text.trim().is_empty() => return Ok(PusherApps::default()),
        Raw::Text(text) => {
            parsed = parse_toml_lists(text).ok_or("it isn't a TOML array")?;
            &parsed
        }
        Raw::Toml(Value::Array(entries)) => entries,
        Raw::Toml(_) => return Err("each app begins with the line [[pusher.apps]]".to_owned()),
    };
    let mut apps: Vec<PusherApp> = Vec::new();
    for (index, entry) in (1..).zip(entries) {
        let app =
            entry.as_table().ok_or("it isn't a table".to_owned()).and_then(PusherApp::from_table);
        let app = app.map_err(|reason| format!("app {index}: {reason}"))?;
        if let Some(other) = apps.iter().find(|other| other.id == app.id || other.key == app.key) {
            return Err(format!("app {index} has the id or the key of the app {:?}", other.id));
        }
        apps.push(app);
    }
    Ok(PusherApps(apps))
}

impl PusherApp {
    fn from_table(table: &Table) -> Result<Self, String> {
        if let Some(other) = table.keys().find(|key| !FIELDS.contains(&key.as_str())) {
            return Err(format!("it has no field `{other}`, only `{}`", FIELDS.join("`, `")));
        }
        let text = |name: &str| match table.get(name) {
            Some(Value::Integer(number)) => Some(number.to_string()),
            value => value.and_then(Value::as_str).map(str::to_owned),
        };
        let required_string = |name: &str| {
            let is_valid = |text: &String| {
                let printable = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':');
                printable && (1..=CREDENTIAL_BYTES_MAX).contains(&text.len())
            };
            text(name).filter(is_valid).ok_or_else(|| {
                format!("`{name}` must be 1 to {CREDENTIAL_BYTES_MAX} printable characters without spaces and colons")
            })
        };
        let key = required_string("key")?;
        if key.contains(['/', '?', '#', '%']) {
            return Err("`key` is part of URLs, and can't contain / ? # %".to_owned());
        }
        let secret = text("secret").filter(|secret| {
            (1..=SECRET_BYTES_MAX).contains(&secret.len()) && !secret.contains(char::is_control)
        });
        let secret = secret.ok_or_else(|| {
            format!("`secret` must be 1 to {SECRET_BYTES_MAX} bytes without control characters")
        })?;
        let seconds = Duration::from_secs;
        Ok(Self {
            id: required_string("id")?,
            secret: SecretString::new(&secret),
            public_client_events: field(table, "public_client_events")?,
            activity_timeout: bounded(table, "activity_timeout", seconds(1)..=seconds(3600))?,
            limits: PusherLimits {
                batch_max: bounded(table, "batch_max", 1..=10_000)?.unwrap_or(1_000),
                event_channels_max: bounded(table, "event_channels_max", 1..=10_000)?
                    .unwrap_or(10_000),
                event_name_max: bounded(table, "event_name_max", 1..=4_000)?.unwrap_or(1_024),
                user_info_max: bounded(table, "user_info_max", ByteSize(1)..=ByteSize(64 << 10))?
                    .unwrap_or(ByteSize(16 << 10)),
            },
            namespace: required_string("namespace")?,
            client_events: field(table, "client_events")?,
            allowed_origins: field(table, "allowed_origins")?,
            connections_max: field(table, "connections_max")?,
            user_prefix: field(table, "user_prefix")?,
            webhooks: table
                .get("webhooks")
                .map(PusherWebhooks::parse)
                .transpose()?
                .unwrap_or_default(),
            user_webhooks: field(table, "user_webhooks")?,
            webman_names: field(table, "webman_names")?,
            key,
        })
    }

    fn to_masked_toml(&self) -> Table {
        let mut table = Table::new();
        for (name, value) in [
            ("id", self.id.show()),
            ("key", self.key.show()),
            ("secret", self.secret.show()),
            ("namespace", self.namespace.show()),
            ("client_events", self.client_events.show()),
            ("allowed_origins", self.allowed_origins.show()),
            ("connections_max", self.connections_max.show()),
            ("user_prefix", self.user_prefix.show()),
            ("webhooks", self.webhooks.show()),
            ("user_webhooks", self.user_webhooks.show()),
            ("webman_names", self.webman_names.show()),
            ("public_client_events", self.public_client_events.show()),
            ("activity_timeout", self.activity_timeout.show()),
            ("batch_max", self.limits.batch_max.show()),
            ("event_channels_max", self.limits.event_channels_max.show()),
            ("event_name_max", self.limits.event_name_max.show()),
            ("user_info_max", self.limits.user_info_max.show()),
        ] {
            table.extend(value.map(|value| (name.to_owned(), value)));
        }
        table
    }

    /// What the names of the app's channels begin with in the cluster.
    pub fn channel_prefix(&self) -> String {
        format!("{}:", self.namespace)
    }

    /// Whether the app has a hook for its webhooks.
    pub fn has_webhooks(&self) -> bool {
        !self.webhooks.0.is_empty() || self.user_webhooks.get().is_some()
    }

    /// `allowed_origins` as origin patterns. As in Reverb, a host name stands for that host with any scheme and port.
    pub fn origins(&self) -> Vec<String> {
        let patterns = |entry: &String| {
            let mut patterns = Vec::new();
            let is_host = !entry.contains("://") && entry != "*" && entry != "null";
            if is_host {
                let has_port = entry.rsplit(']').next().is_some_and(|rest| rest.contains(':'));
                let port = if has_port { "" } else { ":*" };
                patterns
                    .extend(["http", "https"].map(|scheme| format!("{scheme}://{entry}{port}")));
            }
            if !is_host || entry.starts_with('*') {
                patterns.push(entry.clone());
            }
            patterns
        };
        self.allowed_origins.iter().flat_map(patterns).collect()
    }
}

/// Parses an optional field whose value must be in a range.
fn bounded<T: SettingValue + PartialOrd>(
    table: &Table,
    name: &str,
    range: RangeInclusive<T>,
) -> Result<Option<T>, String> {
    let Some(value) = table.get(name) else { return Ok(None) };
    let show = |bound: &T| bound.show().map(|it| it.to_string()).unwrap_or_default();
    match T::read(Raw::Toml(value)) {
        Some(value) if range.contains(&value) => Ok(Some(value)),
        _ => Err(format!("`{name}` must be from {} to {}", show(range.start()), show(range.end()))),
    }
}

/// Parses an optional field.
fn field<T: SettingValue + Default>(table: &Table, name: &str) -> Result<T, String> {
    let Some(value) = table.get(name) else { return Ok(T::default()) };
    T::read(Raw::Toml(value)).ok_or_else(|| format!("`{name}` must be {}", T::ALLOWED))
}
