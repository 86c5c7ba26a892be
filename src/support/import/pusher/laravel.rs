//! Reads the variables of a Laravel application, as its `env` function does.
use serde_json::Value;

use crate::formats::dotenv::{Dialect, EnvFile};
use crate::keys::{OldKeys, OldSetting};
use crate::placeholder;
use crate::values::EnvVars;

/// Parses a `.env` file, whose variables the environment overrides. Only those with this prefix must be well-formed;
/// other malformed ones become placeholders.
pub(crate) fn read(text: &str, prefix: &str, environment: &EnvVars) -> Result<EnvVars, String> {
    let file = EnvFile::parse(text, Dialect::Laravel, environment);
    let mut variables: EnvVars =
        file.names().map(|name| (name.to_owned(), placeholder::for_unknown(name))).collect();
    variables.extend(file.checked(|name| name.starts_with(prefix))?);
    variables.extend(environment.clone());
    Ok(variables)
}

/// The variables with this prefix, as keys.
pub(super) fn keys(variables: &EnvVars, prefix: &str) -> OldKeys {
    let mut keys = OldKeys::default();
    let own = variables.iter().filter(|(name, _)| name.starts_with(prefix));
    for (name, text) in own {
        keys.push(setting(name, text));
    }
    keys
}

/// A variable as a setting. Laravel converts a few words.
pub(crate) fn setting(name: &str, text: &str) -> OldSetting {
    let value = match &*text.to_ascii_lowercase() {
        "true" | "(true)" => true.into(),
        "false" | "(false)" => false.into(),
        "null" | "(null)" => Value::Null,
        "empty" | "(empty)" => "".into(),
        _ => text.into(),
    };
    OldSetting::new(name, value)
}
