//! Reads a configuration of any Centrifugo version, and normalizes its keys to the names of version 6.
use serde_json::Value;

use super::env_vars::{self, v6_key_of_variable};
use super::known_keys::is_option;
use super::old_config::{OldConfig, is_essential};
use super::program::Centrifugo;
use super::v5_keys::{is_section, v6_key, v6_option};
use super::{detect, pro, settings};
use crate::deployment::{self, Program as _, Variables};
use crate::keys::OldSetting;
use crate::schema::Schema;
use crate::source_file::SourceFile;
use crate::tree::Tree;
use crate::values::{EnvVars, expand_variables, is_disabled};

impl OldConfig {
    /// Reads a file and the environment variables. Files often contain leftovers from the other version, so the version
    /// that understands most of the file wins. The error says why the file isn't a Centrifugo configuration.
    pub(super) fn read(
        file: &SourceFile,
        environment: &EnvVars,
        schema: &dyn Schema,
    ) -> Result<Self, String> {
        if detect::is_orbweb_config(&Centrifugo { version: 6 }.parse(file)?, schema) {
            return Err(detect::ALREADY_ORBWEB.to_owned());
        }
        let v6 = Self::read_as_version(6, file, environment)?;
        let v5 = Self::read_as_version(5, file, environment)?;
        let source = if v6.score() > v5.score() { v6 } else { v5 };
        if source.is_empty() {
            return Err(
                "it has none of the keys of Centrifugo, Reverb, Sockudo, soketi or webman's push plugin"
                    .to_owned(),
            );
        }
        Ok(source)
    }

    fn read_as_version(
        version: u8,
        file: &SourceFile,
        environment: &EnvVars,
    ) -> Result<Self, String> {
        let program = Centrifugo { version };
        let mut tree = program.parse(file)?;
        let mut variables = env_vars::from_process(environment);
        let (mut missing, mut environment) = (Vec::new(), environment.clone());
        if let Some(embedded) = deployment::find(&tree, &program, &file.dir)? {
            tree = embedded.tree;
            variables.extend(embedded.variables);
            missing = embedded.unreadable_files;
            for (name, value) in embedded.environment {
                environment.entry(name).or_insert(value);
            }
        }
        for value in tree.values_mut().chain(variables.values_mut()) {
            expand_variables(value, &environment);
        }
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

    /// Records a key that this version doesn't read. `v6_name` is its version 6 name, if any version reads it.
    fn skip(&mut self, name: &str, v6_name: Option<String>, value: Value) {
        let list = if v6_name.is_some() { &mut self.ignored } else { &mut self.unknown };
        let key = v6_name.unwrap_or_else(|| name.to_owned());
        list.push(OldSetting { name: name.to_owned(), key, value });
    }

    fn is_empty(&self) -> bool {
        self.settings.iter().next().is_none()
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
}
