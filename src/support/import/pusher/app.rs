//! Builds the tables of Pusher apps, with their hooks and namespaces. Each field is validated on its own, so that a note
//! names the old key.
use toml::{Table, Value};

use crate::draft::Draft;
use crate::keys::{OldKeys, OldSetting};
use crate::values::{ValueKind, parse_integer};

const APPS: &str = "pusher.apps";
/// The namespace if there is only one app.
const NAMESPACE: &str = "app";
/// How long cache channels keep their event, unless the old server has a TTL.
const CACHE_TTL: &str = "30m";
/// The old servers have no timeout for webhooks. This is the longest that a hook for events may have.
const WEBHOOK_TIMEOUT: &str = "4s";
/// The largest `client.channels_max`.
const CHANNELS_MAX: i64 = 1000;

/// An app of the new file.
#[derive(Default)]
pub(super) struct App(Table);

impl App {
    /// Imports `id`, `key` or `secret` from the old key `old_key`. If that fails, the field is left out, so that no node
    /// starts with the file.
    pub(super) fn import_credential(
        &mut self,
        field: &str,
        keys: &OldKeys,
        old_key: &str,
        draft: &mut Draft,
    ) {
        let Some(setting) = keys.given(old_key) else {
            let reason = format!(
                "it isn't set: set the app's `{field}` in the new file, or import again where it is set"
            );
            return draft.note_breaking(&keys.name_of(old_key), &reason);
        };
        if let Some(text) = draft.read_secret(&format!("{APPS}.{field}"), setting) {
            self.set(field, text, &setting.name, draft);
        }
    }

    /// Imports a field, if the old setting exists.
    pub(super) fn import(
        &mut self,
        field: &str,
        setting: Option<&OldSetting>,
        kind: ValueKind,
        draft: &mut Draft,
    ) {
        let Some(setting) = setting else { return };
        if let Some(value) = draft.read(&format!("{APPS}.{field}"), setting, kind) {
            self.set(field, value, &setting.name, draft);
        }
    }

    /// Imports `connections_max`. Numbers below 1 mean no limit.
    pub(super) fn import_connections_max(&mut self, max: Option<&OldSetting>, draft: &mut Draft) {
        let max = max.filter(|max| parse_integer(&max.value).is_none_or(|max| max > 0));
        self.import("connections_max", max, ValueKind::Integer, draft);
    }

    /// The same for a limit that all old servers shared. Each node enforces it separately.
    pub(super) fn import_shared_connections_max(
        &mut self,
        max: Option<&OldSetting>,
        draft: &mut Draft,
    ) {
        self.import_connections_max(max, draft);
        if let Some(max) =
            max.filter(|_| self.0.contains_key("connections_max") && draft.is_cluster())
        {
            let reason = "it held for all servers together, and the app's `connections_max` holds for each node: divide it by the number of nodes";
            draft.note_breaking(&max.name, reason);
        }
    }

    /// Allows client events in all kinds of channels, as Reverb and soketi do.
    pub(super) fn allow_client_events(&mut self, is_allowed: bool, name: &str, draft: &mut Draft) {
        self.set("client_events", is_allowed, name, draft);
        if is_allowed {
            self.set("public_client_events", true, name, draft);
        }
    }

    /// Sets a field to a value that came from `name`, or notes why it is invalid.
    pub(super) fn set(
        &mut self,
        field: &str,
        value: impl Into<Value>,
        name: &str,
        draft: &mut Draft,
    ) {
        let value = value.into();
        let required = ["id", "key", "secret", "namespace"];
        let mut trial: Table = required.into_iter().map(|it| (it.to_owned(), it.into())).collect();
        trial.extend(self.0.clone());
        trial.insert(field.to_owned(), value.clone());
        match draft.schema.violated_rule(APPS, &trial.into()) {
            None => drop(self.0.insert(field.to_owned(), value)),
            Some(rule) => draft.note_breaking(name, &format!("left out of the app: {rule}")),
        }
    }
}

/// Imports a webhook of soketi or Sockudo, and adds its fields to `webhook`. `filter_keys` are the old keys for the prefix
/// and the suffix of its channels.
pub(super) fn import_webhook(
    keys: &OldKeys,
    mut webhook: Table,
    filter_keys: [&str; 2],
    draft: &mut Draft,
) -> Option<Value> {
    let url = keys.given("url")?;
    if keys.get("event_types").is_some_and(|it| it.value.as_array().is_some_and(Vec::is_empty)) {
        draft.note(&url.name, "left out, because its `event_types` are empty", false);
        return None;
    }
    for (field, key, kind) in [
        ("events", "event_types", ValueKind::StringList),
        ("channel_prefix", filter_keys[0], ValueKind::String),
        ("channel_suffix", filter_keys[1], ValueKind::String),
    ] {
        let value = keys.given(key).and_then(|setting| draft.read(field, setting, kind));
        webhook.extend(value.map(|value| (field.to_owned(), value)));
    }
    let headers = keys.section("headers").into_iter().filter_map(|(name, setting)| {
        Some((name.to_owned(), draft.read_secret("hooks.static_headers", setting)?.into()))
    });
    let headers = headers.collect();
    webhook.insert("hook".to_owned(), add_hook(url, headers, draft)?.into());
    Some(webhook.into())
}

/// Adds a hook for webhooks, and returns its name.
pub(super) fn add_hook(url: &OldSetting, headers: Table, draft: &mut Draft) -> Option<String> {
    let text = draft.read_string("hooks.url", url)?;
    let hooks = draft.assignments.get("hooks").and_then(|hooks| hooks.value.as_array());
    let name = format!("webhooks-{}", hooks.map_or(0, Vec::len) + 1);
    let fields = [("name", &*name), ("url", &*text), ("timeout", WEBHOOK_TIMEOUT)];
    let mut hook: Table = fields.into_iter().map(|(key, it)| (key.to_owned(), it.into())).collect();
    if !headers.is_empty() {
        hook.insert("static_headers".to_owned(), headers.into());
    }
    let hook = Value::Table(hook);
    if let Some(rule) = draft.schema.violated_rule("hooks", &hook) {
        let reason = format!("add a hook for it to `hooks`, and name that in the app: {rule}");
        draft.note_breaking(&url.name, &reason);
        return None;
    }
    draft.append("hooks", hook);
    Some(name)
}

/// Adds the apps, each with one namespace for all kinds of channels. If there are several apps, their users are kept
/// separate. `cache_ttl` is the old server's TTL for cache channels, and its name.
pub(super) fn add_apps(apps: Vec<App>, cache_ttl: Option<(Value, &str)>, draft: &mut Draft) {
    let (ttl, ttl_name) = cache_ttl.unwrap_or((CACHE_TTL.into(), "history_ttl"));
    let is_single = apps.len() == 1;
    for (number, App(mut app)) in (1..).zip(apps) {
        let is_valid = |id: &&Value| draft.schema.violated_rule("namespaces", id).is_none();
        let id = app.get("id").filter(is_valid).and_then(Value::as_str);
        let namespace = match id {
            _ if is_single => NAMESPACE.to_owned(),
            Some(id) => id.to_owned(),
            None => format!("{NAMESPACE}-{number}"),
        };
        app.insert("namespace".to_owned(), namespace.clone().into());
        if !is_single {
            // Namespaces contain no colon, so no such prefix is a prefix of another.
            app.insert("user_prefix".to_owned(), format!("{namespace}:").into());
        }
        // Without `recovery`, a history of one event applies only to cache channels.
        for (option, value, name) in [
            ("presence", true.into(), "presence"),
            ("join_leave", true.into(), "join_leave"),
            ("history_size", 1.into(), "only cache channels keep an event"),
            ("history_ttl", ttl.clone(), ttl_name),
        ] {
            draft.set(&format!("namespaces.{namespace}.{option}"), value, name);
        }
        draft.namespaces.insert(namespace);
        draft.append(APPS, app.into());
    }
    let origin = format!("the maximum, because {} has no limit", draft.server);
    draft.set("client.channels_max", CHANNELS_MAX.into(), &origin);
}
