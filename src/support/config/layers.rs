//! Loads a [`Config`] from its layers. Flags override the environment, which overrides the file, which overrides the
//! defaults. The CLI calls it. It reports all problems at once.
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use super::address;
use super::aliases::canonical_key;
use super::channels::table_header;
use super::env_vars::{ProcessEnv, Resolved, resolve_variable};
use super::error::{ConfigError, Problem, SettingOrigin};
use super::hints::{self, closest_key, is_centrifugo_only_option, misplaced_top_level_key};
use super::schema::SettingsSchema;
use super::secret::MASK;
use super::settings::{CHANNEL_SETTINGS, Setting, find_setting, settings};
use super::value::{Raw, SettingValue as _, split_list};
use super::{
    Channels, Config, Namespace, TokenKey, api_key, gatewayworker, hook, log_level, pusher,
};
use orbweb_protocol::ids::NODE_NAME_BYTES_MAX;
use orbweb_runtime::files::text::{describe_position, explain_parse_error, read_text, unquoted};

/// The port that is omitted from a node's default name.
const DEFAULT_LISTEN_PORT: u16 = 8000;

/// Maximum number of reported problems. Each unknown key is costly, because it is compared with all known keys.
const PROBLEMS_MAX: usize = 100;

/// The configuration sources from the command line.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Layers {
    /// The configuration file; defaults to `ORBWEB_CONFIG`.
    pub file: Option<PathBuf>,
    /// Values from flags. A repeated flag appends to a list; for other types, the last value wins.
    pub flags: Vec<Flag>,
}

/// One value from a flag.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Flag {
    /// The key that it sets.
    pub key: String,
    /// The flag as the operator wrote it, for error messages.
    pub flag: String,
    /// The text from the command line, not yet parsed.
    pub value: String,
}

impl Config {
    /// Applies the layers and validates the result. It doesn't read secret files; [`Config::read_secrets`] does.
    pub fn load(layers: &Layers, process_env: &ProcessEnv) -> Result<Self, ConfigError> {
        let mut loader = Loader::default();
        let file = layers.file.clone();
        let file = file.or_else(|| process_env.variable("ORBWEB_CONFIG").map(PathBuf::from));
        if let Some(path) = &file {
            loader.apply_file(path).map_err(|error| error.with_import_hint(path))?;
        }
        loader.apply_environment(process_env, &layers.flags);
        loader.apply_flags(&layers.flags);
        let loaded = loader.finish(Some(process_env));
        loaded.map_err(|error| match &file {
            Some(path) => error.with_import_hint(path),
            None => error,
        })
    }

    /// Loads a configuration from the contents of a file alone, as [`Config::load`] would, but without the defaults that
    /// depend on the process.
    pub(super) fn from_toml(text: &str) -> Result<Self, ConfigError> {
        let mut loader = Loader::default();
        let path = Path::new("");
        let table = parse_toml(text, path)?;
        loader.apply_table("", &table, &SettingOrigin::File(path.to_owned()));
        loader.finish(None)
    }

    /// Derives channel options from other settings. Development mode allows everything, and adds a `chat` namespace
    /// unless one exists.
    fn derive_channel_options(&mut self) {
        self.channels.dev = self.dev;
        self.channels.private_prefix = self.private_prefix().unwrap_or_default().to_owned();
        let (status, client) = (&mut self.channels.status, &self.client);
        status.allow_subscribe = client.allow_status && client.allow_status_for_anonymous;
        status.rights.subscribe.clients = client.allow_status;
        status.subscribe_hook = client.status_hook.clone();
        self.channels.uncached = self.uncached_channel_options();
        if self.dev {
            self.channels.namespaces.entry("chat".to_owned()).or_insert_with(Channels::dev_chat);
        }
    }
}

impl ConfigError {
    /// Adds a hint about `config import` if the file looks like a Centrifugo configuration.
    fn with_import_hint(mut self, path: &Path) -> Self {
        if orbweb_import::has_centrifugo_keys(path, &SettingsSchema) {
            let path = path.display();
            let hint = format!(
                "{path} contains Centrifugo keys: `orbweb config import {path} orbweb.toml` translates them"
            );
            match &mut self {
                Self::Unreadable { .. } => {}
                Self::Syntax { reason, .. } => *reason = format!("{reason}\n{hint}"),
                Self::Invalid(problems) => problems.push(Problem::Conflict(hint)),
            }
        }
        self
    }
}

/// Parses the contents of a configuration file.
fn parse_toml(text: &str, path: &Path) -> Result<Table, ConfigError> {
    text.parse().map_err(|error: toml::de::Error| {
        let reason = match error.span() {
            Some(span) => {
                format!(
                    "{}: {}",
                    describe_position(text, span.start),
                    explain_parse_error(text, span, error.message())
                )
            }
            None => error.message().to_owned(),
        };
        ConfigError::Syntax { path: path.to_owned(), reason }
    })
}

/// A configuration that is being loaded.
#[derive(Default)]
struct Loader {
    config: Config,
    /// The name (key or alias) under which each key was last set.
    names: BTreeMap<String, String>,
    problems: Vec<Problem>,
    /// Number of values that were skipped because `PROBLEMS_MAX` was reached.
    skipped: usize,
    /// `token.hmac_secret` including the quotes that its environment variable has around it.
    quoted_secret: Option<TokenKey>,
}

impl Loader {
    fn apply_file(&mut self, path: &Path) -> Result<(), ConfigError> {
        let unreadable = |reason| ConfigError::Unreadable { path: path.to_owned(), reason };
        let text = read_text(path).map_err(unreadable)?;
        let table = parse_toml(&text, path)?;
        self.apply_table("", &table, &SettingOrigin::File(path.to_owned()));
        Ok(())
    }

    /// Applies all values of a table. `prefix` is empty for the root, and otherwise ends with a dot.
    fn apply_table(&mut self, prefix: &str, table: &Table, origin: &SettingOrigin) {
        for (name, value) in table {
            let key = format!("{prefix}{name}");
            let is_namespace = prefix == "namespaces.";
            match value {
                Value::Table(inner) if is_namespace || is_section(&key) => {
                    if let Some(namespace) = key.strip_prefix("namespaces.") {
                        self.config.channels.namespaces.entry(namespace.to_owned()).or_default();
                    }
                    self.apply_table(&format!("{key}."), inner, origin);
                }
                _ => self.set(&key, Raw::Toml(value), origin.clone()),
            }
        }
    }

    /// Unknown variables aren't errors: orchestrators set their own (ORBWEB_PORT, …) for a service of this name.
    /// [`ProcessEnv::warnings`] reports the rest.
    fn apply_environment(&mut self, process_env: &ProcessEnv, flags: &[Flag]) {
        let from_flags = flags.iter().filter_map(|flag| flag.key.strip_prefix("namespaces."));
        let from_flags = from_flags.filter_map(|rest| Some(rest.rsplit_once('.')?.0.to_owned()));
        let from_file = self.config.channels.namespaces.keys().cloned();
        let namespaces: BTreeSet<String> = from_file.chain(from_flags).collect();
        for (name, value) in process_env.variables() {
            match resolve_variable(name, &namespaces) {
                Resolved::Key(key) => {
                    let origin = SettingOrigin::Environment(name.to_owned());
                    let keeps_quotes = find_setting(&key).is_some_and(Setting::keeps_quotes);
                    let bare = unquoted(value).filter(|_| !keeps_quotes);
                    self.set(&key, Raw::Text(bare.unwrap_or(value)), origin);
                    if bare.is_some() && key == "token.hmac_secret" {
                        // The backend may use the secret with its quotes.
                        self.quoted_secret = TokenKey::read(Raw::Text(value));
                    }
                }
                Resolved::Ambiguous(keys) => self.problems.push(Problem::Conflict(format!(
                    "the variable {name} matches `{}`: set the one that you mean in the file, or with --set",
                    keys.join("` and `")
                ))),
                Resolved::Unknown => {}
            }
        }
    }

    fn apply_flags(&mut self, flags: &[Flag]) {
        let mut joined: BTreeMap<&str, (String, &str)> = BTreeMap::new();
        for flag in flags {
            let list = is_list(&flag.key);
            match joined.get_mut(flag.key.as_str()) {
                Some((value, _)) if list => *value = format!("{value},{}", flag.value),
                _ => {
                    joined.insert(&flag.key, (flag.value.clone(), &flag.flag));
                }
            }
        }
        for (key, (value, flag)) in joined {
            self.set(key, Raw::Text(&value), SettingOrigin::Flag(flag.to_owned()));
        }
    }

    /// Sets the value for a key or alias, or records the problem.
    fn set(&mut self, name: &str, raw: Raw<'_>, origin: SettingOrigin) {
        if self.problems.len() >= PROBLEMS_MAX {
            self.skipped += 1;
            return;
        }
        let key = &*canonical_key(name);
        if let Some(other) = self.conflicting_alias(key, name, &origin) {
            self.problems.push(Problem::Conflict(format!(
                "`{other}` and `{name}` are two names of the same setting: set only one of them"
            )));
            return;
        }
        let (accepted, allowed, secret) = if let Some(setting) = find_setting(key) {
            (setting.set(&mut self.config, raw), setting.allowed, setting.has_secrets())
        } else if let Some((setting, namespace)) = self.channel_setting(key) {
            (setting.set(namespace, raw), setting.allowed, false)
        } else if key.starts_with("namespaces.") && matches!(raw, Raw::Toml(Value::Table(_))) {
            self.problems.push(Problem::Conflict(format!(
                "[{key}] ({origin}) is a nested table: a namespace name with dots needs quotes, as in [{}]",
                table_header(key)
            )));
            return;
        } else if is_section(key) {
            (false, "a table of keys", false)
        } else if is_centrifugo_only_option(key) {
            self.problems.push(Problem::Conflict(format!(
                "`{key}` ({origin}) is a Centrifugo option that has a different form in Orbweb: `orbweb config import` translates Centrifugo files"
            )));
            return;
        } else if let Some(top_level_key) = misplaced_top_level_key(key, &origin) {
            self.problems.push(Problem::Conflict(format!(
                "unknown key `{key}` ({origin}): `{top_level_key}` belongs above the first [table]"
            )));
            return;
        } else {
            let nearest = closest_key(key);
            self.problems.push(Problem::UnknownKey { key: key.to_owned(), origin, nearest });
            return;
        };
        if accepted {
            self.names.insert(key.to_owned(), name.to_owned());
            self.config.origins.insert(key.to_owned(), origin);
        } else {
            let value = if secret { MASK.to_owned() } else { raw.for_error_message() };
            let hint = match key {
                "log.level" => raw.text().and_then(log_level::hint),
                "api.keys" => api_key::hint(raw),
                "gatewayworker.listeners" => gatewayworker::hint(raw),
                "hooks" => hook::hint(raw),
                "pusher.apps" => pusher::hint(raw),
                _ if allowed.starts_with("a duration") => hints::duration_hint(&value),
                _ => address::hint(&value).or_else(|| self.list_hint(key, raw).filter(|_| !secret)),
            };
            let hint = hint.map(|hint| format!("; {hint}")).unwrap_or_default();
            let (key, allowed) = (name.to_owned(), format!("{allowed}{hint}"));
            self.problems.push(Problem::InvalidValue { key, value, origin, allowed });
        }
    }

    /// Names the first invalid entry of a list, or explains TOML's list syntax.
    fn list_hint(&self, key: &str, raw: Raw<'_>) -> Option<String> {
        let setting = find_setting(key).filter(|setting| setting.allowed.starts_with("a list"))?;
        let is_invalid = |entry: Raw<'_>| !setting.set(&mut self.config.clone(), entry);
        match raw {
            Raw::Toml(Value::Array(entries)) if entries.len() > 1 => {
                let invalid = |entry: &&Value| {
                    is_invalid(Raw::Toml(&Value::Array(vec![Value::clone(entry)])))
                };
                entries.iter().find(invalid).map(|entry| format!("{entry} is invalid"))
            }
            Raw::Toml(Value::String(_)) => {
                Some("a list needs brackets, and each entry needs quotes".to_owned())
            }
            Raw::Text(text) if split_list(text).nth(1).is_some() => {
                let entry = split_list(text).find(|entry| is_invalid(Raw::Text(entry)))?;
                Some(format!("{entry:?} is invalid"))
            }
            _ => None,
        }
    }

    /// Another name under which the same layer has already set the key.
    fn conflicting_alias(&self, key: &str, name: &str, origin: &SettingOrigin) -> Option<&String> {
        let same_layer = self.config.origin(key).layer() == origin.layer();
        self.names.get(key).filter(|other| same_layer && *other != name)
    }

    /// Looks up the definition of a channel option, and the namespace that the key refers to. A namespace is created
    /// when it is first mentioned.
    fn channel_setting(
        &mut self,
        key: &str,
    ) -> Option<(&'static Setting<Namespace>, &mut Namespace)> {
        let (table, name) = key.rsplit_once('.')?;
        let setting = CHANNEL_SETTINGS.iter().find(|setting| setting.key == name)?;
        let channels = &mut self.config.channels;
        let options = match table {
            "channels" => &mut channels.without_namespace,
            "inbox" => &mut channels.inbox,
            _ => {
                let namespace = table.strip_prefix("namespaces.")?;
                channels.namespaces.entry(namespace.to_owned()).or_default()
            }
        };
        Some((setting, options))
    }

    fn finish(mut self, process_env: Option<&ProcessEnv>) -> Result<Config, ConfigError> {
        if !self.config.origins.contains_key("name") {
            let host = process_env.map_or("", |process_env| &process_env.hostname);
            let suffix = match self.config.listen.port() {
                DEFAULT_LISTEN_PORT => String::new(),
                port => format!("-{port}"),
            };
            self.config.name =
                default_name(host, &suffix).parse().expect("contains only allowed characters");
        }
        self.config.resolve_data_dir(process_env);
        self.config.resolve_secret_precedence();
        if matches!(self.config.origin("token.hmac_secret"), SettingOrigin::Environment(_)) {
            self.config.token.keys.extend(self.quoted_secret.take());
        }
        self.config.derive_session_defaults();
        self.config.derive_channel_options();
        if self.skipped > 0 {
            let text = format!("{} more settings weren't checked: fix these first", self.skipped);
            self.problems.push(Problem::Conflict(text));
            return Err(ConfigError::Invalid(self.problems));
        }
        let conflicts = self.config.conflicts();
        let new =
            conflicts.into_iter().filter(|conflict| !is_follow_up_error(conflict, &self.problems));
        self.problems.extend(new.collect::<Vec<_>>());
        if self.problems.is_empty() {
            Ok(self.config)
        } else {
            Err(ConfigError::Invalid(self.problems))
        }
    }
}

/// Whether a conflict may be just a consequence of an invalid value for a key that it mentions.
fn is_follow_up_error(conflict: &Problem, problems: &[Problem]) -> bool {
    let text = conflict.to_string();
    problems.iter().any(|problem| match problem {
        Problem::InvalidValue { key, .. } => text.contains(&format!("`{key}`")),
        _ => false,
    })
}

/// Whether a key names a table.
fn is_section(key: &str) -> bool {
    let prefix = format!("{key}.");
    let namespace = key.strip_prefix("namespaces.").is_some_and(|name| !name.contains('.'));
    namespace
        || matches!(key, "channels" | "inbox" | "namespaces")
        || settings().any(|setting| setting.key.starts_with(&prefix))
}

/// Whether a key takes a list.
fn is_list(key: &str) -> bool {
    let setting = find_setting(key);
    matches!(setting.and_then(|setting| setting.get(&Config::default())), Some(Value::Array(_)))
}

/// Derives a node name from the hostname. Disallowed characters become dashes.
fn default_name(host: &str, suffix: &str) -> String {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let len_max = NODE_NAME_BYTES_MAX - suffix.len();
    let host: String =
        host.chars().map(|c| if allowed(c) { c } else { '-' }).take(len_max).collect();
    let host = if host.is_empty() { "orbweb" } else { &host };
    format!("{host}{suffix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_top_level_key_inside_a_table_gets_a_hint() {
        let error = |text: &str| Config::from_toml(text).expect_err(text).to_string();
        for (name, value) in
            [("name", "\"n2\""), ("listen", "\"[::]:1\""), ("join", "[]"), ("copies", "3")]
        {
            let message = error(&format!("[namespaces.chat]\npresence = true\n{name} = {value}"));
            let expected =
                format!("`namespaces.chat.{name}` (file ): `{name}` belongs above the first");
            assert!(message.contains(&expected), "{message}");
        }
        let message = error("[token]\nsecret = \"x\"");
        assert!(message.ends_with("did you mean `token.hmac_secret`?"), "{message}");
    }
}
