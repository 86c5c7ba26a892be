//! Imports Laravel Reverb: `config/reverb.php` and the variables that it reads. Either file leads to the other.
mod source;

use std::net::SocketAddr;

use super::app::{App, add_apps};
use super::{CLIENT_RATE_LIMIT, ENCRYPTED_KEY, NO_CLIENT_CA, import_path_prefix};
use crate::draft::Draft;
use crate::equivalent::Equivalent::{Custom, KnownKeys, NotNeeded, OnlyValue, Same, Unsupported};
use crate::equivalent::Equivalents;
use crate::keys::{OldKeys, OldSetting};
use crate::listen::{self, AdminEndpoints};
use crate::source_file::SourceFile;
use crate::values::{EnvVars, ValueKind, duration_from_toml, parse_integer};

const PORT_DEFAULT: u16 = 8080;
const PING_INTERVAL: &str = "client.ping_interval";
const OTHER_PROVIDER: &str = "only the apps in the file are imported: add a `[[pusher.apps]]` table for each app of your provider";
const COMPUTED_TLS: &str = "it isn't a literal array, and the import runs no PHP: if Reverb uses TLS, set `client.tls.cert` and `client.tls.key`";
const MEMBERS_ONLY: &str = "only the subscribers of a channel can send client events to it";
const NO_ORIGIN: &str = "Reverb refuses all clients if this list is empty, and Orbweb none: set `allowed_origins` of the app";

const SERVER_EQUIVALENTS: Equivalents = &[
    ("apps.provider", OnlyValue("config", OTHER_PROVIDER)),
    ("default", NotNeeded),
    ("servers.reverb.", KnownKeys("hostname pulse_ingest_interval telescope_ingest_interval")),
    ("servers.reverb.max_request_size", Custom(import_message_max)),
    ("servers.reverb.options.tls", Unsupported(COMPUTED_TLS)),
    ("servers.reverb.options.tls.", KnownKeys("allow_self_signed verify_peer_name")),
    ("servers.reverb.options.tls.cafile", Unsupported(NO_CLIENT_CA)),
    ("servers.reverb.options.tls.local_cert", Same("client.tls.cert", ValueKind::String)),
    ("servers.reverb.options.tls.local_pk", Same("client.tls.key", ValueKind::String)),
    ("servers.reverb.options.tls.passphrase", Unsupported(ENCRYPTED_KEY)),
    ("servers.reverb.options.tls.verify_peer", Unsupported(NO_CLIENT_CA)),
    ("servers.reverb.path", Custom(import_path_prefix)),
    ("servers.reverb.scaling.", NotNeeded),
];

const APP_EQUIVALENTS: Equivalents = &[
    ("max_message_size", Custom(import_message_max)),
    // These say where the application finds the server.
    ("options.", NotNeeded),
    ("rate_limiting.", KnownKeys("decay_seconds max_attempts terminate_on_limit")),
    ("rate_limiting.enabled", Unsupported(CLIENT_RATE_LIMIT)),
];

pub(crate) fn import(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<(), String> {
    let keys = source::read(file, environment, draft)?;
    let (host, port) = (keys.given("servers.reverb.host"), keys.given("servers.reverb.port"));
    let address = listen::import(host, port, PORT_DEFAULT, draft);
    listen::limit_admin_endpoints(&AdminEndpoints::default(), draft);
    if let Some(scaling) = keys.enabled("servers.reverb.scaling.enabled") {
        draft.replace_broker(&scaling.name);
    }
    let has_tls = keys.iter().any(|it| it.key.ends_with(".local_cert") && !it.value.is_null());
    let mut apps = Vec::new();
    for (_, app) in keys.tables("apps.apps", draft) {
        apps.push(import_app(&app, draft));
        note_proxy(&app, address, has_tls, draft);
        app.close(APP_EQUIVALENTS, draft);
    }
    if apps.is_empty() {
        draft.note_breaking("apps.apps", "it has no app, so no client can connect");
    }
    add_apps(apps, None, draft);
    keys.close(SERVER_EQUIVALENTS, draft);
    Ok(())
}

fn import_app(keys: &OldKeys, draft: &mut Draft) -> App {
    let mut app = App::default();
    for (field, old_key) in [("id", "app_id"), ("key", "key"), ("secret", "secret")] {
        app.import_credential(field, keys, old_key, draft);
    }
    app.import_connections_max(keys.given("max_connections"), draft);
    match keys.given("activity_timeout") {
        None => app.set("activity_timeout", "30s", "activity_timeout", draft),
        timeout => app.import("activity_timeout", timeout, ValueKind::Seconds, draft),
    }
    if let Some(interval) = keys.given("ping_interval") {
        import_ping_interval(interval, draft);
    }
    import_client_events(keys, &mut app, draft);
    match keys.given("allowed_origins").map(|setting| (setting, setting.value.as_array())) {
        Some((_, Some(list))) if list.iter().any(|origin| origin == "*") => {}
        Some((setting, Some(list))) if list.is_empty() => {
            draft.note_breaking(&setting.name, NO_ORIGIN)
        }
        origins => {
            app.import("allowed_origins", origins.map(|it| it.0), ValueKind::StringList, draft)
        }
    }
    app
}

/// Reverb accepts client events from `all` if the key is missing, and from nobody for any value but two.
fn import_client_events(keys: &OldKeys, app: &mut App, draft: &mut Draft) {
    let name = keys.name_of("accept_client_events_from");
    let from = match keys.get("accept_client_events_from").filter(|it| !it.value.is_null()) {
        None => "all".to_owned(),
        Some(setting) if setting.value == false => String::new(),
        Some(setting) => {
            draft.read_string("pusher.apps.client_events", setting).unwrap_or_default()
        }
    };
    app.allow_client_events(from == "all" || from == "members", &name, draft);
    if from == "all" {
        draft.note(&name, MEMBERS_ONLY, false);
    }
}

/// All apps share one interval, so the shortest wins.
fn import_ping_interval(setting: &OldSetting, draft: &mut Draft) {
    let Some(interval) = draft.read(PING_INTERVAL, setting, ValueKind::Seconds) else { return };
    let seconds = duration_from_toml(&interval).unwrap_or_default().as_secs();
    let current = draft.assignments.get(PING_INTERVAL).and_then(|it| duration_from_toml(&it.value));
    if current.is_some_and(|current| current.as_secs() != seconds) {
        draft.note(&setting.name, "all apps share the shortest ping interval", false);
    }
    if seconds == 0 || current.is_some_and(|current| current.as_secs() <= seconds) {
        return;
    }
    draft.set(PING_INTERVAL, interval, &setting.name);
    if Some(seconds) <= draft.schema.default_of("client.pong_timeout").map(i64::unsigned_abs) {
        let timeout = format!("{}ms", seconds * 500);
        draft.set("client.pong_timeout", timeout.into(), "half of the ping interval");
    }
}

/// Notes that the application doesn't connect to the address of the nodes.
fn note_proxy(app: &OldKeys, address: SocketAddr, has_tls: bool, draft: &mut Draft) {
    let port = app.given("options.port");
    if let Some(port) = port.filter(|it| parse_integer(&it.value) != Some(address.port().into())) {
        let reason = format!(
            "nodes listen on port {}: keep your proxy, or change `listen` if you start Reverb with `--port`",
            address.port()
        );
        draft.note(&port.name, &reason, false);
    }
    if let Some(scheme) = app.given("options.scheme").filter(|it| it.value == "https" && !has_tls) {
        let reason = "nodes listen without TLS: keep your proxy, or set `client.tls.cert` and `client.tls.key`";
        draft.note(&scheme.name, reason, false);
    }
}

fn import_message_max(setting: &OldSetting, draft: &mut Draft) {
    draft.import_message_max(setting, ValueKind::Integer);
}
