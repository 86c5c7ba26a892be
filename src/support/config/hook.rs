//! Hook configuration: backend endpoints that the node calls about clients. Client settings and channel options refer
//! to hooks by name.
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::secret::SecretString;
use super::value::{Raw, SettingValue, keywords};

mod parse;
#[cfg(test)]
mod tests;

use parse::parse_hooks;
pub(super) use parse::{check_secret, hint};

/// Maximum length of a hook's name, which appears in logs and metrics.
const NAME_BYTES_MAX: usize = 64;
/// A setting's reference to a hook, by name; empty = none. It is pointer-sized, because every client command clones its
/// channel's options.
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

/// The node's behavior when a call to the backend fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum OnFailure {
    /// The client gets an error and may retry.
    #[default]
    Deny,
    /// The node decides as if there were no hook.
    Skip,
}

keywords! { OnFailure: "deny or skip" { "deny" = Deny, "skip" = Skip } }

/// One entry of `hooks`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hook {
    /// The name by which settings refer to it.
    pub name: String,
    /// The URL that the node calls.
    pub url: String,
    /// Timeout of the whole request.
    pub timeout: Duration,
    /// The behavior if the call fails.
    pub on_failure: OnFailure,
    /// Headers of the client's handshake to forward, in lowercase.
    pub http_headers: Vec<String>,
    /// Headers from the SDK's connect command to forward, in lowercase.
    pub emulated_headers: Vec<String>,
    /// Headers added to every request. Their values may be credentials.
    pub static_headers: BTreeMap<String, SecretString>,
    /// Whether payloads are sent in base64.
    pub binary_encoding: bool,
    /// Whether requests include the connection's `meta`.
    pub include_connection_meta: bool,
    /// The signing secret; `None` = requests aren't signed.
    pub secret: Option<SecretString>,
    /// A file that contains the signing secret.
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
    /// The hook as a table, with secrets masked. Fields that are unset, empty or false are omitted.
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
