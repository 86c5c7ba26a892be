//! Imports Centrifugo 5 and 6. `env_vars` adds environment variables, and `normalize` renames the keys to their version 6
//! names (see `v5_keys`), which yields an `old_config`. Then `settings`, `tokens`, `addresses`, `channel_options`, `hooks`
//! and `consumers` translate each key.
mod addresses;
mod api_key;
mod channel_options;
mod consumers;
mod detect;
mod env_vars;
mod hooks;
mod known_keys;
mod legacy;
mod missing_keys;
mod normalize;
mod old_config;
mod pro;
mod program;
mod settings;
mod tokens;
mod v5_keys;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::Value;

use self::env_vars::is_centrifugo_variable;
use self::old_config::OldConfig;
use self::settings::EQUIVALENTS;
use crate::deployment;
use crate::draft::Draft;
use crate::keys::OldSetting;
use crate::schema::Schema;
use crate::source_file::SourceFile;
use crate::tree::Tree;
use crate::values::{EnvVars, is_disabled};

const UNKNOWN_VARIABLE: &str = "left out, because the import doesn't know this variable: if your release of Centrifugo reads it, check whether you need its feature";
const DUPLICATE_NAMESPACE: &str = "several namespaces have this name, and their options were merged: Centrifugo doesn't start with such a file";
const INBOX_ALREADY_SUBSCRIBED: &str = "the server subscribes every user to the channel `#USER`, so an application that subscribes to it gets error 105: receive these publications through the client's own `publication` event instead, and set the options of these channels in `[inbox]`";
const SUBSCRIBE_IS_TEMPORARY: &str = "as in Centrifugo, `subscribe` ends with the connection";
const INBOX_HAS_NO_NAMESPACE: &str =
    "the personal channel of a user is `#USER`, without a namespace: publish there";

pub(crate) fn import(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<(), String> {
    let source = OldConfig::read(file, environment, draft.schema)?;
    draft.server = format!("Centrifugo {}", source.version);
    source.settings.offer(|setting| {
        pro::import(setting, &source, draft)
            || !settings::is_known(&setting.key) && note_legacy_key(setting, &source, draft)
    });
    source.settings.translate(EQUIVALENTS, draft);
    deployment::note_unreadable(&source.unreadable_files, draft);
    for setting in &source.unknown {
        note_unknown_key(setting, &source, draft);
    }
    for (name, reason, breaking) in source.ignored() {
        draft.note(name, &reason, breaking);
    }
    addresses::import(&source, draft);
    tokens::import(&source, unix_seconds(), draft);
    api_key::import(&source, draft);
    draft.set("api.store_subscriptions", false.into(), SUBSCRIBE_IS_TEMPORARY);
    import_broker(&source, draft);
    import_channels(&source, draft);
    hooks::import(&source, draft);
    consumers::import(&source, draft);
    missing_keys::note(&source, draft);
    source.settings.close(EQUIVALENTS, draft);
    Ok(())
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

/// Whether any version of Centrifugo reads this variable.
pub(crate) fn reads_variable(name: &str) -> bool {
    is_centrifugo_variable(name) && env_vars::v6_key_of_variable(name).is_some()
}

/// Adds a note if a key has the name of an older version. Returns whether it has.
fn note_legacy_key(setting: &OldSetting, source: &OldConfig, draft: &mut Draft) -> bool {
    let OldSetting { name, value, .. } = setting;
    match legacy::current_setting(name, source.version) {
        Some(current_name) if current_name.is_empty() => drop(draft.unneeded.insert(name.clone())),
        Some(current_name) => draft.note(name, &legacy::note(&current_name), !is_disabled(value)),
        None => return false,
    }
    true
}

fn note_unknown_key(setting: &OldSetting, source: &OldConfig, draft: &mut Draft) {
    if is_centrifugo_variable(&setting.name) {
        draft.note(&setting.name, UNKNOWN_VARIABLE, false);
    } else if !note_legacy_key(setting, source, draft) {
        draft.note_unknown(&setting.name, &setting.value);
    }
}

/// Prepares a cluster if the old nodes shared an engine or broker.
fn import_broker(source: &OldConfig, draft: &mut Draft) {
    let mut kinds =
        ["engine.type", "broker.type"].into_iter().filter_map(|key| source.settings.enabled(key));
    if let Some(setting) = kinds.find(|setting| setting.value != "memory") {
        draft.replace_broker(&setting.name);
    }
}

fn unix_seconds() -> i64 {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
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
        let named = |namespace: &&Tree| namespace.get("name") == Some(&setting.value);
        if let Some(namespace) = source.namespaces.iter().find(named) {
            (options, key_prefix) = (namespace, source.key_prefix(setting.value.as_str()));
        }
        draft.note_breaking(&setting.name, INBOX_HAS_NO_NAMESPACE);
    }
    channel_options::import("inbox", &key_prefix, options, draft);
    // Unlike other channels, an inbox has recovery by default.
    if !draft.assignments.contains_key("inbox.recovery") {
        draft.set("inbox.recovery", false.into(), "as in Centrifugo's personal channels");
    }
    if let Some(setting) = part("single_connection") {
        let reason = "an older connection isn't closed when its user connects again; no setting replaces this for a whole cluster, because `per_user.connections_max = 1` refuses the newer one, and only on the same node: let your backend call `disconnect` for the user's other clients";
        draft.note_breaking(&setting.name, reason);
    }
}
