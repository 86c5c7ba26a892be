//! Imports proxies, which Orbweb calls hooks: backend endpoints that are called about clients. Version 6 has one proxy
//! per event (a client action such as connect or publish), plus a list of named proxies. Version 5 has one or the
//! other, with options that all proxies share.
use std::time::Duration;

use serde_json::{Map, Value};

use super::old_config::OldConfig;
use super::v5_keys::v6_key;
use crate::draft::Draft;
use crate::equivalent::Equivalent::{NotNeeded, Unsupported};
use crate::equivalent::Equivalents;
use crate::keys::OldKeys;
use crate::keys::OldSetting;
use crate::placeholder::is_placeholder_secret;
use crate::tree::{Tree, insert};
use crate::values::{
    ValueKind, convert, duration_from_toml, duration_to_toml, is_disabled, parse_string,
};

/// The name by which version 6 refers to an event's own proxy.
const DEFAULT: &str = "default";
/// The Orbweb setting for each event that isn't about a channel.
const CLIENT_EVENTS: [(&str, &str); 2] =
    [("connect", "client.connect_hook"), ("refresh", "client.refresh_hook")];
/// The events whose hooks are set for each namespace.
const CHANNEL_EVENTS: [&str; 3] = ["subscribe", "sub_refresh", "publish"];
/// The range of hook timeouts.
const TIMEOUT_MIN: Duration = Duration::from_millis(50);
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
/// Options with the same name and meaning.
const SAME_NAME: [(&str, ValueKind); 5] = [
    ("timeout", ValueKind::Duration),
    ("http_headers", ValueKind::StringList),
    ("emulated_headers", ValueKind::StringList),
    ("binary_encoding", ValueKind::Bool),
    ("include_connection_meta", ValueKind::Bool),
];

const NO_GRPC: &str = "Orbweb calls backends over HTTP, not over GRPC: give yours a URL that begins with http:// or https://, and add it to `hooks`";
const HEADER_NOT_LITERAL: &str = "write its literal value into the hook's `static_headers`: it must be a string without placeholders";
const NO_STATUS: &str = "any status other than 200 counts as a backend failure: respond with status 200 and `error` or `disconnect`";
const NO_TLS: &str = "backends need a certificate from a CA that the system trusts, and the node presents no client certificate";
const ONE_RPC: &str = "one hook handles all methods, whatever their namespace: serve them from one backend URL, and name its hook in `client.rpc_hook`";
const ALL_RPC: &str =
    "all methods that aren't built in go to `client.rpc_hook`, whatever their namespace";
const EMULATED: &str = "headers that SDKs send in the connect command are forwarded only if the hook's `emulated_headers` lists them, as since Centrifugo 6.9";

/// The options of a proxy that don't become fields of its hook.
const OTHER_OPTIONS: Equivalents = &[
    ("grpc.", NotNeeded),
    ("grpc_cert_file", NotNeeded),
    ("grpc_compression", NotNeeded),
    ("grpc_credentials_key", NotNeeded),
    ("grpc_credentials_value", NotNeeded),
    ("grpc_metadata", NotNeeded),
    ("http.status_to_code_transforms", Unsupported(NO_STATUS)),
    ("http.tls.", Unsupported(NO_TLS)),
    ("http_status_code_transforms", Unsupported(NO_STATUS)),
];

/// Imports all proxies that are in use.
pub(super) fn import(source: &OldConfig, draft: &mut Draft) {
    let mut proxies = Proxies { source, hooks: Vec::new(), origins: Vec::new() };
    for (event, key) in CLIENT_EVENTS {
        let enabled = format!("client.proxy.{event}.enabled");
        let Some(setting) = source.get(&enabled).filter(|setting| !is_disabled(&setting.value))
        else {
            continue;
        };
        // In the granular mode of version 5, the value is a name.
        let named =
            setting.name.ends_with("_proxy_name").then(|| parse_string(&setting.value)).flatten();
        proxies.add_hook(event, named.as_deref().unwrap_or(DEFAULT), key, &setting.name, draft);
    }
    proxies.import_rpc_hook(draft);
    proxies.import_channel_hooks("channels", None, &source.without_namespace, draft);
    for namespace in &source.namespaces {
        let name = namespace.get("name").and_then(parse_string).unwrap_or_default();
        if draft.namespaces.contains(&name) {
            proxies.import_channel_hooks(
                &format!("namespaces.{name}"),
                Some(&name),
                namespace,
                draft,
            );
        }
    }
    let named = source.get("proxies").and_then(|setting| setting.value.as_array());
    let names = named.into_iter().flatten().filter_map(|proxy| parse_string(proxy.get("name")?));
    let names = names.map(|name| format!("proxies.{name}"));
    draft.unneeded.extend(names.filter(|name| !proxies.origins.contains(name)));
    if !proxies.hooks.is_empty() {
        let Proxies { hooks, origins: names, .. } = proxies;
        extend_auth_timeout(&hooks, draft);
        draft.set("hooks", toml::Value::Array(hooks), &names.join(", "));
    }
}

/// Raises `client.auth_timeout` above the timeout of the connect hook. Otherwise the node wouldn't start.
fn extend_auth_timeout(hooks: &[toml::Value], draft: &mut Draft) {
    let entry = |key: &str| draft.assignments.get(key).map(|entry| &entry.value);
    let name = entry("client.connect_hook");
    let hook = hooks.iter().find(|hook| hook.get("name") == name);
    let hook_timeout = hook.and_then(|hook| duration_from_toml(hook.get("timeout")?));
    let default = || draft.schema.default_of("client.auth_timeout").map(i64::unsigned_abs);
    let auth_timeout = entry("client.auth_timeout").and_then(duration_from_toml);
    let auth_timeout = auth_timeout.or_else(|| default().map(Duration::from_secs));
    if let Some(hook_timeout) =
        hook_timeout.filter(|hook_timeout| Some(*hook_timeout) >= auth_timeout)
    {
        let longer = duration_to_toml(hook_timeout + Duration::from_secs(1));
        draft.set("client.auth_timeout", longer, "longer than the timeout of the connect hook");
    }
}

/// Clamps a proxy's timeout to the range that hooks allow.
fn clamp_timeout(configured: toml::Value, name: &str, draft: &mut Draft) -> toml::Value {
    let Some(time) = duration_from_toml(&configured) else { return configured };
    let nearest = duration_to_toml(time.clamp(TIMEOUT_MIN, TIMEOUT_MAX));
    if nearest != configured {
        draft.note_breaking(
            name,
            &format!("a hook's timeout must be from 50ms to 30s, so {nearest} is used"),
        );
    }
    nearest
}

/// The name of the proxy that a group of channels uses for an event, if any; see [`import`].
pub(super) fn proxy_for(options: &Tree, event: &str) -> Option<String> {
    let on = |option: String| options.get(&option).filter(|value| !is_disabled(value));
    let name = on(format!("{event}_proxy_name")).and_then(parse_string);
    let enabled = options.get(&format!("{event}_proxy_enabled"));
    match enabled {
        Some(enabled) if is_disabled(enabled) => None,
        Some(_) => Some(name.unwrap_or_else(|| DEFAULT.to_owned())),
        // In the granular mode of version 5, the name is enough.
        None => name,
    }
}

/// Collects the hooks that replace Centrifugo's proxies.
struct Proxies<'a> {
    source: &'a OldConfig,
    /// The entries of the new list.
    hooks: Vec<toml::Value>,
    /// The old keys that the hooks came from.
    origins: Vec<String>,
}

impl Proxies<'_> {
    fn import_channel_hooks(
        &mut self,
        table: &str,
        namespace: Option<&str>,
        options: &Tree,
        draft: &mut Draft,
    ) {
        let key_prefix = self.source.key_prefix(namespace);
        for event in CHANNEL_EVENTS {
            let Some(proxy) = proxy_for(options, event) else { continue };
            let key = format!("{table}.{event}_hook");
            let enabled_by = key_prefix.key(&format!("{event}_proxy_enabled"));
            self.add_hook(event, &proxy, &key, &enabled_by, draft);
        }
    }

    /// Imports the RPC hook. In Centrifugo, each RPC namespace may have its own proxy.
    fn import_rpc_hook(&mut self, draft: &mut Draft) {
        let mut used: Vec<(String, OldSetting)> = Vec::new();
        if let Some(setting) = self
            .source
            .get("rpc.without_namespace.proxy_enabled")
            .filter(|it| !is_disabled(&it.value))
        {
            let named = self.source.get("rpc.without_namespace.proxy_name").map(|it| &it.value);
            let own = setting.name.ends_with("_proxy_name").then_some(&setting.value);
            let name = named.or(own).and_then(parse_string).unwrap_or_else(|| DEFAULT.to_owned());
            used.push((name, setting.clone()));
        }
        if let Some(setting) = self.source.get("rpc.namespaces") {
            for namespace in
                setting.value.as_array().into_iter().flatten().filter_map(Value::as_object)
            {
                let enabled = namespace.get("proxy_enabled").is_some_and(|on| !is_disabled(on));
                let old = namespace.get("rpc_proxy_name").filter(|name| !is_disabled(name));
                if enabled || old.is_some() {
                    let name = old.or(namespace.get("proxy_name")).and_then(parse_string);
                    used.push((name.unwrap_or_else(|| DEFAULT.to_owned()), setting.clone()));
                }
            }
        }
        let Some((first, setting)) = used.first() else { return };
        if used.iter().any(|(name, _)| name != first) {
            draft.note_breaking(&setting.name, ONE_RPC);
            return;
        }
        self.add_hook("rpc", first, "client.rpc_hook", &setting.name, draft);
        if let Some(namespaces) = self.source.get("rpc.namespaces") {
            draft.note(&namespaces.name, ALL_RPC, false);
        }
    }

    /// Adds the hook that replaces a proxy for an event, and makes `key` refer to it. `enabled_by` is the old setting
    /// that enabled the proxy.
    fn add_hook(
        &mut self,
        event: &str,
        proxy: &str,
        key: &str,
        enabled_by: &str,
        draft: &mut Draft,
    ) {
        let (options, from) =
            if proxy == DEFAULT { self.default_proxy(event) } else { self.named_proxy(proxy) };
        let endpoint = options.get("endpoint").and_then(parse_string).unwrap_or_default();
        if endpoint.starts_with("grpc://") {
            return draft.note_breaking(enabled_by, NO_GRPC);
        }
        // If the backend doesn't respond to a refresh, Centrifugo extends the connection or subscription by a minute.
        let is_refresh = event.ends_with("refresh");
        let name = match proxy {
            DEFAULT => event.to_owned(),
            proxy if is_refresh => format!("{proxy}-{event}"),
            proxy => proxy.to_owned(),
        };
        let mut hook = toml::Table::new();
        hook.insert("name".to_owned(), name.clone().into());
        hook.insert("url".to_owned(), endpoint.into());
        if is_refresh {
            hook.insert("on_failure".to_owned(), "skip".into());
        }
        self.import_options(&options, &from, &mut hook, draft);
        let hook = toml::Value::Table(hook);
        if let Some(reason) = draft.schema.violated_rule("hooks", &hook) {
            let setting = key.rsplit('.').next().unwrap_or(key);
            let reason =
                format!("add a hook for it to `hooks`, and name that in `{setting}`: {reason}");
            return draft.note_breaking(enabled_by, &reason);
        }
        if !self.hooks.contains(&hook) {
            self.hooks.push(hook);
            self.origins.push(from);
        }
        draft.set(key, name.into(), enabled_by);
    }

    /// Imports the remaining options of a proxy.
    fn import_options(
        &self,
        options: &Map<String, Value>,
        from: &str,
        hook: &mut toml::Table,
        draft: &mut Draft,
    ) {
        for (option, kind) in SAME_NAME {
            let Some(value) = options.get(option).filter(|value| !is_disabled(value)) else {
                continue;
            };
            match convert(value, kind) {
                Ok(value) if option == "timeout" => {
                    let own =
                        from.strip_suffix("endpoint").map(|prefix| format!("{prefix}{option}"));
                    let name = own.unwrap_or_else(|| format!("{from}.{option}"));
                    let time = clamp_timeout(value, &name, draft);
                    hook.insert(option.to_owned(), time);
                }
                Ok(value) => drop(hook.insert(option.to_owned(), value)),
                Err(expected) => {
                    draft
                        .note_breaking(&format!("{from}.{option}"), &format!("must be {expected}"));
                }
            }
        }
        let headers = options.get("http").and_then(|http| http.get("static_headers"));
        if let Some(raw_headers) = headers {
            let mut headers = toml::Table::new();
            for (name, value) in header_pairs(raw_headers) {
                match parse_string(value).filter(|text| !is_placeholder_secret(text)) {
                    Some(text) => drop(headers.insert(name, text.into())),
                    None => draft.note_breaking(
                        &format!("{from}.http.static_headers.{name}"),
                        HEADER_NOT_LITERAL,
                    ),
                }
            }
            if !headers.is_empty() {
                hook.insert("static_headers".to_owned(), toml::Value::Table(headers));
            }
        }
        let keys = OldKeys::of_table(from, &options.clone().into());
        keys.offer(|OldSetting { key, .. }| {
            ["enabled", "endpoint", "name"].contains(&&**key)
                || SAME_NAME.iter().any(|(option, _)| option == key)
                || key.starts_with("http.static_headers")
        });
        keys.close(OTHER_OPTIONS, draft);
        let has_option = |option: &str| hook.contains_key(option);
        if self.source.version == 6 && has_option("http_headers") && !has_option("emulated_headers")
        {
            draft.note(&format!("{from}.http_headers"), EMULATED, false);
        }
    }

    /// An event's own proxy, in the structure of version 6, and its key in the old file.
    fn default_proxy(&self, event: &str) -> (Map<String, Value>, String) {
        if self.source.version == 6 {
            let section = match event {
                "connect" | "refresh" => format!("client.proxy.{event}"),
                "rpc" => "rpc.proxy".to_owned(),
                _ => format!("channel.proxy.{event}"),
            };
            return (self.section_tree(&section), section);
        }
        let shared = [
            ("http_headers", "http_headers"),
            ("binary_encoding", "binary_encoding"),
            ("include_connection_meta", "include_connection_meta"),
        ];
        let own =
            [(format!("{event}_endpoint"), "endpoint"), (format!("{event}_timeout"), "timeout")];
        let all = shared.map(|(old, new)| (old.to_owned(), new)).into_iter().chain(own);
        let setting = |name: &str| self.source.get(&v6_key(&format!("proxy_{name}"))?);
        let mut options: Map<_, _> = all
            .filter_map(|(old, new)| Some((new.to_owned(), setting(&old)?.value.clone())))
            .collect();
        let mut http = Map::new();
        http.insert(
            "static_headers".to_owned(),
            self.section_tree("channel.proxy.static_http_headers").into(),
        );
        if let Some(transforms) = setting("http_status_code_transforms") {
            http.insert("status_to_code_transforms".to_owned(), transforms.value.clone());
        }
        options.insert("http".to_owned(), http.into());
        (options, format!("proxy_{event}_endpoint"))
    }

    /// A proxy from the `proxies` list. Version 5 doesn't nest the HTTP options.
    fn named_proxy(&self, name: &str) -> (Map<String, Value>, String) {
        let list = self.source.get("proxies").and_then(|setting| setting.value.as_array());
        let mut all = list.into_iter().flatten().filter_map(Value::as_object);
        let found =
            all.find(|proxy| proxy.get("name").and_then(parse_string).as_deref() == Some(name));
        let mut options = found.cloned().unwrap_or_default();
        if let Some(headers) = options.remove("static_http_headers") {
            let http = Map::from_iter([("static_headers".to_owned(), headers)]);
            options.insert("http".to_owned(), http.into());
        }
        (options, format!("proxies.{name}"))
    }

    /// The settings of a section, as a tree.
    fn section_tree(&self, section: &str) -> Map<String, Value> {
        let mut tree = Map::new();
        for (path, setting) in self.source.settings.section(section) {
            insert(&mut tree, path, &setting.value);
        }
        tree
    }
}

/// Parses headers given as an object, or as a list of objects with `key` and `value`.
fn header_pairs(raw: &Value) -> Vec<(String, &Value)> {
    match raw {
        Value::Object(headers) => headers.iter().map(|(name, it)| (name.clone(), it)).collect(),
        Value::Array(headers) => {
            let pairs = headers.iter().map(|header| (header.get("key"), header.get("value")));
            pairs.filter_map(|(name, value)| Some((parse_string(name?)?, value?))).collect()
        }
        _ => Vec::new(),
    }
}
