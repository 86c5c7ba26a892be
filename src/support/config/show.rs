//! `config show`: the effective configuration as TOML, secrets masked, with the origin of each value.
use std::fmt::{Arguments, Display, Write as _};

use toml::Value;

use super::channels::table_header;
use super::secret::masked;
use super::settings::{CHANNEL_SETTINGS, settings};
use super::{Config, Namespace, data_dir};

impl Config {
    /// Formats the configuration as TOML. Loading the result gives the same configuration, except for secrets.
    pub fn to_toml(&self) -> String {
        let mut file = TomlWriter::default();
        for setting in settings() {
            let name = file.enter_table_of(setting.key);
            match setting.get(self) {
                Some(value) => file.value(name, &masked(&value), self.origins.get(setting.key)),
                // A layer has turned the setting off, and its default would turn it on.
                None if setting.key == "data_dir" && self.origins.contains_key(setting.key) => {
                    file.value(name, &data_dir::NONE.into(), self.origins.get(setting.key));
                }
                None => file.line(format_args!("# {name} is not set")),
            }
        }
        self.write_channel_options(&mut file, "channels", &self.channels.without_namespace);
        self.write_channel_options(&mut file, "inbox", &self.channels.inbox);
        for (name, namespace) in &self.channels.namespaces {
            self.write_channel_options(&mut file, &format!("namespaces.{name}"), namespace);
        }
        file.text
    }

    fn write_channel_options(&self, file: &mut TomlWriter, table: &str, namespace: &Namespace) {
        file.table(table);
        for setting in CHANNEL_SETTINGS.iter() {
            let value = setting.get(namespace).expect("channel options always have a value");
            let origin = self.origins.get(&format!("{table}.{}", setting.key));
            file.value(setting.key, &masked(&value), origin);
        }
    }
}

/// Builds the text of a configuration file.
#[derive(Default)]
pub(super) struct TomlWriter {
    pub(super) text: String,
    table: String,
}

impl TomlWriter {
    /// Starts the table that a key belongs to, unless it is the current one. Returns the key's name within the table.
    pub(super) fn enter_table_of<'a>(&mut self, key: &'a str) -> &'a str {
        let (table, name) = key.split_once('.').unwrap_or(("", key));
        if table != self.table {
            self.table(table);
        }
        name
    }

    pub(super) fn table(&mut self, name: &str) {
        name.clone_into(&mut self.table);
        self.line(format_args!("\n[{}]", table_header(name)));
    }

    /// Writes a value, with its origin as a trailing comment.
    pub(super) fn value(&mut self, name: &str, value: &Value, origin: Option<&impl Display>) {
        match origin {
            Some(origin) => self.line(format_args!("{name} = {value} # {origin}")),
            None => self.line(format_args!("{name} = {value}")),
        }
    }

    pub(super) fn line(&mut self, content: Arguments<'_>) {
        writeln!(self.text, "{content}").expect("writing to a string never fails");
    }
}
