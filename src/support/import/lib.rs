//! `config import`: converts a Centrifugo configuration into Orbweb settings. It reads what versions 5 and 6 document,
//! in JSON, YAML and TOML, and reports what has no equivalent. The caller provides the settings ([`Schema`]) and writes
//! the new file. `pusher` does the same for Pusher-compatible servers.
//!
//! The steps, in order:
//! 1. `source_file` parses the file into a `tree`.
//! 2. `embedded` finds the configuration inside a deployment file.
//! 3. `env_vars` adds environment variables.
//! 4. `normalize` renames the keys to their version 6 names (see `v5_keys`), which yields an `old_config`.
//! 5. `settings`, `tokens`, `addresses`, `channel_options`, `hooks` and `consumers` translate each key.
//! 6. `draft` collects the result.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde_json::Value;
use thiserror::Error;

use self::env_vars::is_centrifugo_variable;
use self::old_config::{OldConfig, OldSetting, UNKNOWN_KEY};
use self::source_file::SourceFile;
use self::values::is_disabled;

mod addresses;
mod api_key;
mod channel_options;
mod consumers;
mod detect;
mod dotenv;
mod draft;
mod embedded;
mod env_vars;
mod hooks;
mod json;
mod known_keys;
mod legacy;
mod missing_keys;
mod normalize;
mod old_config;
mod pro;
mod pusher;
mod schema;
mod settings;
mod source_file;
mod tokens;
mod tree;
mod v5_keys;
mod values;
mod yaml;

pub use draft::{Assignment, Difference, Draft};
pub use schema::Schema;

const UNREADABLE_FILE: &str = "Centrifugo reads more settings from this file: run the import again where the file is readable";
const UNKNOWN_VARIABLE: &str = "Centrifugo doesn't read this variable either";
const DUPLICATE_NAMESPACE: &str = "several namespaces have this name, and their options were merged: Centrifugo doesn't start with such a file";
const NO_BROKER_NEEDED: &str = "Orbweb nodes store everything themselves and need no broker: start each with this file and `join`; the broker's data isn't migrated";
const INBOX_ALREADY_SUBSCRIBED: &str = "the server subscribes every user to the channel `#USER`, so an application that subscribes to it gets error 105: receive these publications through the client's own `publication` event instead, and set the options of these channels in `[inbox]`";
const INBOX_HAS_NO_NAMESPACE: &str =
    "the personal channel of a user is `#USER`, without a namespace: publish there";

/// Why a file can't be imported.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("cannot import {}: {reason}", .path.display())]
pub struct ImportError {
    /// The path of the file.
    path: PathBuf,
    /// The problem with the file, and its location.
    reason: String,
}

/// Imports the configuration file of Centrifugo or of a Pusher app, together with the variables in `environment` that
/// the old server would read. `secret` becomes the cluster secret if the old setup had several nodes.
pub fn import(
    path: &Path,
    secret: &str,
    environment: &BTreeMap<String, String>,
    schema: &'static dyn Schema,
) -> Result<Draft, ImportError> {
    if let Some(draft) = pusher::import(path, schema) {
        return Ok(draft);
    }
    let source =
        SourceFile::read(path).and_then(|file| OldConfig::read(&file, environment, schema));
    let source = source.map_err(|reason| ImportError { path: path.to_owned(), reason })?;
    let mut draft = Draft::new(format!("Centrifugo {}", source.version), schema);
    for setting in &source.settings {
        if !pro::import(setting, &source, &mut draft) && !settings::import(setting, &mut draft) {
            note_unknown_key(setting, &source, &mut draft);
        }
    }
    source.unreadable_files.iter().for_each(|file| draft.note_breaking(file, UNREADABLE_FILE));
    source.unknown.iter().for_each(|setting| note_unknown_key(setting, &source, &mut draft));
    source.ignored().for_each(|(name, reason, breaking)| draft.note(name, &reason, breaking));
    addresses::import(&source, &mut draft);
    tokens::import(&source, unix_seconds(), &mut draft);
    api_key::import(&source, &mut draft);
    import_log_level_and_broker(&source, secret, &mut draft);
    import_channels(&source, &mut draft);
    hooks::import(&source, &mut draft);
    consumers::import(&source, &mut draft);
    missing_keys::note(&source, &mut draft);
    Ok(draft)
}

/// Whether a file contains settings that Centrifugo has and Orbweb doesn't.
pub fn has_centrifugo_keys(path: &Path, schema: &dyn Schema) -> bool {
    let source =
        SourceFile::read(path).and_then(|file| OldConfig::read(&file, &BTreeMap::new(), schema));
    let centrifugo_only = |setting: &OldSetting| {
        !schema.has_setting(&setting.name) && settings::is_known(&setting.key)
    };
    source.is_ok_and(|source| source.settings.iter().any(centrifugo_only))
}

/// Whether Centrifugo has a channel option of this name.
pub fn is_channel_option(name: &str) -> bool {
    channel_options::is_known(name)
}

/// Adds a note for a key that this version of Centrifugo doesn't have.
fn note_unknown_key(
    OldSetting { name, value, .. }: &OldSetting,
    source: &OldConfig,
    draft: &mut Draft,
) {
    match legacy::current_setting(name, source.version) {
        Some(current_name) if current_name.is_empty() => {}
        Some(current_name) => draft.note(name, &legacy::note(&current_name), !is_disabled(value)),
        None if is_centrifugo_variable(name) => draft.note(name, UNKNOWN_VARIABLE, false),
        None => draft.note(name, UNKNOWN_KEY, !is_disabled(value)),
    }
}

fn unix_seconds() -> i64 {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

/// Imports the log level, and sets a cluster secret if the old nodes shared an engine or broker.
fn import_log_level_and_broker(source: &OldConfig, secret: &str, draft: &mut Draft) {
    if let Some(setting) = source.get("log.level") {
        settings::import_log_level(setting, draft);
    }
    let kinds = ["engine.type", "broker.type"].into_iter().filter_map(|key| source.get(key));
    let shared = |value: &Value| !is_disabled(value) && value.as_str() != Some("memory");
    if let Some(setting) = kinds.into_iter().find(|setting| shared(&setting.value)) {
        draft.set("secret", secret.into(), "new, and the same on every node");
        draft.note(&setting.name, NO_BROKER_NEEDED, false);
    }
}

/// Imports the options of all channels, and of inboxes, which Centrifugo calls personal channels.
fn import_channels(source: &OldConfig, draft: &mut Draft) {
    channel_options::import("channels", &source.key_prefix(None), &source.without_namespace, draft);
    for namespace in &source.namespaces {
        let name = namespace.get("name").and_then(Value::as_str).unwrap_or_default();
        if let Some(allowed) = draft.schema.violated_rule("namespaces", &name.into()) {
            let reason = format!("namespace names must consist of {allowed}: rename the channels");
            draft.note_breaking(&format!("the namespace {name:?}"), &reason);
            continue;
        }
        if !draft.namespaces.insert(name.to_owned()) {
            draft.note_breaking(&format!("the namespace {name:?}"), DUPLICATE_NAMESPACE);
        }
        channel_options::import(
            &format!("namespaces.{name}"),
            &source.key_prefix(Some(name)),
            namespace,
            draft,
        );
    }
    import_personal_channels(source, draft);
}

fn import_personal_channels(source: &OldConfig, draft: &mut Draft) {
    let part = |part: &str| {
        let setting = source.get(&format!("client.subscribe_to_user_personal_channel.{part}"));
        setting.filter(|setting| !is_disabled(&setting.value))
    };
    if part("enabled").is_none() {
        let limited = "allow_user_limited_channels";
        if let Some(value) = source.without_namespace.get(limited) {
            draft.note_if_enabled(
                &source.key_prefix(None).key(limited),
                value,
                INBOX_ALREADY_SUBSCRIBED,
                true,
            );
        }
        return;
    }
    let (mut options, mut key_prefix) = (&source.without_namespace, source.key_prefix(None));
    if let Some(setting) = part("personal_channel_namespace") {
        let named = |namespace: &&tree::Tree| namespace.get("name") == Some(&setting.value);
        if let Some(namespace) = source.namespaces.iter().find(named) {
            (options, key_prefix) = (namespace, source.key_prefix(setting.value.as_str()));
        }
        draft.note_breaking(&setting.name, INBOX_HAS_NO_NAMESPACE);
    }
    channel_options::import("inbox", &key_prefix, options, draft);
    if let Some(setting) = part("single_connection") {
        let reason = "an older connection isn't closed when its user connects again; `per_user.connections_max = 1` refuses the newer one";
        draft.note_breaking(&setting.name, reason);
    }
}
