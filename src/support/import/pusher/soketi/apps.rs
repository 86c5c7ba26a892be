//! Imports soketi's apps, with their limits and webhooks.
use toml::Table;

use super::read_flag;
use crate::draft::Draft;
use crate::equivalent::Equivalent::{Custom, Differs, NotNeeded, Unsupported};
use crate::equivalent::Equivalents;
use crate::keys::{OldKeys, OldSetting};
use crate::pusher::app::{App, import_webhook};
use crate::pusher::{
    CLIENT_RATE_LIMIT, NAME_LENGTH, NO_BACKEND_RATE_LIMIT, NO_LAMBDA, NO_MEMBER_LIMIT,
    SIGN_IN_OPTIONAL,
};
use crate::values::{ValueKind, parse_integer};

pub(super) const APPS: &str = "appManager.array.apps";
/// soketi's default for `eventLimits.maxPayloadInKb`.
const PAYLOAD_KIB_DEFAULT: i64 = 100;
const DEFAULT_SECRET: &str =
    "soketi then uses its publicly known default: give the app and its backends a new secret";
const FILTER_KEYS: [&str; 2] = ["filter.channel_name_starts_with", "filter.channel_name_ends_with"];

/// Limits: the app's field in Orbweb, its key in soketi, the key for all apps, and its type.
const LIMITS: [(&str, &str, &str, ValueKind); 4] = [
    ("batch_max", "maxEventBatchSize", "eventLimits.maxBatchSize", ValueKind::Integer),
    (
        "event_channels_max",
        "maxEventChannelsAtOnce",
        "eventLimits.maxChannelsAtOnce",
        ValueKind::Integer,
    ),
    ("event_name_max", "maxEventNameLength", "eventLimits.maxNameLength", ValueKind::Integer),
    (
        "user_info_max",
        "maxPresenceMemberSizeInKb",
        "presence.maxMemberSizeInKb",
        ValueKind::Kibibytes,
    ),
];

const EQUIVALENTS: Equivalents = &[
    ("enableUserAuthentication", Unsupported(SIGN_IN_OPTIONAL)),
    ("maxBackendEventsPerSecond", Custom(note_backend_rate)),
    ("maxChannelNameLength", Differs(NAME_LENGTH)),
    ("maxClientEventsPerSecond", Custom(note_client_rate)),
    ("maxPresenceMembersPerChannel", Differs(NO_MEMBER_LIMIT)),
    ("maxReadRequestsPerSecond", Custom(note_backend_rate)),
];

const WEBHOOK_EQUIVALENTS: Equivalents = &[
    ("event_types", NotNeeded),
    ("filter.", NotNeeded),
    ("headers.", NotNeeded),
    ("lambda.", NotNeeded),
    ("lambda_function", Unsupported(NO_LAMBDA)),
];

/// Imports the enabled apps. Without any, soketi has a default app.
pub(super) fn import(server: &OldKeys, draft: &mut Draft) -> Vec<App> {
    let mut tables = server.tables(APPS, draft);
    if tables.is_empty() {
        tables.push((String::new(), OldKeys::of_table(&format!("{APPS}.0"), &().into())));
    }
    let mut apps = Vec::new();
    for (_, keys) in tables {
        let keys = keys.renamed(camel_case);
        if keys.given("enabled").is_some_and(|enabled| !read_flag(enabled, draft)) {
            draft.note(&keys.name_of("enabled"), "disabled apps were left out", false);
            continue;
        }
        apps.push(import_app(&keys, server, draft));
        keys.close(EQUIVALENTS, draft);
    }
    if apps.is_empty() {
        draft.note_breaking(APPS, "no app is enabled, so no client can connect");
    }
    apps
}

/// soketi also accepts the column names of its database tables, such as `AppId` and `max_client_events_per_sec`.
fn camel_case(key: &str) -> String {
    let key = key.strip_prefix("App").unwrap_or(key).replace("_req_", "_requests_");
    let key = key.strip_suffix("_per_sec").map_or(key.clone(), |rest| format!("{rest}_per_second"));
    let words = key.split('_').enumerate().flat_map(|(index, word)| {
        let mut chars = word.chars();
        let convert = if index == 0 { char::to_ascii_lowercase } else { char::to_ascii_uppercase };
        chars.next().as_ref().map(convert).into_iter().chain(chars)
    });
    words.collect()
}

fn import_app(keys: &OldKeys, server: &OldKeys, draft: &mut Draft) -> App {
    let mut app = App::default();
    for (field, default) in [("id", "app-id"), ("key", "app-key")] {
        if keys.given(field).is_some() {
            app.import_credential(field, keys, field, draft);
        } else {
            app.set(field, default, field, draft);
            let reason = format!("it isn't set, so soketi's default `{default}` is used");
            draft.note(&keys.name_of(field), &reason, false);
        }
    }
    app.import_credential("secret", keys, "secret", draft);
    if keys.given("secret").is_none() {
        draft.note_breaking(&keys.name_of("secret"), DEFAULT_SECRET);
    }
    app.import_shared_connections_max(keys.given("maxConnections"), draft);
    let has_events = keys.given("enableClientMessages").is_some_and(|it| read_flag(it, draft));
    app.allow_client_events(has_events, &keys.name_of("enableClientMessages"), draft);
    for (field, own, shared, kind) in LIMITS {
        app.import(field, keys.given(own).or_else(|| server.given(shared)), kind, draft);
    }
    let default = OldSetting::new("the default of soketi", PAYLOAD_KIB_DEFAULT.into());
    let payload =
        keys.given("maxEventPayloadInKb").or_else(|| server.given("eventLimits.maxPayloadInKb"));
    draft.import_message_max(payload.unwrap_or(&default), ValueKind::Kibibytes);
    let mut webhooks = Vec::new();
    for (_, webhook) in keys.tables("webhooks", draft) {
        // soketi posts the data of client events as JSON, and Pusher as a string.
        let fields = Table::from_iter([("json_data".to_owned(), true.into())]);
        webhooks.extend(import_webhook(&webhook, fields, FILTER_KEYS, draft));
        webhook.close(WEBHOOK_EQUIVALENTS, draft);
    }
    if !webhooks.is_empty() {
        app.set("webhooks", webhooks, &keys.name_of("webhooks"), draft);
    }
    app
}

fn note_client_rate(setting: &OldSetting, draft: &mut Draft) {
    note_rate(setting, CLIENT_RATE_LIMIT, draft);
}

fn note_backend_rate(setting: &OldSetting, draft: &mut Draft) {
    note_rate(setting, NO_BACKEND_RATE_LIMIT, draft);
}

/// A negative rate means no limit.
fn note_rate(setting: &OldSetting, reason: &str, draft: &mut Draft) {
    if !setting.value.is_null() && parse_integer(&setting.value).is_none_or(|rate| rate >= 0) {
        draft.note_breaking(&setting.name, reason);
    }
}
