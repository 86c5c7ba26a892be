//! `config import`: converts a Centrifugo configuration into an Orbweb configuration. `orbweb_import` translates the
//! settings; this module provides the schema, and writes and validates the new file.
mod write;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use orbweb_import::Schema;
pub use orbweb_import::{Difference, ImportError};
use toml::Value;

use super::aliases::{canonical_key, is_channel_table};
use super::channels::{NAMESPACE_NAME_ALLOWED, is_namespace_name};
use super::hook::hint;
use super::settings::{
    API_KEY_ALLOWED, CHANNEL_SETTINGS, HMAC_SECRET_ALLOWED, Setting, is_api_key, is_hmac_secret,
    settings,
};
use super::value::{Raw, SettingValue as _};
use super::{ByteSize, Config, Namespace};

/// The result of an import.
#[derive(Clone, PartialEq, Debug)]
pub struct Imported {
    /// The contents of the new file. It contains secrets.
    pub text: String,
    /// The differences, in the order of the old file's keys.
    pub notes: Vec<Difference>,
    /// The new configuration, if a node can start with it.
    pub config: Option<Config>,
}

/// Imports the configuration file of Centrifugo or of a Pusher app, together with the variables in `environment` that
/// the old server would read. `secret` becomes the cluster secret if the old setup had several nodes.
pub fn import(
    path: &Path,
    secret: &str,
    environment: &BTreeMap<String, String>,
) -> Result<Imported, ImportError> {
    let mut draft = orbweb_import::import(path, secret, environment, &SettingsSchema)?;
    let name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy();
    let text = write::write(&draft, &name);
    // Each value is valid on its own. If they conflict with each other, the operator has to decide.
    let config = Config::from_toml(&text);
    if let Err(error) = &config {
        error.to_string().lines().for_each(|problem| draft.note_breaking("the new file", problem));
    }
    Ok(Imported { text, notes: draft.notes, config: config.ok() })
}

/// Whether a file contains settings that Centrifugo has and Orbweb doesn't.
pub(super) fn has_centrifugo_keys(path: &Path) -> bool {
    orbweb_import::has_centrifugo_keys(path, &SettingsSchema)
}

/// Exposes the settings registry to the importer.
struct SettingsSchema;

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
        let time = Duration::read(Raw::Toml(&value)).map(|time| time.as_secs());
        let number = time.or_else(|| Some(ByteSize::read(Raw::Toml(&value))?.0));
        i64::try_from(number?).ok()
    }

    fn violated_rule(&self, key: &str, value: &Value) -> Option<String> {
        let (is_valid, allowed) = match (key, value) {
            ("hooks", Value::Table(_)) => return hint(Raw::Toml(&vec![value.clone()].into())),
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

fn find_setting(key: &str) -> Option<&'static Setting<Config>> {
    settings().find(|setting| setting.key == key)
}

/// The channel option that the last segment of a key names.
fn find_channel_option(key: &str) -> Option<&'static Setting<Namespace>> {
    let (group, option) = key.rsplit_once('.')?;
    CHANNEL_SETTINGS.iter().find(|setting| is_channel_table(group) && setting.key == option)
}
