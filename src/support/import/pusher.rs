//! Imports Pusher apps: from a Laravel `.env` file for Reverb or Pusher, or from a soketi JSON file.
use std::path::Path;

use serde_json::Value;
use toml::Table;

use super::draft::Draft;
use super::schema::Schema;
use super::values::EnvVars;
use super::{dotenv, json};
use orbweb_runtime::files::text::read_text;

/// The namespace if there is only one app.
const NAMESPACE: &str = "app";
/// Variable prefixes, each with the server that reads it. The prefix of Laravel's broadcast driver wins, or else the
/// first that is set.
const PREFIXES: [(&str, &str); 3] =
    [("REVERB_APP_", "Reverb"), ("PUSHER_APP_", "Pusher"), ("SOKETI_DEFAULT_APP_", "soketi")];
/// The key of the apps in a soketi file.
const APPS: &str = "appManager.array.apps";
const ONE_WEBHOOK_URL: &str =
    "an app has one webhook URL, which receives all kinds of events: the first URL is used";
const MESSAGE_MAX: &str = "message_max";
/// Orbweb's default for `message_max`, in bytes.
const MESSAGE_BYTES_DEFAULT: i64 = 64 * 1024;
const RATE_LIMITS: &str =
    "limit clients with `commands_per_second` and `publications_per_second` of the app's namespace";
/// Reverb variables without an equivalent, each with its note.
const REVERB_UNSUPPORTED: [(&str, &str); 3] = [
    (
        "REVERB_SERVER_PATH",
        "Orbweb has no path prefix: strip it in a proxy, or remove it from the application",
    ),
    (
        "REVERB_SCALING_ENABLED",
        "nodes form a cluster without Redis: give all the same secret, and let them join each other",
    ),
    ("REVERB_APP_RATE_LIMITING_ENABLED", RATE_LIMITS),
];
/// The same for the fields of a soketi app.
const SOKETI_UNSUPPORTED: [(&str, &str); 4] = [
    ("maxClientEventsPerSecond", RATE_LIMITS),
    ("maxBackendEventsPerSecond", "backend requests aren't rate-limited"),
    ("maxReadRequestsPerSecond", "backend requests aren't rate-limited"),
    ("enableUserAuthentication", "clients that don't sign in stay connected"),
];

/// Imports a Laravel or soketi file; `None` if the file is of another kind or unreadable.
pub(super) fn import(path: &Path, schema: &'static dyn Schema) -> Option<Draft> {
    let text = read_text(path).ok()?;
    if text.trim_start().starts_with('{') {
        return from_soketi(&json::parse(&text).ok()?, schema);
    }
    from_dotenv(&dotenv::read(&text), schema)
}

fn from_dotenv(variables: &EnvVars, schema: &'static dyn Schema) -> Option<Draft> {
    // Applications that have migrated to Centrifugo often keep their Pusher variables.
    if variables.iter().any(|(name, _)| name.starts_with("CENTRIFUGO_")) {
        return None;
    }
    let is_set = |(prefix, _): &&(&str, &str)| {
        variables.get(&format!("{prefix}KEY")).is_some_and(|key| !key.is_empty())
    };
    let driver = variables.get("BROADCAST_CONNECTION").or(variables.get("BROADCAST_DRIVER"));
    let is_chosen =
        |(_, server): &&(&str, &str)| driver.is_some_and(|it| it.eq_ignore_ascii_case(server));
    let mut set = PREFIXES.iter().filter(is_set);
    let (prefix, server) = set.clone().find(is_chosen).or_else(|| set.next())?;
    let mut draft = Draft::new((*server).to_owned(), schema);
    let mut app = Table::new();
    for field in ["id", "key", "secret"] {
        let name = format!("{prefix}{}", field.to_ascii_uppercase());
        let value = variables.get(&name).cloned().unwrap_or_default();
        app.insert(field.to_owned(), value.into());
    }
    // These servers allow client events (whispers) unless they are disabled.
    let from = variables.get(&format!("{prefix}ACCEPT_CLIENT_EVENTS_FROM"));
    let client_events = from.is_none_or(|from| from == "all" || from == "members");
    app.insert("client_events".to_owned(), client_events.into());
    let max = variables.get(&format!("{prefix}MAX_CONNECTIONS")).and_then(|max| max.parse().ok());
    limit_connections(&mut app, max);
    if *server == "Reverb" {
        import_reverb_settings(variables, &mut draft);
    }
    add_apps(&mut draft, vec![app], &format!("{prefix}KEY"));
    Some(draft)
}

/// Imports the Reverb variables that aren't app fields in Orbweb.
fn import_reverb_settings(variables: &EnvVars, draft: &mut Draft) {
    let number = |name: &str| variables.get(name)?.parse::<i64>().ok();
    if let Some(port) = variables.get("REVERB_SERVER_PORT") {
        let host = variables.get("REVERB_SERVER_HOST").map_or("0.0.0.0", String::as_str);
        draft.set("listen", format!("{host}:{port}").into(), "REVERB_SERVER_PORT");
    }
    if let Some(seconds) = number("REVERB_APP_PING_INTERVAL") {
        draft.set("client.ping_interval", format!("{seconds}s").into(), "REVERB_APP_PING_INTERVAL");
    }
    for name in ["REVERB_APP_MAX_MESSAGE_SIZE", "REVERB_MAX_REQUEST_SIZE"] {
        let current = draft.assignments.get(MESSAGE_MAX).and_then(|it| it.value.as_integer());
        if let Some(bytes) =
            number(name).filter(|bytes| *bytes > current.unwrap_or(MESSAGE_BYTES_DEFAULT))
        {
            draft.set(MESSAGE_MAX, bytes.into(), name);
        }
    }
    for (name, reason) in REVERB_UNSUPPORTED {
        if variables.get(name).is_some_and(|value| !["", "false", "null", "0"].contains(&&**value))
        {
            draft.note_breaking(name, reason);
        }
    }
}

/// Both servers treat numbers below 1 as no limit.
fn limit_connections(app: &mut Table, max: Option<i64>) {
    app.extend(max.filter(|max| *max > 0).map(|max| ("connections_max".to_owned(), max.into())));
}

fn from_soketi(file: &Value, schema: &'static dyn Schema) -> Option<Draft> {
    let nested = || file.get("appManager")?.get("array")?.get("apps");
    let old_apps = file.get(APPS).or_else(nested)?.as_array()?;
    let mut draft = Draft::new("soketi".to_owned(), schema);
    if let Some(port) = file.get("port").and_then(Value::as_u64) {
        draft.set("listen", format!("0.0.0.0:{port}").into(), "port");
    }
    let (mut apps, mut hooks) = (Vec::new(), Vec::new());
    for old_app in old_apps {
        if old_app["enabled"] == false {
            draft.note("enabled", "disabled apps were left out", false);
            continue;
        }
        let mut app = Table::new();
        for field in ["id", "key", "secret"] {
            let number = old_app[field].as_u64().map(|number| number.to_string());
            let value = number.as_deref().or(old_app[field].as_str()).unwrap_or_default();
            app.insert(field.to_owned(), value.into());
        }
        limit_connections(&mut app, old_app["maxConnections"].as_i64());
        for (name, reason) in SOKETI_UNSUPPORTED {
            if old_app[name] == true || old_app[name].as_i64().is_some_and(|max| max > 0) {
                draft.note_breaking(name, reason);
            }
        }
        let events = old_app.get("enableClientMessages").and_then(Value::as_bool);
        app.insert("client_events".to_owned(), events.unwrap_or_default().into());
        let urls = old_app.get("webhooks").and_then(Value::as_array).into_iter().flatten();
        let mut urls = urls.filter_map(|hook| hook.get("url")?.as_str());
        if let Some(url) = urls.next() {
            let name = format!("webhooks-{}", hooks.len() + 1);
            app.insert("webhooks".to_owned(), name.clone().into());
            let hook = [("name".to_owned(), name.into()), ("url".to_owned(), url.into())];
            hooks.push(toml::Value::Table(hook.into_iter().collect()));
        }
        if urls.next().is_some() {
            draft.note_breaking("webhooks", ONE_WEBHOOK_URL);
        }
        apps.push(app);
    }
    if !hooks.is_empty() {
        draft.set("hooks", toml::Value::Array(hooks), "webhooks");
    }
    add_apps(&mut draft, apps, APPS);
    Some(draft)
}

/// Adds the apps, each with one namespace for all kinds of channels. If there are several apps, their users are kept
/// separate.
fn add_apps(draft: &mut Draft, mut apps: Vec<Table>, name: &str) {
    let is_single = apps.len() == 1;
    for app in &mut apps {
        let id = app.get("id").and_then(toml::Value::as_str).unwrap_or_default().to_owned();
        let namespace = if is_single { NAMESPACE.to_owned() } else { id.clone() };
        app.insert("namespace".to_owned(), namespace.clone().into());
        if !is_single {
            // Ids contain no colon, so no such prefix is a prefix of another.
            app.insert("user_prefix".to_owned(), format!("{id}:").into());
        }
        for (option, value) in [
            ("presence", true.into()),
            ("join_leave", true.into()),
            ("history_size", 1.into()),
            ("history_ttl", "30m".into()),
        ] {
            draft.set(&format!("namespaces.{namespace}.{option}"), value, option);
        }
        draft.namespaces.insert(namespace);
    }
    let apps = apps.into_iter().map(toml::Value::Table).collect();
    draft.set("pusher.apps", toml::Value::Array(apps), name);
}
