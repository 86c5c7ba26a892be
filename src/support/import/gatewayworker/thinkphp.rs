//! Reads ThinkPHP's `config/gateway_worker.php`, from which `php think worker:gateway` creates one Gateway, and its
//! `.env`, which is an INI file.
use serde_json::json;

use super::source::{CHECK_LISTENERS, Gateway};
use crate::draft::Draft;
use crate::keys::{OldKeys, OldSetting};
use crate::placeholder;
use crate::values::{EnvVars, parse_string};

const DEPLOY: &str = "gateway_deploy";
/// The parts of the address, each with ThinkPHP's default.
const ADDRESS: [(&str, &str); 3] =
    [("protocol", "websocket"), ("host", "0.0.0.0"), ("port", "2347")];
/// The keys and sections that configure PHP's processes.
const PROCESS_KEYS: [&str; 7] = [
    "businessWorker",
    "businessWorker_deploy",
    "register_deploy",
    "daemonize",
    "logFile",
    "pidFile",
    "stdoutFile",
];
const REPLACED: &str = "nodes replace the Gateway and the Register: set `gateway_deploy` and `register_deploy` to false";
const NOT_DEPLOYED: &str = "it is off, so ThinkPHP starts no Gateway from this file: check that your Gateway has these settings";

/// Whether a file with this name and these keys is ThinkPHP's.
pub(crate) fn is_config(name: &str, keys: &OldKeys) -> bool {
    name == "gateway_worker.php" || keys.has(DEPLOY)
}

/// ThinkPHP assigns the keys that it doesn't read itself to the Gateway's properties.
pub(super) fn gateway(config: &OldKeys, draft: &mut Draft) -> Gateway {
    match config.enabled(DEPLOY) {
        Some(deploy) if draft.note_if_unknown(deploy, CHECK_LISTENERS) => {}
        Some(deploy) => draft.note(&deploy.name, REPLACED, false),
        None => draft.note_breaking(DEPLOY, NOT_DEPLOYED),
    }

    // Unlike GatewayWorker, ThinkPHP sends pings by default.
    let defaults = json!({"pingInterval": 30, "pingData": r#"{"type":"ping"}"#});
    let mut keys = OldKeys::of_table("", &defaults);
    keys.set(address(config));

    for setting in config.iter().filter(|setting| !config.is_read(&setting.key)) {
        let section = setting.key.split('.').next().unwrap_or_default();
        if PROCESS_KEYS.contains(&section) {
            draft.unneeded.insert(section.to_owned());
        } else {
            keys.set(setting.clone());
        }
    }
    Gateway { name: "the Gateway".to_owned(), keys }
}

/// `socket` is the whole address, and overrides its parts.
fn address(config: &OldKeys) -> OldSetting {
    let [protocol, host, port] = ADDRESS.map(|(key, default)| match config.enabled(key) {
        Some(part) => parse_string(&part.value).unwrap_or_else(|| placeholder::for_unknown(key)),
        None => default.to_owned(),
    });
    let of_parts =
        OldSetting::new("protocol, host, port", format!("{protocol}://{host}:{port}").into());
    let address = config.enabled("socket").cloned().unwrap_or(of_parts);
    OldSetting { key: "listen".to_owned(), ..address }
}

/// The variable that `env` reads: `gateway.port` is `GATEWAY_PORT`, or `PORT` in the section `[GATEWAY]`.
pub(super) fn variable_name(name: &str) -> String {
    name.replace('.', "_").to_ascii_uppercase()
}

/// Parses a `.env`. It overrides the environment, in which a name may have the prefix `PHP_`.
pub(super) fn variables(text: &str, environment: &EnvVars) -> EnvVars {
    let mut variables = EnvVars::new();
    for (name, value) in environment {
        variables.insert(name.strip_prefix("PHP_").unwrap_or(name).to_owned(), value.clone());
    }

    let mut prefix = String::new();
    for line in text.lines().map(str::trim) {
        if let Some((section, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            prefix = format!("{section}_");
        } else if let Some((key, value)) = line.split_once('=') {
            let name = variable_name(&format!("{prefix}{}", key.trim()));
            let value =
                plain_value(value).map_or_else(|| placeholder::for_unknown(&name), str::to_owned);
            variables.insert(name, value);
        }
    }
    variables
}

/// `None` for escapes, operators and single quotes, whose meaning depends on the mode of PHP's INI parser.
fn plain_value(text: &str) -> Option<&str> {
    if let Some(quoted) = text.trim().strip_prefix('"') {
        let (value, rest) = quoted.split_once('"')?;
        let is_whole = rest.is_empty() || rest.trim_start().starts_with(';');
        return (is_whole && !value.contains('\\')).then_some(value);
    }
    let value = text.split(';').next()?.trim();
    (!value.contains(|c| "\"'\\|&~!^()".contains(c))).then_some(value)
}
