//! Imports webman's push plugin: `config/plugin/webman/push/app.php`, and the `process.php` next to it.
use toml::Table;

use super::app::{App, add_apps, add_hook};
use super::laravel;
use crate::draft::Draft;
use crate::equivalent::Equivalent::{NotNeeded, Unsupported};
use crate::equivalent::Equivalents;
use crate::formats::php::{self, Function};
use crate::keys::{OldKeys, OldSetting};
use crate::listen::{self, AdminEndpoints};
use crate::source_file::SourceFile;
use crate::values::EnvVars;

const PORT_DEFAULT: u16 = 3131;
/// The app id in all calls of the plugin's `Api.php`.
const APP_ID: usize = 1024;
/// What `process.php` puts before the keys of `app.php`.
const CONFIG_PREFIX: &str = "plugin.webman.push.app.";
/// The application's directory, relative to that of the files.
const ROOT: &str = "../../../..";
const ONE_PORT: &str = "backends use the same port as clients: change it to the port of `listen`, and remove the plugin's server from process.php";
const ONE_ID: &str = "each app needs its own `id`, but Api.php always calls /apps/1024: let the backends of this app call its `id` in the new file";
const TLS: &str = "name the certificate and its key in `client.tls.cert` and `client.tls.key`";

const EQUIVALENTS: Equivalents = &[
    ("api", Unsupported(ONE_PORT)),
    ("auth", NotNeeded),
    ("enable", NotNeeded),
    ("server.constructor.api_listen", Unsupported(ONE_PORT)),
    ("server.context.", Unsupported(TLS)),
    ("server.count", NotNeeded),
    ("server.handler", NotNeeded),
    ("server.reloadable", NotNeeded),
    ("server.transport", Unsupported(TLS)),
];

pub(crate) fn import(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<(), String> {
    let dotenv = SourceFile::read_optional(&file.dir.join(ROOT).join(".env"))?;
    let has_env_file = dotenv.is_some();
    let variables =
        laravel::read(&dotenv.map(|it| it.text).unwrap_or_default(), "PUSH", environment)?;
    let outside = |function, name: &str| match (function, variables.get(name)) {
        (Function::Env, Some(text)) => Some(laravel::setting(name, text)),
        (Function::Env, None) if has_env_file => None,
        _ => Some(OldSetting::unknown(name)),
    };

    let config = php::parse(&file.text, &outside)?;
    let lookup = |function, name: &str| match name.strip_prefix(CONFIG_PREFIX) {
        Some(key) => config.get(key).cloned(),
        None => outside(function, name),
    };
    let process = SourceFile::read_optional(&file.dir.join("process.php"))?;
    let process = process.map(|it| php::parse(&it.text, &lookup)).transpose();
    let process = process.map_err(|error| format!("process.php: {error}"))?.unwrap_or_default();

    import_address(process.given("server.listen").or_else(|| config.given("websocket")), draft);
    let mut apps = Vec::new();
    for (key, mut keys) in process.tables("server.constructor.app_info", draft) {
        keys.set(OldSetting::new("app_key", key.into()));
        apps.push(import_app(&keys, apps.len(), draft));
        keys.close(&[], draft);
    }
    if apps.is_empty() {
        apps.push(import_app(&config, 0, draft));
    }
    add_apps(apps, None, draft);
    process.close(EQUIVALENTS, draft);
    config.close(EQUIVALENTS, draft);
    Ok(())
}

/// Imports an address such as `websocket://0.0.0.0:3131`.
fn import_address(setting: Option<&OldSetting>, draft: &mut Draft) {
    let name = setting.map_or("websocket", |setting| &setting.name);
    let url = setting.and_then(|setting| draft.read_string("listen", setting)).unwrap_or_default();
    let address = url.split_once("://").map_or(&*url, |(_, address)| address).trim_end_matches('/');
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let [host, port] = [host, port].map(|part| OldSetting::new(name, part.into()));
    listen::import(Some(&host), Some(&port), PORT_DEFAULT, draft);
    listen::limit_admin_endpoints(&AdminEndpoints::default(), draft);
}

fn import_app(keys: &OldKeys, index: usize, draft: &mut Draft) -> App {
    let (mut app, name) = (App::default(), keys.name_of("app_secret"));
    app.set("id", (APP_ID + index).to_string(), &name, draft);
    if index > 0 {
        draft.note_breaking(&format!("app {} of app_info", index + 1), ONE_ID);
    }
    app.import_credential("key", keys, "app_key", draft);
    app.import_credential("secret", keys, "app_secret", draft);
    // The plugin has no settings for these.
    app.set("client_events", true, &name, draft);
    app.set("webman_names", true, &name, draft);
    app.set("activity_timeout", "55s", &name, draft);
    let [channels, users] =
        ["channel_hook", "user_hook"].map(|key| add_hook(keys.given(key)?, Table::new(), draft));
    if channels.is_some() && users.is_none() {
        let reason =
            "it isn't set, so `channel_hook` receives `user_added` and `user_removed`, too";
        draft.note("user_hook", reason, false);
    }
    for (field, hook) in [("webhooks", channels), ("user_webhooks", users)] {
        if let Some(hook) = hook {
            app.set(field, hook, &name, draft);
        }
    }
    app
}
