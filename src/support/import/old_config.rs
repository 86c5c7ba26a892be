//! Reads a configuration of any Centrifugo version, and normalizes its keys to the names of version 6.
use std::collections::BTreeMap;

use serde_json::Value;

use super::embedded;
use super::env_vars::{self, ProcessVariables, Variables, v6_key_of_variable};
use super::tree::{OldFile, Tree};
use super::v5_keys::{is_section, v5_option, v6_key, v6_option};
use super::values::{expand_variables, is_disabled};
use super::{Schema, channel_options, detect, pro, settings};

/// Sections that clients or backends depend on to connect or do anything.
const ESSENTIAL: [&str; 4] = ["channel", "client", "http_api", "rpc"];
const V6_ONLY: &str = "only version 6 reads this, and the other keys are for version 5: left out";

/// A setting other than a channel option.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct OldSetting {
    /// The dotted key as written in the file, or the name of the environment variable.
    pub(super) name: String,
    /// The key in version 6.
    pub(super) key: String,
    pub(super) value: Value,
}

/// A Centrifugo configuration, normalized to the keys of version 6.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct OldConfig {
    /// 5 or 6; files of older versions are treated as version 5.
    pub(super) version: u8,
    pub(super) settings: Vec<OldSetting>,
    /// Options of channels without a namespace, by their version 6 names.
    pub(super) without_namespace: Tree,
    pub(super) namespaces: Vec<Tree>,
    /// Keys that only the other version reads.
    ignored: Vec<OldSetting>,
    /// Keys that neither version has.
    pub(super) unknown: Vec<OldSetting>,
    /// Referenced files that can't be read, each with the reason.
    pub(super) unreadable_files: Vec<String>,
    /// The environment variable that set each key.
    variables: BTreeMap<String, String>,
    has_tables: bool,
}

/// The location of a group of channel options in the old file.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct KeyPrefix {
    prefix: String,
    version: u8,
}

impl KeyPrefix {
    /// The key of an option as written in the old file.
    pub(super) fn key(&self, option: &str) -> String {
        let option = if self.version == 5 { v5_option(option) } else { option };
        format!("{}{option}", self.prefix)
    }
}

impl OldConfig {
    /// Reads a file and the environment variables. Files often contain leftovers from the other version, so the version
    /// that understands most of the file wins. The error says why the file isn't a Centrifugo configuration.
    pub(super) fn read(
        file: &OldFile,
        environment: &ProcessVariables,
        schema: &dyn Schema,
    ) -> Result<Self, String> {
        if detect::is_orbweb_config(&file.tree(6)?, schema) {
            return Err(detect::ALREADY_ORBWEB.to_owned());
        }
        let v6 = Self::read_as_version(6, file, environment)?;
        let v5 = Self::read_as_version(5, file, environment)?;
        let source = if v6.score() > v5.score() { v6 } else { v5 };
        if source.is_empty() {
            return Err("it has none of Centrifugo's keys".to_owned());
        }
        Ok(source)
    }

    fn read_as_version(
        version: u8,
        file: &OldFile,
        environment: &ProcessVariables,
    ) -> Result<Self, String> {
        let mut tree = file.tree(version)?;
        let mut variables = env_vars::from_process(environment);
        let (mut missing, mut environment) = (Vec::new(), environment.clone());
        if let Some(embedded) = embedded::find(&tree, version, &file.dir)? {
            tree = embedded.tree;
            variables.extend(embedded.variables);
            missing = embedded.unreadable_files;
            for (name, value) in embedded.environment {
                environment.entry(name).or_insert(value);
            }
        }
        tree.values_mut()
            .chain(variables.values_mut())
            .for_each(|value| expand_variables(value, &environment));
        Ok(Self { unreadable_files: missing, ..Self::new(version, tree, &variables) })
    }

    fn new(version: u8, mut tree: Tree, variables: &Variables) -> Self {
        let mut source = Self { version, ..Self::default() };
        for (name, value) in variables {
            match env_vars::apply(name, value, version, &mut tree) {
                Some(key) => drop(source.variables.insert(key, name.clone())),
                None => source.skip(name, v6_key_of_variable(name), value.clone()),
            }
        }
        for (key, value) in tree {
            let is_table = value.is_object() && is_section(&key);
            source.has_tables |= is_table;
            let same_in_both = pro::has_top_level_key(&key) || v6_key(&key).as_ref() == Some(&key);
            let option = v6_option(&key);
            match version {
                // In YAML, a key without a value is null.
                _ if value.is_null() => {}
                _ if same_in_both => source.add(key.clone(), key, value),
                6 if is_table => source.add(key.clone(), key, value),
                5 if is_option(option) => {
                    drop(source.without_namespace.insert(option.to_owned(), value))
                }
                5 if !is_table && v6_key(&key).is_some() => {
                    let name = v6_key(&key).unwrap_or_default();
                    source.add(key, name, value);
                }
                _ if is_option(option) => {
                    let v6_name = format!("channel.without_namespace.{option}");
                    source.skip(&key, Some(v6_name), value);
                }
                _ if is_table => source.skip(&key, Some(key.clone()), value),
                _ => source.skip(&key, v6_key(&key).filter(|it| settings::is_known(it)), value),
            }
        }
        source
    }

    /// Records a key that this version doesn't read. `modern` is its version 6 name, if any version reads it.
    fn skip(&mut self, name: &str, v6_name: Option<String>, value: Value) {
        let list = if v6_name.is_some() { &mut self.ignored } else { &mut self.unknown };
        let key = v6_name.unwrap_or_else(|| name.to_owned());
        list.push(OldSetting { name: name.to_owned(), key, value });
    }

    fn is_empty(&self) -> bool {
        self.settings.is_empty()
            && self.without_namespace.is_empty()
            && self.namespaces.is_empty()
            && self.ignored.is_empty()
    }

    /// How much of the file this version understands: essential settings count first, then all settings.
    fn score(&self) -> (usize, usize, bool) {
        let known = || self.settings.iter().filter(|it| settings::is_known(&it.key));
        let essential =
            known().filter(|it| is_essential(&it.key) && !is_disabled(&it.value)).count();
        let essential = essential + self.without_namespace.len() + self.namespaces.len();
        (essential, known().count(), self.version == 6 && self.has_tables)
    }

    /// The keys that only the other version reads, each with a note and whether ignoring it is breaking.
    pub(super) fn ignored(&self) -> impl Iterator<Item = (&str, String, bool)> {
        self.ignored.iter().map(|OldSetting { name, key, value }| {
            let breaking = is_essential(key) && !is_disabled(value) && self.get(key).is_none();
            let reason = if self.version == 5 { V6_ONLY.to_owned() } else { renamed_note(key) };
            (&**name, reason, breaking)
        })
    }

    /// Adds a setting, or all settings of a table.
    fn add(&mut self, name: String, key: String, value: Value) {
        match (&*key, value) {
            ("channel.without_namespace", Value::Object(options)) => {
                self.without_namespace = options
            }
            ("channel.namespaces", Value::Array(list)) => {
                for (number, namespace) in (1..).zip(list) {
                    match namespace {
                        Value::Object(options) => self.namespaces.push(self.with_v6_names(options)),
                        value => {
                            let name = format!("{name}[{number}]");
                            self.settings.push(OldSetting { name, key: key.clone(), value });
                        }
                    }
                }
            }
            (_, Value::Object(table)) => {
                for (part, value) in table {
                    self.add(format!("{name}.{part}"), format!("{key}.{part}"), value);
                }
            }
            (_, Value::Null) => {}
            (_, value) => {
                let name = self.variables.get(&name).cloned().unwrap_or(name);
                self.settings.push(OldSetting { name, key, value });
            }
        }
    }

    /// Renames a namespace's options to their version 6 names. Version 6 itself doesn't know the older names.
    fn with_v6_names(&self, options: Tree) -> Tree {
        if self.version == 6 {
            return options;
        }
        let v6_name = |(option, value): (String, Value)| (v6_option(&option).to_owned(), value);
        options.into_iter().map(v6_name).collect()
    }

    /// Looks up a setting by its version 6 key.
    pub(super) fn get(&self, key: &str) -> Option<&OldSetting> {
        self.settings.iter().find(|setting| setting.key == key)
    }

    /// The key prefix of a namespace, or of the channels without one.
    pub(super) fn key_prefix(&self, namespace: Option<&str>) -> KeyPrefix {
        let prefix = match (self.version, namespace) {
            (5, None) => String::new(),
            (5, Some(name)) => format!("namespaces.{name}."),
            (_, None) => "channel.without_namespace.".to_owned(),
            (_, Some(name)) => format!("channel.namespaces.{name}."),
        };
        KeyPrefix { prefix, version: self.version }
    }
}

/// The note for a version 5 key in a version 6 file.
pub(super) fn renamed_note(v6_name: &str) -> String {
    format!("version 6 ignores this version 5 key, which it calls `{v6_name}`")
}

fn is_essential(key: &str) -> bool {
    ESSENTIAL.contains(&key.split('.').next().unwrap_or_default())
}

/// Whether any version has a top-level key of this name.
pub(super) fn is_top_level_key(key: &str) -> bool {
    is_section(key)
        || pro::has_top_level_key(key)
        || v6_key(key).is_some()
        || is_option(v6_option(key))
}

/// Whether Centrifugo or Centrifugo PRO has a channel option of this name.
pub(super) fn is_option(name: &str) -> bool {
    channel_options::is_known(name) || pro::option_note(name).is_some()
}
