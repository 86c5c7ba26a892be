//! Imports soketi: its JSON file and its `SOKETI_*` variables.
mod apps;
mod source;

use serde_json::Value;

use super::app::add_apps;
use super::{ENCRYPTED_KEY, NAME_LENGTH, NO_CLIENT_CA, NO_MEMBER_LIMIT, import_path_prefix};
use crate::draft::Draft;
use crate::equivalent::Equivalent::{
    Custom, Differs, KnownKeys, NotNeeded, OnlyUpTo, Same, Unsupported,
};
use crate::equivalent::Equivalents;
use crate::keys::{OldKeys, OldSetting};
use crate::listen::{self, AdminEndpoints};
use crate::source_file::SourceFile;
use crate::values::{EnvVars, ValueKind};

pub(crate) use source::is_config;

const PORT_DEFAULT: u16 = 6001;
const METRICS_PORT_DEFAULT: u16 = 9601;
const CACHE_TTL_DEFAULT: &str = "1h";
const APPS_IN_DATABASE: &str = "soketi reads the apps from a database: add a `[[pusher.apps]]` table and a namespace for each of them";
const OTHER_METRICS: &str =
    "metrics have other names, and /usage isn't served: update your dashboards";

/// The keys that `apps` doesn't read.
const EQUIVALENTS: Equivalents = &[
    ("adapter.", NotNeeded),
    ("appManager.", NotNeeded),
    ("cache.", NotNeeded),
    ("channelLimits.cacheTtl", NotNeeded),
    ("channelLimits.maxNameLength", Differs(NAME_LENGTH)),
    ("cluster.", NotNeeded),
    (
        "cors.",
        Differs(
            "the HTTP API sends no CORS headers; `allowed_origins` of an app limits which pages may connect",
        ),
    ),
    ("database.", NotNeeded),
    ("databasePooling.", NotNeeded),
    ("debug", Differs("for a detailed log, set `log.level = \"debug\"`")),
    ("eventLimits.", KnownKeys("maxBatchSize maxChannelsAtOnce maxNameLength maxPayloadInKb")),
    (
        "httpApi.acceptTraffic.memoryThreshold",
        Differs(
            "/accept-traffic reports whether the node is ready, and `memory_max` limits its memory",
        ),
    ),
    ("httpApi.requestLimitInMb", OnlyUpTo(1, "a request has at most 1 MiB: split larger batches")),
    ("instance.process_id", NotNeeded),
    ("metrics.", KnownKeys("driver host port prometheus.prefix")),
    ("mode", Custom(import_mode)),
    ("pathPrefix", Custom(import_path_prefix)),
    ("presence.maxMemberSizeInKb", NotNeeded),
    ("presence.maxMembersPerChannel", Differs(NO_MEMBER_LIMIT)),
    ("queue.", NotNeeded),
    ("rateLimiter.", NotNeeded),
    (
        "shutdownGracePeriod",
        Differs("a node that stops drains its clients for up to `drain_timeout`"),
    ),
    ("ssl.caPath", Unsupported(NO_CLIENT_CA)),
    ("ssl.certPath", Same("client.tls.cert", ValueKind::String)),
    ("ssl.keyPath", Same("client.tls.key", ValueKind::String)),
    ("ssl.passphrase", Unsupported(ENCRYPTED_KEY)),
    ("userAuthenticationTimeout", NotNeeded),
    ("webhooks.batching.", Differs("a webhook request may always have several events")),
];

pub(crate) fn import(
    file: &SourceFile,
    environment: &EnvVars,
    draft: &mut Draft,
) -> Result<(), String> {
    let keys = source::read(file, environment, draft)?;
    listen::import(keys.given("host"), keys.given("port"), PORT_DEFAULT, draft);
    let metrics = keys.given("metrics.enabled").filter(|setting| read_flag(setting, draft));
    if let Some(metrics) = metrics {
        let (host, port) = (keys.given("metrics.host"), keys.given("metrics.port"));
        let admin = listen::parse_address(host, port, METRICS_PORT_DEFAULT, draft);
        draft.set("admin_listen", admin.to_string().into(), &metrics.name);
        draft.note(&metrics.name, OTHER_METRICS, false);
    }
    let endpoints = AdminEndpoints { admin_page: false, metrics: metrics.is_some() };
    listen::limit_admin_endpoints(&endpoints, draft);
    if let Some(adapter) = keys.given("adapter.driver").filter(|it| it.value != "local") {
        draft.replace_broker(&adapter.name);
    }
    match keys.given("appManager.driver").filter(|it| it.value != "array") {
        Some(manager) => draft.note_breaking(&manager.name, APPS_IN_DATABASE),
        None => {
            let apps = apps::import(&keys, draft);
            let ttl = cache_ttl(&keys, draft);
            add_apps(apps, Some(ttl), draft);
        }
    }
    keys.close(EQUIVALENTS, draft);
    Ok(())
}

fn cache_ttl<'a>(keys: &'a OldKeys, draft: &mut Draft) -> (toml::Value, &'a str) {
    let ttl = keys.given("channelLimits.cacheTtl");
    let ttl =
        ttl.and_then(|it| Some((draft.read("history_ttl", it, ValueKind::Seconds)?, &*it.name)));
    ttl.unwrap_or((CACHE_TTL_DEFAULT.into(), "the default of soketi"))
}

fn import_mode(setting: &OldSetting, draft: &mut Draft) {
    match setting.value.as_str() {
        Some("full" | "server") => drop(draft.unneeded.insert(setting.name.clone())),
        _ => draft.note_breaking(&setting.name, "all nodes serve clients and send webhooks: import the configuration of a soketi that serves clients"),
    }
}

/// Reads a boolean. An invalid one counts as false.
fn read_flag(setting: &OldSetting, draft: &mut Draft) -> bool {
    let is_on = draft.read(&setting.key, setting, ValueKind::Bool) == Some(true.into());
    if !is_on && matches!(setting.value, Value::String(_)) {
        draft.note_breaking(
            &setting.name,
            "soketi takes any text as true, but it was imported as false",
        );
    }
    is_on
}
