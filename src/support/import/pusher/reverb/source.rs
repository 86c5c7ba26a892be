//! Collects Reverb's settings, by the keys of `config/reverb.php`, from the files of a Laravel application.
use std::path::Path;

use crate::deployment::{self, Program};
use crate::draft::Draft;
use crate::equivalent::Equivalent::NotNeeded;
use crate::formats::php::{self, Function};
use crate::keys::{OldKeys, OldSetting};
use crate::pusher::laravel;
use crate::source_file::SourceFile;
use crate::values::{EnvVars, expand_variables, parse_string};

const PREFIX: &str = "REVERB_";
const CONFIG: &str = "config/reverb.php";
const CONFIG_MISSING: &str = "it wasn't found, so Reverb's defaults are assumed: one app, all origins, no TLS; if you have changed it, import again in the application's directory";
const ENV_MISSING: &str = "it wasn't found, so the defaults in config/reverb.php are assumed: import again where the application's variables are set";
const NOT_READ: &str = "left out, because config/reverb.php doesn't read this variable";

/// The variables that the stock `config/reverb.php` reads, each with its key and with a default that matters here.
const VARIABLES: [(&str, &str, Option<&str>); 23] = [
    ("APP_ACCEPT_CLIENT_EVENTS_FROM", "apps.apps.0.accept_client_events_from", Some("members")),
    ("APP_ACTIVITY_TIMEOUT", "apps.apps.0.activity_timeout", None),
    ("APP_ID", "apps.apps.0.app_id", None),
    ("APP_KEY", "apps.apps.0.key", None),
    ("APP_MAX_CONNECTIONS", "apps.apps.0.max_connections", None),
    ("APP_MAX_MESSAGE_SIZE", "apps.apps.0.max_message_size", None),
    ("APP_PING_INTERVAL", "apps.apps.0.ping_interval", Some("60")),
    ("APP_RATE_LIMITING_ENABLED", "apps.apps.0.rate_limiting.enabled", None),
    ("APP_RATE_LIMIT_DECAY_SECONDS", "apps.apps.0.rate_limiting.decay_seconds", None),
    ("APP_RATE_LIMIT_MAX_ATTEMPTS", "apps.apps.0.rate_limiting.max_attempts", None),
    ("APP_RATE_LIMIT_TERMINATE", "apps.apps.0.rate_limiting.terminate_on_limit", None),
    ("APP_SECRET", "apps.apps.0.secret", None),
    ("HOST", "apps.apps.0.options.host", None),
    ("MAX_REQUEST_SIZE", "servers.reverb.max_request_size", None),
    ("PORT", "apps.apps.0.options.port", None),
    ("PULSE_INGEST_INTERVAL", "servers.reverb.pulse_ingest_interval", None),
    ("SCALING_CHANNEL", "servers.reverb.scaling.channel", None),
    ("SCALING_ENABLED", "servers.reverb.scaling.enabled", None),
    ("SCHEME", "apps.apps.0.options.scheme", None),
    ("SERVER", "default", None),
    ("SERVER_HOST", "servers.reverb.host", None),
    ("SERVER_PATH", "servers.reverb.path", None),
    ("SERVER_PORT", "servers.reverb.port", None),
];

struct Reverb;

impl Program for Reverb {
    fn name(&self) -> &'static str {
        "Reverb"
    }

    fn is_variable(&self, name: &str) -> bool {
        name.starts_with(PREFIX)
    }

    fn is_config_key(&self, _: &str) -> bool {
        false
    }

    fn variable_of_flag(&self, flag: &str) -> Option<String> {
        ["host", "port", "path"].contains(&flag).then(|| format!("{PREFIX}SERVER_{flag}"))
    }
}

/// Reads `.env`, `config/reverb.php` or a deployment file, and the first two if they are in their usual places.
pub(super) fn read(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<OldKeys, String> {
    let root = if file.is_php() { file.dir.join("..") } else { file.dir.clone() };
    let variables = read_variables(file, &root, environment, draft)?;
    let own = laravel::keys(&variables, PREFIX);
    if file.is_php() && own.iter().next().is_none() && !root.join(".env").is_file() {
        draft.note_breaking(".env", ENV_MISSING);
    }

    let lookup = |function, name: &str| {
        if function == Function::Config {
            return Some(OldSetting::unknown(name));
        }
        own.get(name).cloned().or_else(|| Some(laravel::setting(name, variables.get(name)?)))
    };
    let keys = match file.is_php() {
        true => php::parse(&file.text, &lookup)?,
        false => match SourceFile::read_optional(&root.join(CONFIG))? {
            Some(config) => {
                php::parse(&config.text, &lookup).map_err(|it| format!("{CONFIG}: {it}"))?
            }
            None => {
                // Only the application's directory shows that it has no such file.
                draft.note(CONFIG, CONFIG_MISSING, !root.join("artisan").is_file());
                stock_keys(&own)
            }
        },
    };

    own.offer(|setting| {
        // A file from an older Reverb lacks the newer variables.
        let is_stock = |(name, ..): &(&str, _, _)| setting.name.strip_prefix(PREFIX) == Some(name);
        let is_ignored = !own.is_read(&setting.key) && VARIABLES.iter().any(is_stock);
        if is_ignored {
            draft.note(&setting.name, NOT_READ, false);
        }
        is_ignored
    });
    own.close(&[("REVERB_TELESCOPE_INGEST_INTERVAL", NotNeeded)], draft);
    Ok(keys)
}

fn read_variables(
    file: &SourceFile,
    root: &Path,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<EnvVars, String> {
    if file.is_env_file() {
        return laravel::read(&file.text, PREFIX, environment);
    }
    let text = SourceFile::read_optional(&root.join(".env"))?.map(|it| it.text).unwrap_or_default();
    let mut variables =
        laravel::read(&text, PREFIX, environment).map_err(|it| format!(".env: {it}"))?;
    if !file.is_php() {
        let found = deployment::find(&Reverb.parse(file)?, &Reverb, root)?.unwrap_or_default();
        deployment::note_unreadable(&found.unreadable_files, draft);
        for (name, mut value) in found.variables {
            expand_variables(&mut value, &variables);
            variables.insert(name, parse_string(&value).unwrap_or_else(|| value.to_string()));
        }
    }
    Ok(variables)
}

/// The keys that the stock `config/reverb.php` has with these variables.
fn stock_keys(variables: &OldKeys) -> OldKeys {
    let mut keys = OldKeys::default();
    for (name, key, default) in VARIABLES {
        let name = format!("{PREFIX}{name}");
        let value = variables.get(&name).map_or(default.into(), |setting| setting.value.clone());
        keys.push(OldSetting { name, key: key.to_owned(), value });
    }
    keys
}
