//! The listeners for GatewayWorker clients. `[gatewayworker]` itself describes the first one, and each entry of
//! `gatewayworker.listeners` describes another one with the same keys.
use std::net::SocketAddr;
use std::time::Duration;

use toml::{Table, Value};

use super::GatewayWorkerConfig;
use crate::client::ClientTls;
use crate::value::{Raw, SettingValue, keywords, parse_toml_lists};

/// Maximum number of further listeners.
const LISTENERS_MAX: usize = 16;
/// The settings of `[gatewayworker]` that each listener has for itself.
const KEYS: [&str; 8] = [
    "listen",
    "protocol",
    "binary",
    "ping_interval",
    "ping_message",
    "pings_unanswered_max",
    "tls.cert",
    "tls.key",
];

/// How the clients of a listener delimit their messages. The names are Workerman's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ListenerProtocol {
    /// WebSocket frames, after an HTTP handshake.
    #[default]
    WebSocket,
    /// No delimiters: workers get the bytes as they arrive.
    Tcp,
    /// One line per message.
    Text,
    /// A prefix of four bytes with the length of prefix and message together.
    Frame,
}

keywords! {
    ListenerProtocol: "websocket, tcp, text or frame" {
        "websocket" = WebSocket, "tcp" = Tcp, "text" = Text, "frame" = Frame
    }
}

/// One listener. Each field is described at the field of the same name in [`GatewayWorkerConfig`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenerConfig {
    /// The address for clients.
    pub listen: SocketAddr,
    /// The protocol that they speak.
    pub protocol: ListenerProtocol,
    /// Whether WebSocket clients get binary frames.
    pub binary: bool,
    /// Zero = no pings.
    pub ping_interval: Duration,
    /// Empty = idle clients get no message.
    pub ping_message: String,
    /// 0 = idle clients stay connected.
    pub pings_unanswered_max: u32,
    /// The certificate files, if clients connect with TLS.
    pub tls: ClientTls,
}

/// The entries of `gatewayworker.listeners`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListenerList(pub Vec<ListenerConfig>);

impl GatewayWorkerConfig {
    /// All listeners, each with the name of its table for error messages. Empty if `listen` isn't set.
    pub fn all_listeners(&self) -> Vec<(&'static str, ListenerConfig)> {
        let Some(first) = self.first_listener() else { return Vec::new() };
        let further = self.listeners.0.iter().map(|it| ("gatewayworker.listeners", it.clone()));
        std::iter::once(("gatewayworker", first)).chain(further).collect()
    }

    fn first_listener(&self) -> Option<ListenerConfig> {
        Some(ListenerConfig {
            listen: self.listen?,
            protocol: self.protocol,
            binary: self.binary,
            ping_interval: self.ping_interval,
            ping_message: self.ping_message.clone(),
            pings_unanswered_max: self.pings_unanswered_max,
            tls: self.tls.clone(),
        })
    }
}

impl SettingValue for ListenerList {
    const ALLOWED: &'static str = "a list of listeners, each a table with `listen`";

    fn read(raw: Raw<'_>) -> Option<Self> {
        parse(raw).ok()
    }

    fn show(&self) -> Option<Value> {
        Some(Value::Array(self.0.iter().map(ListenerConfig::to_toml).collect()))
    }
}

/// Explains why a list of listeners is rejected.
pub(crate) fn hint(raw: Raw<'_>) -> Option<String> {
    parse(raw).err()
}

fn parse(raw: Raw<'_>) -> Result<ListenerList, String> {
    let parsed;
    let entries = match raw {
        Raw::Text(text) if text.trim().is_empty() => return Ok(ListenerList::default()),
        Raw::Text(text) => {
            parsed = parse_toml_lists(text).ok_or("it isn't a TOML array")?;
            &parsed
        }
        Raw::Toml(Value::Array(entries)) => entries,
        Raw::Toml(_) => {
            return Err("each listener begins with the line [[gatewayworker.listeners]]".to_owned());
        }
    };
    if entries.len() > LISTENERS_MAX {
        return Err(format!("it may have at most {LISTENERS_MAX} entries"));
    }
    let listeners = (1..).zip(entries).map(|(number, entry)| {
        ListenerConfig::from_toml(entry).map_err(|reason| format!("listener {number}: {reason}"))
    });
    listeners.collect::<Result<_, _>>().map(ListenerList)
}

impl ListenerConfig {
    /// Reads an entry with the settings of `[gatewayworker]`, so that all listeners have the same rules and defaults.
    fn from_toml(entry: &Value) -> Result<Self, String> {
        let (mut config, settings) =
            (GatewayWorkerConfig::default(), GatewayWorkerConfig::settings());
        for (key, value) in dotted_keys(entry.as_table().ok_or("it isn't a table")?) {
            let setting =
                settings.iter().find(|it| it.key.strip_prefix("gatewayworker.") == Some(&key));
            let setting = setting
                .filter(|_| KEYS.contains(&key.as_str()))
                .ok_or_else(|| format!("it has no field `{key}`, only `{}`", KEYS.join("`, `")))?;
            if !setting.set(&mut config, Raw::Toml(value)) {
                return Err(format!("`{key}` must be {}", setting.allowed));
            }
        }
        config.first_listener().ok_or_else(|| "`listen` is missing".to_owned())
    }

    fn to_toml(&self) -> Value {
        let table = |fields: &[(&str, Option<Value>)]| {
            let set =
                fields.iter().filter_map(|(key, value)| Some((key.to_string(), value.clone()?)));
            Value::Table(set.collect())
        };
        let tls = table(&[("cert", self.tls.cert.show()), ("key", self.tls.key.show())]);
        table(&[
            ("listen", self.listen.show()),
            ("protocol", self.protocol.show()),
            ("binary", self.binary.show()),
            ("ping_interval", self.ping_interval.show()),
            ("ping_message", self.ping_message.show()),
            ("pings_unanswered_max", self.pings_unanswered_max.show()),
            ("tls", self.tls.cert.is_some().then_some(tls)),
        ])
    }
}

/// The values of a table and of the tables directly in it, with keys such as `tls.cert`.
fn dotted_keys(table: &Table) -> Vec<(String, &Value)> {
    let mut values = Vec::new();
    for (key, value) in table {
        match value.as_table() {
            Some(inner) => {
                values.extend(inner.iter().map(|(it, value)| (format!("{key}.{it}"), value)))
            }
            None => values.push((key.clone(), value)),
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_is_read_and_shown_with_the_keys_of_the_first_one() {
        let text = r#"[{listen = "0.0.0.0:8283", protocol = "text", ping_interval = "30s", ping_message = "p\n",
            tls = {cert = "/c", key = "/k"}}, {listen = "0.0.0.0:8284"}]"#;
        let list = parse(Raw::Text(&text.replace("\n  ", ""))).expect("valid");
        let [first, second] = &list.0[..] else { panic!("{list:?}") };
        assert_eq!((first.protocol, &*first.ping_message), (ListenerProtocol::Text, "p\n"));
        assert_eq!(first.tls.key, Some("/k".into()));
        assert_eq!((second.protocol, second.ping_interval), Default::default());
        assert_eq!(parse(Raw::Toml(&list.show().expect("a value"))), Ok(list));
    }

    #[test]
    fn an_error_names_the_listener_and_the_field() {
        let too_many = format!("[{}]", [r#"{listen = "0.0.0.0:1"}"#; LISTENERS_MAX + 1].join(","));
        for (text, expected) in [
            (r#"[{protocol = "tcp"}]"#, "listener 1: `listen` is missing"),
            (
                r#"[{listen = "0.0.0.0:1"}, {protocol = "mqtt"}]"#,
                "listener 2: `protocol` must be websocket",
            ),
            (r#"[{ping_interval = "1ms"}]"#, "listener 1: `ping_interval` must be a duration"),
            (r#"[{secret = "s"}]"#, "listener 1: it has no field `secret`"),
            (&too_many, "it may have at most 16"),
        ] {
            let hint = hint(Raw::Text(text)).expect("an error");
            assert!(hint.starts_with(expected), "{hint}");
        }
    }
}
