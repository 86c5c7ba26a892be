//! Collects soketi's settings, by the dotted keys of its JSON file. Variables override the file.
use serde_json::Value;

use super::apps::APPS;
use crate::deployment::{self, Program, Variables, is_service_discovery};
use crate::draft::Draft;
use crate::formats::dotenv::{Dialect, EnvFile};
use crate::keys::{OldKeys, OldSetting};
use crate::pusher::laravel;
use crate::source_file::SourceFile;
use crate::tree::Tree;
use crate::values::{EnvVars, expand_variables};

const PREFIX: &str = "SOKETI_";
/// Top-level keys that the files of other servers don't have.
const SECTIONS: &str = "adapter appManager channelLimits databasePooling eventLimits httpApi pathPrefix rateLimiter shutdownGracePeriod ssl userAuthenticationTimeout";

/// Variables without their prefix, each with its key.
const VARIABLES: [(&str, &str); 28] = [
    ("ADAPTER_DRIVER", "adapter.driver"),
    ("APP_MANAGER_DRIVER", "appManager.driver"),
    ("CHANNEL_CACHE_TTL", "channelLimits.cacheTtl"),
    ("CHANNEL_LIMITS_MAX_NAME_LENGTH", "channelLimits.maxNameLength"),
    ("DEBUG", "debug"),
    ("EVENT_MAX_BATCH_SIZE", "eventLimits.maxBatchSize"),
    ("EVENT_MAX_CHANNELS_AT_ONCE", "eventLimits.maxChannelsAtOnce"),
    ("EVENT_MAX_NAME_LENGTH", "eventLimits.maxNameLength"),
    ("EVENT_MAX_SIZE_IN_KB", "eventLimits.maxPayloadInKb"),
    ("HOST", "host"),
    ("HTTP_ACCEPT_TRAFFIC_MEMORY_THRESHOLD", "httpApi.acceptTraffic.memoryThreshold"),
    ("METRICS_DRIVER", "metrics.driver"),
    ("METRICS_ENABLED", "metrics.enabled"),
    ("METRICS_HOST", "metrics.host"),
    ("METRICS_PROMETHEUS_PREFIX", "metrics.prometheus.prefix"),
    ("METRICS_SERVER_PORT", "metrics.port"),
    ("MODE", "mode"),
    ("PATH_PREFIX", "pathPrefix"),
    ("PORT", "port"),
    ("PRESENCE_MAX_MEMBERS", "presence.maxMembersPerChannel"),
    ("PRESENCE_MAX_MEMBER_SIZE", "presence.maxMemberSizeInKb"),
    ("SHUTDOWN_GRACE_PERIOD", "shutdownGracePeriod"),
    ("SSL_CA", "ssl.caPath"),
    ("SSL_CERT", "ssl.certPath"),
    ("SSL_KEY", "ssl.keyPath"),
    ("SSL_PASS", "ssl.passphrase"),
    ("USER_AUTHENTICATION_TIMEOUT", "userAuthenticationTimeout"),
    ("WEBHOOKS_BATCHING", "webhooks.batching.enabled"),
];
/// The same for the `DEFAULT_APP_` variables, which set the first app.
const APP_VARIABLES: [(&str, &str); 11] = [
    ("ENABLED", "enabled"),
    ("ENABLE_CLIENT_MESSAGES", "enableClientMessages"),
    ("ID", "id"),
    ("KEY", "key"),
    ("MAX_BACKEND_EVENTS_PER_SEC", "maxBackendEventsPerSecond"),
    ("MAX_CLIENT_EVENTS_PER_SEC", "maxClientEventsPerSecond"),
    ("MAX_CONNS", "maxConnections"),
    ("MAX_READ_REQ_PER_SEC", "maxReadRequestsPerSecond"),
    ("SECRET", "secret"),
    ("USER_AUTHENTICATION", "enableUserAuthentication"),
    ("WEBHOOKS", "webhooks"),
];
/// The prefixes of variables whose whole section has one equivalent, each with that section.
const SECTION_VARIABLES: [(&str, &str); 8] = [
    ("ADAPTER_", "adapter"),
    ("APP_MANAGER_", "appManager"),
    ("CACHE_", "cache"),
    ("CLUSTER_", "cluster"),
    ("DB_", "database"),
    ("QUEUE_", "queue"),
    ("RATE_LIMITER_", "rateLimiter"),
    ("WEBHOOKS_BATCHING_", "webhooks.batching"),
];

struct Soketi;

impl Program for Soketi {
    fn name(&self) -> &'static str {
        "soketi"
    }

    fn is_variable(&self, name: &str) -> bool {
        name.starts_with(PREFIX)
    }

    fn is_config_key(&self, key: &str) -> bool {
        SECTIONS.split(' ').any(|section| key.split('.').next() == Some(section))
    }
}

/// Whether a file with these keys and this name is soketi's JSON file.
pub(crate) fn is_config(tree: &Tree, name: &str) -> bool {
    let has_address = tree.contains_key("port") || tree.contains_key("host");
    tree.keys().any(|key| Soketi.is_config_key(key)) && !deployment::starts(tree, Soketi.name())
        || has_address && name.contains(Soketi.name())
}

/// Reads the JSON file with the `.env` next to it, an env file, or a deployment file.
pub(super) fn read(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<OldKeys, String> {
    let mut tree = Tree::new();
    let mut variables: Variables;
    let (mut references, mut application) = (EnvVars::new(), EnvVars::new());
    if file.is_env_file() {
        variables = read_env_file(&file.text, environment)?;
        application = laravel::read(&file.text, "PUSHER_APP_", environment)?;
    } else {
        tree = Soketi.parse(file)?;
        if is_config(&tree, &file.name) {
            let text = SourceFile::read_optional(&file.dir.join(".env"))?.map(|it| it.text);
            variables = read_env_file(&text.unwrap_or_default(), environment)
                .map_err(|it| format!(".env: {it}"))?;
        } else {
            let found = deployment::find(&tree, &Soketi, &file.dir)?.unwrap_or_default();
            deployment::note_unreadable(&found.unreadable_files, draft);
            (tree, variables, references) = (found.tree, found.variables, found.environment);
        }
    }
    references.extend(environment.clone());
    let is_own = |(name, text): &(&String, &String)| {
        Soketi.is_variable(name) && !is_service_discovery(name, text)
    };
    variables
        .extend(environment.iter().filter(is_own).map(|(name, it)| (name.clone(), (**it).into())));
    for it in tree.values_mut().chain(variables.values_mut()) {
        expand_variables(it, &references);
    }
    let mut keys = OldKeys::of_table("", &tree.into());
    // The application's credentials are the app's, unless soketi's own variables set them.
    for field in ["id", "key", "secret"] {
        let name = format!("PUSHER_APP_{}", field.to_ascii_uppercase());
        if let Some(text) = application.get(&name) {
            keys.set(OldSetting {
                key: format!("{APPS}.0.{field}"),
                ..laravel::setting(&name, text)
            });
        }
    }
    for (name, value) in variables.into_iter().filter(|(_, value)| value != "") {
        let key = key_of_variable(&name).unwrap_or_else(|| name.clone());
        keys.set(OldSetting { name, key, value: parse_json(value) });
    }
    Ok(keys)
}

/// soketi or Docker Compose may read the file, so a value on which they disagree is an error.
fn read_env_file(text: &str, environment: &EnvVars) -> Result<Variables, String> {
    let parse =
        |dialect| EnvFile::parse(text, dialect, environment).checked(|it| Soketi.is_variable(it));
    let (node, compose) = (parse(Dialect::Node)?, parse(Dialect::Compose)?);
    let own = compose.into_iter().filter(|(name, _)| Soketi.is_variable(name));
    let agreed = own.map(|(name, text)| match node.get(&name) == Some(&text) {
        true => Ok((name, text.into())),
        false => Err(format!(
            "soketi and Docker Compose read the `#` or `\\` in {name} differently: put the real value in single quotes"
        )),
    });
    agreed.collect()
}

fn key_of_variable(name: &str) -> Option<String> {
    let name = name.strip_prefix(PREFIX)?;
    if let Some(name) = name.strip_prefix("DEFAULT_APP_") {
        let (_, field) = APP_VARIABLES.iter().find(|(known, _)| *known == name)?;
        return Some(format!("{APPS}.0.{field}"));
    }
    let known = VARIABLES.iter().find(|(known, _)| *known == name);
    known.map(|(_, key)| (*key).to_owned()).or_else(|| {
        let mut sections = SECTION_VARIABLES.iter();
        sections
            .find_map(|(prefix, section)| Some(format!("{section}.{}", name.strip_prefix(prefix)?)))
    })
}

/// soketi parses a variable as JSON if it can. Numbers stay as they are written, because they may be secrets.
fn parse_json(value: Value) -> Value {
    let parsed = value.as_str().and_then(|text| serde_json::from_str::<Value>(text).ok());
    match parsed {
        Some(Value::Number(number)) if number.as_u64() == Some(0) => 0.into(),
        Some(Value::Number(_) | Value::Null) | None => value,
        Some(parsed) => parsed,
    }
}
