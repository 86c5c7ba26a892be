//! Apps that speak Pusher: those in the `.env` file of a Laravel application, for Reverb or Pusher, and in the JSON file of
//! soketi.
use std::path::Path;

use serde_json::Value;
use toml::Table;

use super::Schema;
use super::draft::Draft;
use super::variables::ProcessVariables;
use super::{dotenv, json};
use orbweb_reading::text::read_text;

/// The namespace of an app that is alone.
const NAMESPACE: &str = "app";
/// The beginnings of the names of variables, with the servers that read them. That of Laravel's driver counts, or
/// else the first that is set.
const PREFIXES: [(&str, &str); 3] =
    [("REVERB_APP_", "Reverb"), ("PUSHER_APP_", "Pusher"), ("SOKETI_DEFAULT_APP_", "soketi")];
/// The apps in the file of soketi.
const APPS: &str = "appManager.array.apps";
const WEBHOOKS: &str =
    "an app has one address for webhooks, which gets those of all kinds: the first was taken";
const MESSAGE_MAX: &str = "message_max";
/// Bytes that a message may have here unless the configuration says more.
const MESSAGE_BYTES: i64 = 64 * 1024;
const RATES: &str =
    "limit clients by `commands_per_second` and `publications_per_second` of the app's namespace";
/// Variables of Reverb that have no equal, with what to do.
const REVERB_LACKS: [(&str, &str); 3] = [
    (
        "REVERB_SERVER_PATH",
        "paths have no prefix here: let a proxy take it off, or remove it from the application",
    ),
    (
        "REVERB_SCALING_ENABLED",
        "nodes work together without Redis: give all the same secret, and let them join each other",
    ),
    ("REVERB_APP_RATE_LIMITING_ENABLED", RATES),
];
/// The same for the fields of an app of soketi.
const SOKETI_LACKS: [(&str, &str); 4] = [
    ("maxClientEventsPerSecond", RATES),
    ("maxBackendEventsPerSecond", "requests of services have no limit a second"),
    ("maxReadRequestsPerSecond", "requests of services have no limit a second"),
    ("enableUserAuthentication", "clients that don't sign in stay connected"),
];

/// The settings of such a file; `None` if it is another one, or can't be read.
pub(super) fn import(path: &Path, schema: &'static dyn Schema) -> Option<Draft> {
    let text = read_text(path).ok()?;
    if text.trim_start().starts_with('{') {
        return of_soketi(&json::parse(&text).ok()?, schema);
    }
    of_variables(&dotenv::read(&text), schema)
}

fn of_variables(all: &ProcessVariables, schema: &'static dyn Schema) -> Option<Draft> {
    // Applications that have moved to Centrifugo often keep the variables of Pusher.
    if all.iter().any(|(name, _)| name.starts_with("CENTRIFUGO_")) {
        return None;
    }
    let is_set = |(prefix, _): &&(&str, &str)| {
        all.get(&format!("{prefix}KEY")).is_some_and(|key| !key.is_empty())
    };
    let driver = all.get("BROADCAST_CONNECTION").or(all.get("BROADCAST_DRIVER"));
    let is_chosen =
        |(_, server): &&(&str, &str)| driver.is_some_and(|it| it.eq_ignore_ascii_case(server));
    let mut set = PREFIXES.iter().filter(is_set);
    let (prefix, server) = set.clone().find(is_chosen).or_else(|| set.next())?;
    let mut draft = Draft::new((*server).to_owned(), schema);
    let mut app = Table::new();
    for field in ["id", "key", "secret"] {
        let name = format!("{prefix}{}", field.to_ascii_uppercase());
        let value = all.get(&name).cloned().unwrap_or_default();
        app.insert(field.to_owned(), value.into());
    }
    // Whispers work there unless somebody has switched them off.
    let from = all.get(&format!("{prefix}ACCEPT_CLIENT_EVENTS_FROM"));
    let whispers = from.is_none_or(|from| from == "all" || from == "members");
    app.insert("client_events".to_owned(), whispers.into());
    let most = all.get(&format!("{prefix}MAX_CONNECTIONS")).and_then(|most| most.parse().ok());
    limit_connections(&mut app, most);
    if *server == "Reverb" {
        of_reverb(all, &mut draft);
    }
    add(&mut draft, vec![app], &format!("{prefix}KEY"));
    Some(draft)
}

/// Takes the variables of Reverb that aren't fields of an app here.
fn of_reverb(all: &ProcessVariables, draft: &mut Draft) {
    let number = |name: &str| all.get(name)?.parse::<i64>().ok();
    if let Some(port) = all.get("REVERB_SERVER_PORT") {
        let host = all.get("REVERB_SERVER_HOST").map_or("0.0.0.0", String::as_str);
        draft.set("listen", format!("{host}:{port}").into(), "REVERB_SERVER_PORT");
    }
    if let Some(seconds) = number("REVERB_APP_PING_INTERVAL") {
        draft.set("client.ping_interval", format!("{seconds}s").into(), "REVERB_APP_PING_INTERVAL");
    }
    for name in ["REVERB_APP_MAX_MESSAGE_SIZE", "REVERB_MAX_REQUEST_SIZE"] {
        let taken = draft.assignments.get(MESSAGE_MAX).and_then(|it| it.value.as_integer());
        if let Some(bytes) = number(name).filter(|bytes| *bytes > taken.unwrap_or(MESSAGE_BYTES)) {
            draft.set(MESSAGE_MAX, bytes.into(), name);
        }
    }
    for (name, why) in REVERB_LACKS {
        if all.get(name).is_some_and(|value| !["", "false", "null", "0"].contains(&&**value)) {
            draft.lose(name, why);
        }
    }
}

/// Both servers take numbers below 1 for no limit.
fn limit_connections(app: &mut Table, most: Option<i64>) {
    app.extend(
        most.filter(|most| *most > 0).map(|most| ("connections_max".to_owned(), most.into())),
    );
}

fn of_soketi(file: &Value, schema: &'static dyn Schema) -> Option<Draft> {
    let nested = || file.get("appManager")?.get("array")?.get("apps");
    let given = file.get(APPS).or_else(nested)?.as_array()?;
    let mut draft = Draft::new("soketi".to_owned(), schema);
    if let Some(port) = file.get("port").and_then(Value::as_u64) {
        draft.set("listen", format!("0.0.0.0:{port}").into(), "port");
    }
    let (mut apps, mut hooks) = (Vec::new(), Vec::new());
    for given in given {
        if given["enabled"] == false {
            draft.note("enabled", "apps that are switched off were left out", false);
            continue;
        }
        let mut app = Table::new();
        for field in ["id", "key", "secret"] {
            let number = given[field].as_u64().map(|number| number.to_string());
            let value = number.as_deref().or(given[field].as_str()).unwrap_or_default();
            app.insert(field.to_owned(), value.into());
        }
        limit_connections(&mut app, given["maxConnections"].as_i64());
        for (name, why) in SOKETI_LACKS {
            if given[name] == true || given[name].as_i64().is_some_and(|most| most > 0) {
                draft.lose(name, why);
            }
        }
        let events = given.get("enableClientMessages").and_then(Value::as_bool);
        app.insert("client_events".to_owned(), events.unwrap_or_default().into());
        let addresses = given.get("webhooks").and_then(Value::as_array).into_iter().flatten();
        let mut addresses = addresses.filter_map(|hook| hook.get("url")?.as_str());
        if let Some(url) = addresses.next() {
            let name = format!("webhooks-{}", hooks.len() + 1);
            app.insert("webhooks".to_owned(), name.clone().into());
            let hook = [("name".to_owned(), name.into()), ("url".to_owned(), url.into())];
            hooks.push(toml::Value::Table(hook.into_iter().collect()));
        }
        if addresses.next().is_some() {
            draft.lose("webhooks", WEBHOOKS);
        }
        apps.push(app);
    }
    if !hooks.is_empty() {
        draft.set("hooks", toml::Value::Array(hooks), "webhooks");
    }
    add(&mut draft, apps, APPS);
    Some(draft)
}

/// Adds apps, each with a namespace for all kinds of channels. Several apps have different users.
fn add(draft: &mut Draft, mut apps: Vec<Table>, name: &str) {
    let is_alone = apps.len() == 1;
    for app in &mut apps {
        let id = app.get("id").and_then(toml::Value::as_str).unwrap_or_default().to_owned();
        let namespace = if is_alone { NAMESPACE.to_owned() } else { id.clone() };
        app.insert("namespace".to_owned(), namespace.clone().into());
        if !is_alone {
            // No id has a colon, so none of these begins with another.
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
