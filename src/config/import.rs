//! `config import`: makes the configuration of a Centrifugo server into one of ours. `orbweb_import` translates the
//! settings; this module tells it which ones there are, and writes and checks the new file.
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
    /// The new file. It holds secrets.
    pub text: String,
    /// The differences, in the order of the old file's keys.
    pub notes: Vec<Difference>,
    /// The new configuration, if a node can start with it.
    pub config: Option<Config>,
}

/// Reads a file of Centrifugo or of an app that speaks Pusher, and the variables in `environment` that it would read. `secret` becomes the cluster's, if
/// there was more than one node.
pub fn import(
    path: &Path,
    secret: &str,
    environment: &BTreeMap<String, String>,
) -> Result<Imported, ImportError> {
    let mut draft = orbweb_import::import(path, secret, environment, &SettingsSchema)?;
    let name = path.file_name().unwrap_or(path.as_os_str()).to_string_lossy();
    let text = write::write(&draft, &name);
    // The values fit by themselves. If they don't fit together, the operator has to decide.
    let config = Config::from_toml(&text);
    if let Err(error) = &config {
        error.to_string().lines().for_each(|problem| draft.note_breaking("the new file", problem));
    }
    Ok(Imported { text, notes: draft.notes, config: config.ok() })
}

/// Whether a file has settings that Centrifugo has and this program hasn't.
pub(super) fn has_centrifugo_keys(path: &Path) -> bool {
    orbweb_import::has_centrifugo_keys(path, &SettingsSchema)
}

/// The list of all settings.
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

/// The option of channels at the end of a key.
fn find_channel_option(key: &str) -> Option<&'static Setting<Namespace>> {
    let (group, option) = key.rsplit_once('.')?;
    CHANNEL_SETTINGS.iter().find(|setting| is_channel_table(group) && setting.key == option)
}
