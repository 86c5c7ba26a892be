//! Collects Sockudo's settings, by the dotted keys of its file. Variables override the file.
use serde_json::Value;

use super::FEATURES;
use super::apps::APPS;
use crate::deployment::{self, Program, is_service_discovery};
use crate::draft::Draft;
use crate::keys::{OldKeys, OldSetting};
use crate::source_file::SourceFile;
use crate::tree::Tree;
use crate::values::{EnvVars, expand_variables};

const PREFIX: &str = "SOCKUDO_";
/// The prefix of the variables that define one app, in place of those in the file.
const APP_PREFIX: &str = "SOCKUDO_DEFAULT_APP_";
/// Top-level keys that the files of other servers don't have. soketi writes the same words in camel case.
const SECTIONS: &str = "app_manager channel_limits database_pooling event_limits path_prefix rate_limiter shutdown_grace_period user_authentication_timeout websocket_max_payload_kb";
/// The keys that a variable of the same name in uppercase sets, with underscores for dots.
const VARIABLE_KEYS: &str = "activity_timeout adapter.driver app_manager.driver host metrics.enabled metrics.host metrics.port port rate_limiter.enabled shutdown_grace_period ssl.cert_path ssl.enabled ssl.key_path ssl.redirect_http unix_socket.enabled";
const NOTHING_FOUND: &str = "it mentions Sockudo, but has none of its settings: import the config.json, config.toml or .env that Sockudo reads";

struct Sockudo;

impl Program for Sockudo {
    fn name(&self) -> &'static str {
        "Sockudo"
    }

    fn is_variable(&self, name: &str) -> bool {
        key_of_variable(name).is_some()
    }

    fn is_config_key(&self, key: &str) -> bool {
        SECTIONS.split(' ').any(|section| section == key)
    }
}

/// Whether a file with these keys and this name is Sockudo's own.
pub(crate) fn is_config(tree: &Tree, name: &str) -> bool {
    let has_address = tree.contains_key("port") || tree.contains_key("host");
    tree.keys().any(|key| Sockudo.is_config_key(key)) || has_address && name.contains("sockudo")
}

/// Reads Sockudo's file, an env file, or a deployment file.
pub(super) fn read(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<OldKeys, String> {
    let tree = Sockudo.parse(file)?;
    let mut found = deployment::EmbeddedConfig::default();
    if file.is_env_file() {
        found.variables = tree.into_iter().collect();
    } else if is_config(&tree, &file.name) {
        found.tree = tree;
    } else {
        found = deployment::find(&tree, &Sockudo, &file.dir)?.ok_or(NOTHING_FOUND)?;
        deployment::note_unreadable(&found.unreadable_files, draft);
    }
    // Variables without the prefix, such as PORT, may be set here for another program.
    let own = environment
        .iter()
        .filter(|(name, text)| name.starts_with(PREFIX) && !is_service_discovery(name, text));
    found.variables.extend(own.map(|(name, text)| (name.clone(), text.as_str().into())));
    found.environment.extend(environment.clone());
    for value in found.tree.values_mut().chain(found.variables.values_mut()) {
        expand_variables(value, &found.environment);
    }
    found.variables.retain(|_, value| value != "");
    let has_own_app = ["ID", "KEY", "SECRET"]
        .iter()
        .any(|it| found.variables.contains_key(&format!("{APP_PREFIX}{it}")));
    let mut keys = OldKeys::of_table("", &found.tree.into());
    if has_own_app && keys.enabled(APPS).is_some() {
        draft.note(
            APPS,
            "left out, because the variables SOCKUDO_DEFAULT_APP_* replace these apps",
            false,
        );
        keys.set(OldSetting::new(APPS, Value::Null));
    }
    for (name, value) in found.variables {
        match key_of_variable(&name).filter(|key| has_own_app || !key.starts_with(APPS)) {
            Some(key) => keys.set(OldSetting { value: parse_value(&key, value), name, key }),
            None => drop(draft.unneeded.insert(name)),
        }
    }
    Ok(keys)
}

fn key_of_variable(name: &str) -> Option<String> {
    let key = match name.strip_prefix(PREFIX) {
        _ if let Some(field) = name.strip_prefix(APP_PREFIX) => format!("{APPS}.0.{field}"),
        Some(field @ "ENABLE_CLIENT_MESSAGES") => format!("{APPS}.0.{field}"),
        Some(key) => key.to_owned(),
        None => {
            let features = FEATURES.iter().map(|feature| format!("{feature}.enabled"));
            let mut keys = VARIABLE_KEYS.split(' ').map(str::to_owned).chain(features);
            keys.find(|key| key.replace('.', "_").to_ascii_uppercase() == name)?
        }
    };
    Some(key.to_ascii_lowercase())
}

/// Sockudo separates origins by commas, and has more words for booleans.
fn parse_value(key: &str, value: Value) -> Value {
    let Some(text) = value.as_str() else { return value };
    match &*text.trim().to_ascii_lowercase() {
        _ if key.ends_with("allowed_origins") => text.split(',').map(str::trim).collect(),
        "yes" | "on" if key.contains("enable") => true.into(),
        "no" | "off" if key.contains("enable") => false.into(),
        _ => value,
    }
}
