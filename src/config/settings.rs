//! The one list of all settings. It is used to read, show and check single values, and for the
//! documentation. Each topic has a file below this one. Checks that concern two knobs are in `check`.
//!
//! To add a setting, give `Config` a field with its default, and add a knob with its check and description.
//! `ORBWEB_WRITE_MANUAL=1 cargo test manual` then writes it into `docs/configuration.md`. If a reload can apply the
//! setting, name it in `RELOADABLE` of `node/reload.rs`. If it must be the same on all nodes, name it in `SHARED` of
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

/// A key that can be set in a `T`.
pub struct Setting<T: 'static> {
    /// The key in the file, with dots for tables.
    pub key: &'static str,
    /// The values that it takes, as in "must be …".
    pub allowed: &'static str,
    /// The description: what it does, its unit, its cost, and how it relates to others.
    pub doc: &'static str,
    write: fn(&mut T, Raw<'_>) -> bool,
    read: fn(&T) -> Option<Value>,
    differ: fn(&T, &T) -> bool,
}

impl<T> Setting<T> {
    /// Sets the value; false if it isn't allowed, and then nothing changes.
    pub fn set(&self, target: &mut T, raw: Raw<'_>) -> bool {
        (self.write)(target, raw)
    }

    /// The value, secrets masked; `None` if nothing is set.
    pub fn get(&self, target: &T) -> Option<Value> {
        (self.read)(target)
    }

    /// Whether two have other values, be they secret or not.
    pub fn differs(&self, one: &T, other: &T) -> bool {
        (self.differ)(one, other)
    }
}

impl Setting<Config> {
    /// The environment variable that sets it.
    pub fn env_name(&self) -> String {
        format!("{ENV_PREFIX}{}", self.key.to_ascii_uppercase().replace('.', "_"))
    }

    /// Whether its value mustn't be shown.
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

    /// Whether a part of its value mustn't be shown.
    pub(super) fn has_secrets(&self) -> bool {
        self.is_secret() || matches!(self.key, "hooks" | "pusher.apps")
    }
}

/// The values that the type of a field takes, in words.
const fn allowed_of<T, F: SettingValue>(_: fn(&T) -> &F) -> &'static str {
    F::ALLOWED
}

/// Gives a check the type of the field that it is for.
fn typed_check<T, F>(_: fn(&T) -> &F, check: fn(&F) -> bool) -> fn(&F) -> bool {
    check
}

/// Makes the knobs of a `$in`. Each begins with its key, which is also the way to its field unless another one stands
/// behind `at`. The description follows, and then the values that it takes with their check, unless the type of the
/// field says it all.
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

/// All keys except those of channels, by topic: first those outside tables, then tables.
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

/// All keys except those of channels, in the order of `config show`.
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
