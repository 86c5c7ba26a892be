//! Hooks, as the operator writes them: addresses at which the node asks a backend about clients. Settings of
//! clients and of channels name them.
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::secret::SecretString;
use super::value::{Raw, SettingValue};

mod parse;
mod references;
#[cfg(test)]
mod tests;

pub(super) use parse::hint;
use parse::parse_hooks;

/// Longest name of a hook: logs and metrics show it.
const NAME_BYTES_MAX: usize = 64;
/// The name of a hook that a setting refers to; empty = none. It takes one word, because each command of a client
/// copies the options of its channel.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HookName(Option<Arc<String>>);

impl HookName {
    /// The name, if there is one.
    pub fn get(&self) -> Option<&str> {
        self.0.as_deref().map(String::as_str)
    }
}

impl SettingValue for HookName {
    const ALLOWED: &'static str = "the name of one of the `hooks`";

    fn read(raw: Raw<'_>) -> Option<Self> {
        let name = raw.text()?;
        (name.is_empty() || is_valid_name(name))
            .then(|| Self((!name.is_empty()).then(|| Arc::new(name.to_owned()))))
    }

    fn show(&self) -> Option<Value> {
        Some(self.get().unwrap_or_default().into())
    }
}

/// The node's decision when a backend doesn't answer as it should.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OnFailure {
    /// The client gets an error, and may try again.
    #[default]
    Deny,
    /// The node decides as if there were no hook.
    Skip,
}

/// One entry of `hooks`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hook {
    /// The name by which settings refer to it.
    pub name: String,
    /// The address that the node asks.
    pub url: String,
    /// How long the answer may take in all.
    pub timeout: Duration,
    /// The decision without an answer.
    pub on_failure: OnFailure,
    /// Headers of the client's handshake that are passed on, in small letters.
    pub http_headers: Vec<String>,
    /// Headers that the SDK sends in its connect command and that are passed on, in small letters.
    pub emulated_headers: Vec<String>,
    /// Headers that each request has. Their values may be passwords.
    pub static_headers: BTreeMap<String, SecretString>,
    /// Whether payloads go out in base64.
    pub binary_encoding: bool,
    /// Whether requests have the `meta` of the connection.
    pub include_connection_meta: bool,
    /// The key of signatures; `None` = requests aren't signed.
    pub secret: Option<SecretString>,
    /// A file with that key.
    pub secret_file: Option<PathBuf>,
}

/// The list of all hooks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HookList(pub Vec<Hook>);

impl SettingValue for HookList {
    const ALLOWED: &'static str = "a list of hooks, each a table with `name` and `url`";

    fn read(raw: Raw<'_>) -> Option<Self> {
        parse_hooks(raw).ok()
    }

    fn show(&self) -> Option<Value> {
        Some(Value::Array(self.0.iter().map(|hook| Value::Table(hook.to_masked_toml())).collect()))
    }
}

impl Hook {
    /// The table without what has its default.
    fn to_masked_toml(&self) -> Table {
        let is_set = |value: &Value| match value {
            Value::Array(list) => !list.is_empty(),
            Value::Table(table) => !table.is_empty(),
            value => *value != Value::Boolean(false),
        };
        let masked = self.static_headers.iter().filter_map(|(k, v)| Some((k.clone(), v.show()?)));
        let fields = [
            ("name", self.name.show()),
            ("url", self.url.show()),
            ("timeout", self.timeout.show()),
            ("on_failure", self.on_failure.show()),
            ("http_headers", self.http_headers.show()),
            ("emulated_headers", self.emulated_headers.show()),
            ("static_headers", Some(Value::Table(masked.collect()))),
            ("binary_encoding", self.binary_encoding.show()),
            ("include_connection_meta", self.include_connection_meta.show()),
            ("secret_file", self.secret_file.show()),
            ("secret", self.secret.show().filter(|_| self.secret_file.is_none())),
        ];
        let set =
            fields.into_iter().filter_map(|(name, value)| Some((name, value.filter(is_set)?)));
        set.map(|(name, value)| (name.to_owned(), value)).collect()
    }
}

impl fmt::Display for HookName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.get().unwrap_or_default())
    }
}

fn is_valid_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(allowed)
}
