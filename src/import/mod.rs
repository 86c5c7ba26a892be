//! `config import`: turns the configuration of a Centrifugo server into settings of Orbweb. It reads what versions 5 and
//! 6 document, in JSON, YAML and TOML, and tells what has no equal here. The caller knows the settings ([`Schema`]) and
//! writes the new file. `pusher` does the same for servers that speak Pusher.
//!
//! In the order of the work: `tree` reads the file, `inside` finds the configuration in a file that starts the server,
//! `variables` adds what is set outside, `source` sorts the keys by the names of version 6 (see `names`), `settings`,
//! `tokens`, `addresses`, `options`, `hooks` and `consumers` say what each one is here, and `draft` collects that.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use serde_json::Value;
use thiserror::Error;

use self::source::{OldConfig, OldSetting};
use self::tree::OldFile;
use self::values::is_off;
use self::variables::is_variable;

mod addresses;
mod api_key;
mod consumers;
mod dotenv;
mod draft;
mod hooks;
mod inside;
mod json;
mod lockout;
mod names;
mod older;
mod options;
mod ours;
mod pro;
mod pusher;
mod settings;
mod source;
mod tokens;
mod tree;
mod values;
mod variables;
mod yaml;

pub use draft::{Assignment, Difference, Draft};

/// The note on keys that neither version documents.
const UNKNOWN: &str = "left out, because Centrifugo 5 and 6 have no such key: is it misspelled?";
const NOT_HERE: &str =
    "Centrifugo has more settings from this file: import again where it can be read";
const NO_VARIABLE: &str = "Centrifugo doesn't read this variable either";
const TWICE: &str = "several namespaces have this name, and their options were put together: Centrifugo doesn't start with such a file";
const CLUSTER: &str = "nodes keep everything themselves and need no broker: start each with this file and `join`; what the broker holds isn't taken over";
const OWN: &str = "the server subscribes every user to the channel `#USER`, so an application that subscribes to it gets error 105: let it take these publications from the client's own event `publication`, and set the options of these channels in `[inbox]`";
const INBOX: &str = "the personal channel of a user is `#USER`, without a namespace: publish there";

/// Why a file can't be imported.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("cannot import {}: {reason}", .path.display())]
pub struct ImportError {
    /// The path of the file.
    path: PathBuf,
    /// The fault in it, and its place.
    reason: String,
}

/// The settings of Orbweb, as far as an import must know them.
pub trait Schema {
    /// Whether a setting has this name, perhaps as its second one.
    fn knows(&self, name: &str) -> bool;
    /// The default of a number, of a size in bytes, or of a time in seconds.
    fn default_of(&self, key: &str) -> Option<i64>;
    /// The rule that a value breaks, as in "must be …"; `None` if the setting takes it. For a setting that is a list or
    /// a table, the value may also be one of its entries or names.
    fn refusal(&self, key: &str, value: &toml::Value) -> Option<String>;
}

/// Reads a file of Centrifugo or of an app that speaks Pusher, and the variables in `environment` that it would read. `secret` becomes the cluster's, if
/// there was more than one node.
pub fn import(
    path: &Path,
    secret: &str,
    environment: &BTreeMap<String, String>,
    schema: &'static dyn Schema,
) -> Result<Draft, ImportError> {
    if let Some(draft) = pusher::import(path, schema) {
        return Ok(draft);
    }
    let source = OldFile::read(path).and_then(|file| OldConfig::read(&file, environment, schema));
    let source = source.map_err(|reason| ImportError { path: path.to_owned(), reason })?;
    let mut draft = Draft::new(format!("Centrifugo {}", source.version), schema);
    for given in &source.settings {
        if !pro::import(given, &source, &mut draft) && !settings::import(given, &mut draft) {
            unknown(given, &source, &mut draft);
        }
    }
    source.missing.iter().for_each(|file| draft.lose(file, NOT_HERE));
    source.unknown.iter().for_each(|given| unknown(given, &source, &mut draft));
    source.ignored().for_each(|(name, why, matters)| draft.note(name, &why, matters));
    addresses::import(&source, &mut draft);
    tokens::import(&source, unix_seconds(), &mut draft);
    api_key::import(&source, &mut draft);
    rest(&source, secret, &mut draft);
    channels(&source, &mut draft);
    hooks::import(&source, &mut draft);
    consumers::import(&source, &mut draft);
    lockout::note(&source, &mut draft);
    Ok(draft)
}

/// Whether a file has settings that Centrifugo has and Orbweb hasn't.
pub fn has_keys_of_centrifugo(path: &Path, schema: &dyn Schema) -> bool {
    let source =
        OldFile::read(path).and_then(|file| OldConfig::read(&file, &BTreeMap::new(), schema));
    let foreign = |given: &OldSetting| !schema.knows(&given.name) && settings::knows(&given.key);
    source.is_ok_and(|source| source.settings.iter().any(foreign))
}

/// Whether Centrifugo has an option of channels of this name.
pub fn is_option(name: &str) -> bool {
    options::knows(name)
}

/// Notes a key that this version of Centrifugo doesn't have.
fn unknown(OldSetting { name, value, .. }: &OldSetting, source: &OldConfig, draft: &mut Draft) {
    match older::setting(name, source.version) {
        Some(today) if today.is_empty() => {}
        Some(today) => draft.note(name, &older::note(&today), !is_off(value)),
        None if is_variable(name) => draft.note(name, NO_VARIABLE, false),
        None => draft.note(name, UNKNOWN, !is_off(value)),
    }
}

fn unix_seconds() -> i64 {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

/// Imports the settings that need more than a look at one of them.
fn rest(source: &OldConfig, secret: &str, draft: &mut Draft) {
    if let Some(given) = source.get("log.level") {
        settings::log_level(given, draft);
    }
    let kinds = ["engine.type", "broker.type"].into_iter().filter_map(|key| source.get(key));
    let shared = |value: &Value| !is_off(value) && value.as_str() != Some("memory");
    if let Some(given) = kinds.into_iter().find(|given| shared(&given.value)) {
        draft.set("secret", secret.into(), "new, and the same on every node");
        draft.note(&given.name, CLUSTER, false);
    }
}

/// Takes the options of all channels, and of inboxes, which are called personal channels there.
fn channels(source: &OldConfig, draft: &mut Draft) {
    options::import("channels", &source.place(None), &source.plain, draft);
    for namespace in &source.namespaces {
        let name = namespace.get("name").and_then(Value::as_str).unwrap_or_default();
        if let Some(allowed) = draft.schema.refusal("namespaces", &name.into()) {
            let why = format!("names of namespaces have {allowed}: rename the channels");
            draft.lose(&format!("the namespace {name:?}"), &why);
            continue;
        }
        if !draft.namespaces.insert(name.to_owned()) {
            draft.lose(&format!("the namespace {name:?}"), TWICE);
        }
        options::import(&format!("namespaces.{name}"), &source.place(Some(name)), namespace, draft);
    }
    personal(source, draft);
}

fn personal(source: &OldConfig, draft: &mut Draft) {
    let part = |part: &str| {
        let given = source.get(&format!("client.subscribe_to_user_personal_channel.{part}"));
        given.filter(|given| !is_off(&given.value))
    };
    if part("enabled").is_none() {
        let limited = "allow_user_limited_channels";
        if let Some(value) = source.plain.get(limited) {
            draft.lacks(&source.place(None).key(limited), value, OWN, true);
        }
        return;
    }
    let (mut options, mut place) = (&source.plain, source.place(None));
    if let Some(given) = part("personal_channel_namespace") {
        let named = |namespace: &&tree::Tree| namespace.get("name") == Some(&given.value);
        if let Some(namespace) = source.namespaces.iter().find(named) {
            (options, place) = (namespace, source.place(given.value.as_str()));
        }
        draft.lose(&given.name, INBOX);
    }
    options::import("inbox", &place, options, draft);
    if let Some(given) = part("single_connection") {
        let why = "an older connection isn't closed when its user connects again; `per_user.connections_max = 1` refuses the newer one";
        draft.lose(&given.name, why);
    }
}
