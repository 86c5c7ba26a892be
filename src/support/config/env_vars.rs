//! Maps environment variables to setting keys, and warns about variables that set nothing.
use std::collections::{BTreeMap, BTreeSet};

use super::hints::match_inexact_key;
use super::settings::{CHANNEL_SETTINGS, ENV_PREFIX, settings};
use super::similarity::most_similar;
use super::{Config, aliases};
use orbweb_runtime::files::text::{CURLY_QUOTES, unquoted};

/// Variables that the CLI reads, although they set no key.
const CLI_VARIABLES: [&str; 5] = [
    "ORBWEB_CONFIG",
    "ORBWEB_BACKUP_EVERY",
    "ORBWEB_BACKUP_REPORT",
    "ORBWEB_NODE",
    "ORBWEB_API_KEY",
];
/// Prefix of the variables for namespace options.
const NAMESPACE_PREFIX: &str = "ORBWEB_NAMESPACES_";

/// The key that a variable resolves to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Resolved {
    /// Exactly this key.
    Key(String),
    /// One of these keys: several namespaces match.
    Ambiguous(Vec<String>),
    /// No key.
    Unknown,
}

/// The environment variables and hostname of a process. The caller passes them in, so that tests can supply their own.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProcessEnv {
    /// Environment variables.
    pub environment: BTreeMap<String, String>,
    /// The default name of the node is derived from it.
    pub hostname: String,
}

impl ProcessEnv {
    /// The environment of this process.
    pub fn current() -> Self {
        let utf8_vars = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        });
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Self { environment: utf8_vars.collect(), hostname: host }
    }

    /// A variable's value, unless it is blank: Compose files use empty variables to mean "unset".
    pub(super) fn variable(&self, name: &str) -> Option<&str> {
        self.environment.get(name).map(String::as_str).filter(|value| !value.trim().is_empty())
    }

    /// The non-blank variables that have the `ORBWEB_` prefix.
    pub(super) fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        let prefixed = self.environment.keys().filter(|name| name.starts_with(ENV_PREFIX));
        prefixed.filter_map(|name| Some((name.as_str(), self.variable(name)?)))
    }

    /// Warnings about `ORBWEB_` variables that set nothing, or probably not what the operator intended.
    pub fn warnings(&self, config: &Config) -> Vec<String> {
        let none = BTreeSet::new();
        let unknown = self.variables().filter(|(name, value)| {
            let known = CLI_VARIABLES.contains(name) || is_service_discovery_variable(name, value);
            !known && resolve_variable(name, &none) == Resolved::Unknown
        });
        let warn = |(name, _): (&str, &str)| {
            let uppercase = name.to_ascii_uppercase();
            let unprefixed =
                uppercase.strip_prefix(ENV_PREFIX).unwrap_or_default().to_ascii_lowercase();
            let nearest = match_inexact_key(&unprefixed).map(|key| variable_name(&key));
            let strip_env_prefix =
                |name: &str| name.strip_prefix(ENV_PREFIX).unwrap_or(name).to_owned();
            let nearest = nearest.or_else(|| {
                let known = suggestion_candidates(name).map(|known| strip_env_prefix(&known));
                Some(format!("{ENV_PREFIX}{}", most_similar(&strip_env_prefix(&uppercase), known)?))
            });
            let hint = match nearest {
                Some(known) => format!("; did you mean {known}?"),
                None if name.starts_with(NAMESPACE_PREFIX) => {
                    format!("; an option must follow, as in {name}_PRESENCE")
                }
                None => String::new(),
            };
            format!("the variable {name} sets nothing{hint}")
        };
        let mut warnings: Vec<String> = unknown.map(warn).collect();
        let quoted = settings()
            .filter(|setting| setting.keeps_quotes())
            .map(|setting| setting.env_name())
            .filter(|name| self.variable(name).is_some_and(|value| unquoted(value).is_some()));
        warnings.extend(quoted.map(|name| {
            format!("the quotes around the value of {name} are part of the secret: remove them, here and wherever else the secret is used")
        }));
        let curly = self.variables().filter(|(_, value)| value.trim().starts_with(CURLY_QUOTES));
        warnings.extend(curly.map(|(name, _)| {
            format!("the typographic quotes around the value of {name} are part of the value: use straight quotes, or none")
        }));
        if self.variable("ORBWEB_API_KEY").is_some()
            && config.api.keys.is_empty()
            && config.api.keys_file.is_none()
        {
            warnings.push("ORBWEB_API_KEY is the key that CLI commands send to a node; it doesn't configure a key for this node: set ORBWEB_API_KEYS".to_owned());
        }
        warnings
    }
}

/// Resolves a variable to a key. A namespace variable refers to the matching entry of `namespaces`, whose name may be
/// in lowercase and have dashes for underscores. Without a match, it refers to a new namespace with a lowercase name.
pub(super) fn resolve_variable(variable: &str, namespaces: &BTreeSet<String>) -> Resolved {
    if let Some(rest) = variable.strip_prefix(NAMESPACE_PREFIX) {
        return resolve_namespace_option(rest, namespaces);
    }
    let keys =
        settings().map(|setting| setting.key).chain(aliases::setting_aliases()).map(str::to_owned);
    let mut keys = keys.chain(channel_table_keys());
    keys.find(|key| variable_name(key) == variable).map_or(Resolved::Unknown, Resolved::Key)
}

/// `rest` is a namespace name and an option, in uppercase and joined by an underscore.
fn resolve_namespace_option(rest: &str, namespaces: &BTreeSet<String>) -> Resolved {
    let parts = options().filter_map(|option| {
        let name = rest.strip_suffix(&option.to_ascii_uppercase())?.strip_suffix('_')?;
        (!name.is_empty()).then_some((name, option))
    });
    // `X_ALLOW_PRESENCE` ends with two options. If no namespace matches, the longer option wins.
    let Some((new, option)) = parts.clone().min_by_key(|(name, _)| name.len()) else {
        return Resolved::Unknown;
    };
    let matching = parts.flat_map(|(name, option)| {
        let matches_name = |known: &&String| to_env_case(known) == name.to_ascii_uppercase();
        namespaces
            .iter()
            .filter(matches_name)
            .map(move |known| format!("namespaces.{known}.{option}"))
    });
    let mut matching: Vec<String> = matching.collect();
    match matching.len() {
        0 => Resolved::Key(format!("namespaces.{}.{option}", new.to_ascii_lowercase())),
        1 => Resolved::Key(matching.remove(0)),
        _ => Resolved::Ambiguous(matching),
    }
}

/// The keys of `[channels]` and `[inbox]`, which always exist.
fn channel_table_keys() -> impl Iterator<Item = String> {
    let keys_of = |table| options().map(move |option| format!("{table}.{option}"));
    ["channels", "inbox"].into_iter().flat_map(keys_of)
}

/// The names of all channel options, including aliases.
fn options() -> impl Iterator<Item = &'static str> + Clone {
    CHANNEL_SETTINGS.iter().map(|setting| setting.key).chain(aliases::option_aliases())
}

fn variable_name(key: &str) -> String {
    format!("{ENV_PREFIX}{}", to_env_case(key))
}

fn to_env_case(key: &str) -> String {
    key.to_ascii_uppercase().replace(['.', '-'], "_")
}

/// The known variables that may be suggested for an unknown one.
fn suggestion_candidates(unknown: &str) -> impl Iterator<Item = String> {
    let rest = unknown.strip_prefix(NAMESPACE_PREFIX);
    let options = CHANNEL_SETTINGS.iter().filter_map(move |setting| {
        // Assume that the unknown option has as many segments as the known one.
        let segments = setting.key.split('_').count();
        let name = rest?.rsplitn(segments + 1, '_').nth(segments)?;
        Some(format!("{NAMESPACE_PREFIX}{name}_{}", setting.key.to_ascii_uppercase()))
    });
    let keys = settings()
        .map(|setting| setting.env_name())
        .chain(channel_table_keys().map(|key| variable_name(&key)));
    // A name with the namespace prefix is compared only with namespace variables.
    let others = keys.chain(["ORBWEB_CONFIG".to_owned()]).filter(move |_| rest.is_none());
    others.chain(options)
}

/// Whether an orchestrator sets this variable for a service whose name begins with "orbweb":
/// `ORBWEB_SERVICE_HOST`, `ORBWEB_SERVICE_PORT_HTTP`, `ORBWEB_PORT=tcp://…`, `ORBWEB_PORT_8000_TCP_ADDR`.
fn is_service_discovery_variable(name: &str, value: &str) -> bool {
    let segments: Vec<&str> = name.split('_').collect();
    let numbered = |segments: &[&str]| {
        let protocol = matches!(segments[2], "TCP" | "UDP" | "SCTP");
        segments[0] == "PORT" && segments[1].parse::<u16>().is_ok() && protocol
    };
    segments.windows(2).any(|pair| matches!(pair, ["SERVICE", "HOST" | "PORT"]))
        || segments.windows(3).any(numbered)
        || (name.ends_with("_PORT") && value.contains("://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn option(variable: &str, namespaces: &[&str]) -> Resolved {
        let namespaces = namespaces.iter().map(|name| (*name).to_owned()).collect();
        resolve_variable(&format!("{NAMESPACE_PREFIX}{variable}"), &namespaces)
    }

    fn key(key: &str) -> Resolved {
        Resolved::Key(format!("namespaces.{key}"))
    }

    #[test]
    fn a_variable_resolves_to_the_matching_namespace_or_a_new_one() {
        assert_eq!(option("CHAT_PRESENCE", &[]), key("chat.presence"));
        assert_eq!(option("CHAT_PRESENCE", &["Chat", "chats"]), key("Chat.presence"));
        assert_eq!(option("LIVE_CHAT_HISTORY_TTL", &[]), key("live_chat.history_ttl"));
        assert_eq!(option("LIVE_CHAT_HISTORY_TTL", &["live-chat"]), key("live-chat.history_ttl"));
        assert_eq!(option("X_ALLOW_PRESENCE", &[]), key("x.allow_presence"));
        assert_eq!(option("X_ALLOW_PRESENCE", &["x_allow"]), key("x_allow.presence"));
    }

    #[test]
    fn a_variable_that_matches_several_namespaces_is_ambiguous() {
        let keys =
            |keys: [&str; 2]| Resolved::Ambiguous(keys.map(|k| format!("namespaces.{k}")).into());
        let both = option("A_B_PRESENCE", &["a-b", "a_b"]);
        assert_eq!(both, keys(["a-b.presence", "a_b.presence"]));
        let both = option("X_ALLOW_PRESENCE", &["x", "x_allow"]);
        assert_eq!(both, keys(["x_allow.presence", "x.allow_presence"]));
    }

    #[test]
    fn unknown_variables_are_reported_with_the_closest_known_one() {
        let warnings = |name: &str, value: &str| {
            let environment = [(name.to_owned(), value.to_owned())].into();
            ProcessEnv { environment, ..ProcessEnv::default() }.warnings(&Config::default())
        };
        for (name, nearest) in [
            ("ORBWEB_COPIS", "; did you mean ORBWEB_COPIES?"),
            ("ORBWEB_TOKEN_SECRET", "; did you mean ORBWEB_TOKEN_HMAC_SECRET?"),
            ("ORBWEB_HMAC_SECRET", "; did you mean ORBWEB_TOKEN_HMAC_SECRET?"),
            ("ORBWEB_ALLOWED_ORIGIN", "; did you mean ORBWEB_CLIENT_ALLOWED_ORIGINS?"),
            ("ORBWEB_ORIGINS", "; did you mean ORBWEB_CLIENT_ALLOWED_ORIGINS?"),
            ("ORBWEB_API_KEYY", "; did you mean ORBWEB_API_KEYS?"),
            ("ORBWEB_CHANNELS_PRESENSE", "; did you mean ORBWEB_CHANNELS_PRESENCE?"),
            (
                "ORBWEB_NAMESPACES_CHAT_HISTORY_SIZ",
                "; did you mean ORBWEB_NAMESPACES_CHAT_HISTORY_SIZE?",
            ),
            (
                "ORBWEB_NAMESPACES_CHAT",
                "; an option must follow, as in ORBWEB_NAMESPACES_CHAT_PRESENCE",
            ),
            ("ORBWEB_ZZZZZZZZZZZZZZZZZZZZZZ", ""),
        ] {
            assert_eq!(warnings(name, "1"), [format!("the variable {name} sets nothing{nearest}")]);
        }
        for (name, value) in [
            ("ORBWEB_COPIES", "9"),
            ("ORBWEB_CLIENT_ALLOWED_ORIGINS", "\"https://a.org\""),
            ("ORBWEB_NAMESPACES_CHAT_PRESENCE", "true"),
            ("ORBWEB_CONFIG", "x"),
            ("ORBWEB_COPIS", " "),
            ("ORBWEB_SERVICE_HOST", "10.0.0.1"),
            ("ORBWEB_API_SERVICE_PORT_HTTP", "8000"),
            ("ORBWEB_PORT", "tcp://10.0.0.1:8000"),
            ("ORBWEB_PORT_7400_UDP_ADDR", "10.0.0.1"),
            ("PATH", "/bin"),
        ] {
            assert_eq!(warnings(name, value), [""; 0], "{name}");
        }
    }

    #[test]
    fn a_cli_only_api_key_and_a_quoted_secret_cause_warnings() {
        let mut config = Config::default();
        for (name, value) in [
            ("ORBWEB_API_KEY", "0123456789abcdef"),
            ("ORBWEB_SECRET", "'abc'"),
            ("ORBWEB_TOKEN_HMAC_SECRET", "“abc”"),
        ] {
            let environment = [(name.to_owned(), value.to_owned())].into();
            let process_env = ProcessEnv { environment, ..ProcessEnv::default() };
            let warnings = process_env.warnings(&config);
            assert!(matches!(&warnings[..], [one] if one.contains(name)), "{warnings:?}");
        }
        let environment = [("ORBWEB_API_KEY".to_owned(), "k".to_owned())].into();
        let process_env = ProcessEnv { environment, ..ProcessEnv::default() };
        config.api.keys.unnamed.push(crate::SecretString::new("0123456789abcdef"));
        assert_eq!(process_env.warnings(&config), [""; 0], "the node has its own key");
    }
}
