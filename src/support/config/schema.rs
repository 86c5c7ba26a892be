//! Describes the settings to `orbweb_import`, which translates the configurations of other servers.
use std::time::Duration;

use orbweb_import::Schema;
use toml::Value;

use super::access::{HMAC_SECRET_ALLOWED, is_hmac_secret};
use super::aliases::{canonical_key, is_channel_table};
use super::api_key::{API_KEY_ALLOWED, is_api_key};
use super::channels::{NAMESPACE_NAME_ALLOWED, is_namespace_name};
use super::hook::hint;
use super::settings::{CHANNEL_SETTINGS, Setting, find_setting};
use super::value::{Raw, SettingValue as _};
use super::{ByteSize, Config, Namespace, pusher};

/// Exposes the settings registry to the importer.
pub(super) struct SettingsSchema;

impl Schema for SettingsSchema {
    fn has_setting(&self, name: &str) -> bool {
        let key = canonical_key(name);
        find_setting(&key).is_some() || find_channel_option(&key).is_some()
    }

    fn default_of(&self, key: &str) -> Option<i64> {
        let value = match find_setting(key) {
            Some(setting) => setting.get(&Config::default()),
            None => find_channel_option(key)?.get(&Namespace::default()),
        }?;
        let seconds = Duration::read(Raw::Toml(&value)).map(|time| time.as_secs());
        let number = seconds.or_else(|| Some(ByteSize::read(Raw::Toml(&value))?.0));
        i64::try_from(number?).ok()
    }

    fn violated_rule(&self, key: &str, value: &Value) -> Option<String> {
        let (is_valid, allowed) = match (key, value) {
            ("hooks", Value::Table(_)) => return hint(Raw::Toml(&vec![value.clone()].into())),
            ("pusher.apps", Value::Table(_)) => {
                let hint = pusher::hint(Raw::Toml(&vec![value.clone()].into()))?;
                return Some(hint.trim_start_matches("app 1: ").to_owned());
            }
            ("api.keys", Value::String(key)) => (is_api_key(key), API_KEY_ALLOWED),
            ("token.hmac_secret", Value::String(key)) => {
                (is_hmac_secret(key.trim()), HMAC_SECRET_ALLOWED)
            }
            ("namespaces", Value::String(name)) => {
                (is_namespace_name(name), NAMESPACE_NAME_ALLOWED)
            }
            _ => match (find_setting(key), find_channel_option(key)) {
                (Some(setting), _) => {
                    (setting.set(&mut Config::default(), Raw::Toml(value)), setting.allowed)
                }
                (None, Some(setting)) => {
                    (setting.set(&mut Namespace::default(), Raw::Toml(value)), setting.allowed)
                }
                (None, None) => (false, "left out: this version doesn't have it"),
            },
        };
        (!is_valid).then(|| allowed.to_owned())
    }
}

/// The channel option that the last segment of a key names.
fn find_channel_option(key: &str) -> Option<&'static Setting<Namespace>> {
    let (table, option) = key.rsplit_once('.')?;
    CHANNEL_SETTINGS.iter().find(|setting| is_channel_table(table) && setting.key == option)
}
