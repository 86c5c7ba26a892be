//! Configuration of Pusher apps. Their clients and backends use the Pusher protocol with this node.
use toml::{Table, Value};

use super::declaration::declare_settings;
use super::hook::HookName;
use super::secret::SecretString;
use super::value::{Raw, SettingValue, parse_toml_lists};

/// All fields of an app.
const FIELDS: [&str; 11] = [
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
];
/// Maximum length of an id, key or secret in bytes. Other servers generate 20 to 40.
const CREDENTIAL_BYTES_MAX: usize = 128;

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
    /// Web origins that may connect. If empty, `client.allowed_origins` applies; if that is empty too, all may.
    pub allowed_origins: Vec<String>,
    /// Maximum number of the app's connections per node; 0 = no limit.
    pub connections_max: u32,
    /// The prefix of the app's user ids within the cluster.
    pub user_prefix: String,
    /// The hook that receives the app's webhooks; none = no webhooks.
    pub webhooks: HookName,
    /// The hook that receives webhooks about users; none = the same as `webhooks`.
    pub user_webhooks: HookName,
    /// Whether webhooks use the event names of webman/push, a Pusher-compatible PHP server.
    pub webman_names: bool,
}

/// The list of all apps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PusherApps(pub Vec<PusherApp>);

declare_settings! {
    /// The `[pusher]` settings.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct PusherConfig in "pusher." {
        /// Apps whose clients and backends [use the Pusher protocol](from-pusher.md), such as Laravel Echo. Each is a
        /// `[[pusher.apps]]` table with `id`, `key`, `secret` and the `namespace` of its channels. Optional fields
        /// include `client_events`, `allowed_origins`, `user_prefix` and [webhooks](from-pusher.md#webhooks). Must be
        /// the same on all nodes. Default: none.
        pub apps: PusherApps => contains_secrets, reloadable, cluster_wide;
    }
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
        let required_string = |name: &str| {
            let text = match table.get(name) {
                Some(Value::Integer(number)) => Some(number.to_string()),
                value => value.and_then(Value::as_str).map(str::to_owned),
            };
            let is_valid = |text: &String| {
                let printable = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b':');
                printable && (1..=CREDENTIAL_BYTES_MAX).contains(&text.len())
            };
            text.filter(is_valid).ok_or_else(|| {
                format!("`{name}` must be 1 to {CREDENTIAL_BYTES_MAX} printable characters without spaces and colons")
            })
        };
        let key = required_string("key")?;
        if key.contains(['/', '?', '#', '%']) {
            return Err("`key` is part of URLs, and can't contain / ? # %".to_owned());
        }
        Ok(Self {
            id: required_string("id")?,
            secret: SecretString::new(&required_string("secret")?),
            namespace: required_string("namespace")?,
            client_events: field(table, "client_events")?,
            allowed_origins: field(table, "allowed_origins")?,
            connections_max: field(table, "connections_max")?,
            user_prefix: field(table, "user_prefix")?,
            webhooks: field(table, "webhooks")?,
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
        ] {
            table.extend(value.map(|value| (name.to_owned(), value)));
        }
        table
    }

    /// Whether the app has a hook for its webhooks.
    pub fn has_webhooks(&self) -> bool {
        self.webhooks.get().or(self.user_webhooks.get()).is_some()
    }
}

/// Parses an optional field.
fn field<T: SettingValue + Default>(table: &Table, name: &str) -> Result<T, String> {
    let Some(value) = table.get(name) else { return Ok(T::default()) };
    T::read(Raw::Toml(value)).ok_or_else(|| format!("`{name}` must be {}", T::ALLOWED))
}
