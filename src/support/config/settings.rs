//! The registry of all settings. It drives parsing, display and validation of single values, and generates the
//! reference tables of the manual. Each topic has a submodule. Checks that involve several settings are in `check`.
//!
//! To add a setting, give `Config` a field with a default, and add an entry with its check and description.
//! `ORBWEB_WRITE_MANUAL=1 cargo test manual` then writes it into `docs/configuration.md`. If a reload can apply the
//! setting, list it in `RELOADABLE` in `node/reload.rs`. If it must be the same on all nodes, list it in `CLUSTER_WIDE` in
//! `node/self_check.rs`.
mod access;
mod channels;
mod clients;
mod events;
mod gatewayworker;
mod node;
mod outbox;
mod ports;
mod pusher;
mod traces;

use toml::Value;

use super::Config;
use super::value::{Raw, SettingValue};

pub(super) use access::{
    API_KEY_ALLOWED, API_KEYS_ALLOWED, HMAC_SECRET_ALLOWED, has_only_key_chars, is_api_key,
    is_hmac_secret,
};
pub use channels::CHANNEL_SETTINGS;

/// Prefix of environment variables.
pub const ENV_PREFIX: &str = "ORBWEB_";

/// The definition of one setting of a `T`: its key, its description and its accessors.
pub struct Setting<T: 'static> {
    /// The key in the file, with dots between table names.
    pub key: &'static str,
    /// The allowed values, worded to follow "must be …".
    pub allowed: &'static str,
    /// The description: what the setting does, its unit, its cost, and how it relates to other settings.
    pub doc: &'static str,
    write: fn(&mut T, Raw<'_>) -> bool,
    read: fn(&T) -> Option<Value>,
    differ: fn(&T, &T) -> bool,
}

impl<T> Setting<T> {
    /// Sets the value. Returns false and changes nothing if the value is invalid.
    pub fn set(&self, target: &mut T, raw: Raw<'_>) -> bool {
        (self.write)(target, raw)
    }

    /// The value with secrets masked; `None` if it is unset.
    pub fn get(&self, target: &T) -> Option<Value> {
        (self.read)(target)
    }

    /// Whether the value differs between two targets. Secrets are compared unmasked.
    pub fn differs(&self, one: &T, other: &T) -> bool {
        (self.differ)(one, other)
    }
}

impl Setting<Config> {
    /// The name of the environment variable for this setting.
    pub fn env_name(&self) -> String {
        format!("{ENV_PREFIX}{}", self.key.to_ascii_uppercase().replace('.', "_"))
    }

    /// Whether the whole value must be masked.
    pub fn is_secret(&self) -> bool {
        let keys = [
            "secret",
            "previous_secret",
            "token.hmac_secret",
            "token.keys",
            "api.keys",
            "gatewayworker.secret",
            "redis.password",
            "outbox.database",
        ];
        keys.contains(&self.key)
    }

    /// Whether any part of the value must be masked.
    pub(super) fn has_secrets(&self) -> bool {
        self.is_secret() || matches!(self.key, "hooks" | "pusher.apps")
    }
}

/// Describes the values that a field's type allows.
const fn allowed_of<T, F: SettingValue>(_: fn(&T) -> &F) -> &'static str {
    F::ALLOWED
}

/// Returns the check unchanged. Lets the compiler infer the closure's parameter type from the field accessor.
fn typed_check<T, F>(_: fn(&T) -> &F, check: fn(&F) -> bool) -> fn(&F) -> bool {
    check
}

/// Defines the settings of the type `$in`. Each entry starts with its key, which is also the path of its field unless
/// `at` gives another path. The description follows. Then come the allowed values and their check, unless the field's
/// type is the only constraint.
macro_rules! settings_of {
    ($in:ty; $(
        $table:ident $(. $name:ident)* $(at $place:ident $(. $part:ident)*)?:
            $doc:literal $(, $allowed:expr, $check:expr)?;
    )+) => {
        [$(super::setting!(
            $in,
            concat!(stringify!($table) $(, ".", stringify!($name))*),
            $([$place $(. $part)*])? [$table $(. $name)*];
            $doc $(, $allowed, $check)?
        )),+]
    };
}
use settings_of;

macro_rules! setting {
    ($in:ty, $key:expr, [$($field:tt)+] $([$($_key:tt)+])?; $doc:literal) => {
        super::setting!(
            $in, $key, [$($field)+]; $doc, super::allowed_of(|it: &$in| &it.$($field)+), |_| true
        )
    };
    ($in:ty, $key:expr, [$($field:tt)+] $([$($_key:tt)+])?; $doc:literal, $allowed:expr, $check:expr) => {
        Setting {
            key: $key,
            allowed: $allowed,
            doc: $doc,
            write: |it: &mut $in, raw| {
                let value = super::SettingValue::read(raw);
                let value = value.filter(super::typed_check(|it: &$in| &it.$($field)+, $check));
                let Some(value) = value else { return false };
                it.$($field)+ = value;
                true
            },
            read: |it: &$in| super::SettingValue::show(&it.$($field)+),
            differ: |one: &$in, other: &$in| one.$($field)+ != other.$($field)+,
        }
    };
}
use setting;

/// All settings except channel options, by topic: top-level keys first, then tables.
const BY_TOPIC: [&[Setting<Config>]; 10] = [
    node::NODE,
    clients::CLIENTS,
    access::ACCESS,
    gatewayworker::GATEWAYWORKER,
    pusher::PUSHER,
    ports::PORTS,
    events::EVENTS,
    outbox::OUTBOX,
    traces::TRACES,
    node::LOG,
];

/// All settings except channel options, in the order of `config show`.
pub fn settings() -> impl Iterator<Item = &'static Setting<Config>> {
    BY_TOPIC.into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_setting_has_a_unique_env_var() {
        let names: BTreeSet<String> = settings().map(Setting::env_name).collect();
        assert_eq!(names.len(), settings().count());
        assert!(names.contains("ORBWEB_TOKEN_HMAC_SECRET") && names.contains("ORBWEB_SECRET"));
    }

    #[test]
    fn every_default_passes_its_own_check() {
        let defaults = Config::default();
        for setting in settings().filter(|setting| !setting.is_secret()) {
            let Some(value) = setting.get(&defaults) else { continue };
            let mut copy = defaults.clone();
            assert!(setting.set(&mut copy, Raw::Toml(&value)), "{}", setting.key);
            assert_eq!(copy, defaults, "{}", setting.key);
        }
    }

    #[test]
    fn secrets_are_masked_by_their_type() {
        let mut config = Config::default();
        for setting in settings().filter(|setting| setting.is_secret()) {
            let long = "0123456789abcdef0123456789abcdef";
            assert!(setting.set(&mut config, Raw::Text(long)), "{}", setting.key);
            let displayed = setting.get(&config).expect("was set").to_string();
            assert!(!displayed.contains("abc"), "{} shows {displayed}", setting.key);
        }
        assert!(!format!("{config:?}").contains("0123456789"), "Debug shows a secret");
    }
}
