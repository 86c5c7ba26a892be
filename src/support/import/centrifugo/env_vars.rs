//! The environment variables from which Centrifugo reads settings, such as `CENTRIFUGO_API_KEY`. Each version derives
//! their names from its own file keys.
use serde_json::Value;

use super::known_keys::is_option;
use super::v5_keys::{is_section, v6_key, v6_option};
use super::{pro, settings};
use crate::deployment::{Variables, is_service_discovery};
use crate::formats::json;
use crate::tree::{Tree, insert};
use crate::values::EnvVars;
use orbweb_runtime::files::text::unquoted;

pub(super) const PREFIX: &str = "CENTRIFUGO_";
/// Variables with this prefix are only interpolated into values.
const INTERPOLATION_PREFIX: &str = "CENTRIFUGO_VAR_";

/// The nested tables of version 6. A variable belongs to the table with the longest matching name.
const NESTED_TABLES: [&str; 24] = [
    "broker.nats",
    "channel.proxy.publish",
    "channel.proxy.sub_refresh",
    "channel.proxy.subscribe",
    "channel.without_namespace",
    "client.connect_code_to_unidirectional_disconnect",
    "client.proxy.connect",
    "client.proxy.refresh",
    "client.subscribe_to_user_personal_channel",
    "client.subscription_token",
    "client.token",
    "engine.redis",
    "http_server.http3",
    "http_server.internal_tls",
    "http_server.tls",
    "http_server.tls_autocert",
    "presence_manager.redis",
    "broker.redis",
    "rpc.ping",
    "rpc.proxy",
    "rpc.without_namespace",
    "uni_grpc.tls",
    "grpc_api.tls",
    "uni_sse.connect_code_to_http_response",
];
/// The only proxy option that needs the nested `http` table.
const STATIC_HEADERS_OPTION: &str = "http_static_headers";

/// Whether Centrifugo may read a variable of this name.
pub(super) fn is_centrifugo_variable(name: &str) -> bool {
    let name = name.as_bytes();
    name.get(..PREFIX.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(PREFIX.as_bytes()))
        && name.iter().all(|b| b.is_ascii_alphanumeric() || *b == b'_')
}

/// Centrifugo's variables in the process environment, except those that an orchestrator sets for a service of that
/// name.
pub(super) fn from_process(environment: &EnvVars) -> Variables {
    let found = environment.iter().filter(|(name, value)| {
        let is_set = !value.trim().is_empty() && !is_service_discovery(name, value);
        is_set && is_centrifugo_variable(name) && !name.starts_with(INTERPOLATION_PREFIX)
    });
    found.map(|(name, value)| (name.clone(), parse_value(name, value))).collect()
}

/// Parses a variable's value. Compose files keep the quotes of `- NAME="…"`, so they are stripped, except from keys,
/// which may really contain them.
pub(super) fn parse_value(name: &str, text: &str) -> Value {
    let bare = unquoted(text).filter(|_| !name.ends_with("_KEY"));
    parse_json_or_string(bare.unwrap_or(text))
}

/// Parses a value that is written as JSON, such as a list of namespaces. Any other string stays unchanged.
fn parse_json_or_string(text: &str) -> Value {
    // Compose files also keep the quotes around a whole list.
    let list = text.trim().trim_matches('\'');
    let parsed = list.starts_with(['[', '{']).then(|| json::parse(list).ok()).flatten();
    parsed.unwrap_or_else(|| text.into())
}

/// Inserts a variable's value into the tree, at its key for this version. Returns `None` if this version doesn't read
/// the variable.
pub(super) fn apply(variable: &str, value: &Value, version: u8, tree: &mut Tree) -> Option<String> {
    let name = variable.get(PREFIX.len()..)?.to_ascii_lowercase();
    match if version == 5 { v5_flat_key(&name) } else { v6_nested_key(&name) } {
        Some(path) => {
            insert(tree, &path, value);
            Some(path)
        }
        None => (version == 6 && set_in_namespace(&name, value, tree)).then_some(name),
    }
}

/// The version 6 key that a variable corresponds to, if any version reads it.
pub(super) fn v6_key_of_variable(variable: &str) -> Option<String> {
    let name = variable.get(PREFIX.len()..)?.to_ascii_lowercase();
    v6_nested_key(&name).or_else(|| v6_key(&v5_flat_key(&name)?))
}

/// The version 5 key that a variable sets.
fn v5_flat_key(name: &str) -> Option<String> {
    let known = is_option(v6_option(name))
        || pro::has_top_level_key(name)
        || v6_key(name).is_some_and(|key| settings::is_known(&key));
    known.then(|| name.to_owned())
}

/// The version 6 key that a variable sets.
fn v6_nested_key(name: &str) -> Option<String> {
    if pro::has_top_level_key(name) || v6_key(name).as_deref() == Some(name) {
        return Some(name.to_owned());
    }
    let strip_table = |table: &str| name.strip_prefix(&table.replace('.', "_"))?.strip_prefix('_');
    let inner = NESTED_TABLES.iter().filter_map(|table| Some((*table, strip_table(table)?)));
    let outer = name.match_indices('_').map(|(at, _)| (&name[..at], &name[at + 1..]));
    let (table, option) = inner
        .chain(outer.filter(|(table, _)| is_section(table)))
        .max_by_key(|(table, _)| table.len())?;
    let path = match option {
        STATIC_HEADERS_OPTION => format!("{table}.http.static_headers"),
        _ => format!("{table}.{option}"),
    };
    let known = match table {
        "channel.without_namespace" => is_option(option),
        _ => settings::is_known(&path),
    };
    known.then_some(path)
}

/// Sets an option of a namespace that the file defines. The namespace's name is part of the variable name.
fn set_in_namespace(name: &str, value: &Value, tree: &mut Tree) -> bool {
    let list = tree.get_mut("channel").and_then(|channel| channel.get_mut("namespaces"));
    let list = list.and_then(Value::as_array_mut).into_iter().flatten();
    let Some(rest) = name.strip_prefix("channel_namespaces_") else { return false };
    for namespace in list.filter_map(Value::as_object_mut) {
        let namespace_name = namespace.get("name").and_then(Value::as_str).unwrap_or_default();
        let option = strip_namespace(namespace_name, rest).filter(|option| is_option(option));
        if let Some(option) = option {
            namespace.insert(option.to_owned(), value.clone());
            return true;
        }
    }
    false
}

/// The option that follows a namespace name, in which underscores replace dots and dashes. There may be very many
/// namespaces and variables, so this doesn't allocate.
fn strip_namespace<'a>(namespace: &str, rest: &'a str) -> Option<&'a str> {
    let normalize = |b: u8| if matches!(b, b'.' | b'-') { b'_' } else { b.to_ascii_lowercase() };
    let (namespace_name, option) = rest.split_at_checked(namespace.len())?;
    let is_same = namespace.bytes().map(normalize).eq(namespace_name.bytes());
    option.strip_prefix('_').filter(|_| is_same)
}
