//! `config show`: the effective configuration as TOML, secrets masked, with the origin of each value.
use std::fmt::{Arguments, Display, Write as _};

use toml::Value;

use super::channels::table_header;
use super::secret::masked;
use super::settings::{CHANNEL_SETTINGS, settings};
use super::{Config, Namespace};

impl Config {
    /// The configuration as a file. Except for the secrets, that file gives the same configuration again.
    pub fn to_toml(&self) -> String {
        let mut file = TomlWriter::default();
        for setting in settings() {
            let name = file.enter_table_of(setting.key);
            match setting.get(self) {
                Some(value) => file.value(name, &masked(&value), self.origins.get(setting.key)),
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

    fn write_channel_options(&self, file: &mut TomlWriter, table: &str, group: &Namespace) {
        file.table(table);
        for setting in CHANNEL_SETTINGS {
            let value = setting.get(group).expect("options of channels always have a value");
            let origin = self.origins.get(&format!("{table}.{}", setting.key));
            file.value(setting.key, &masked(&value), origin);
        }
    }
}

/// The text of a configuration file while it is written.
#[derive(Default)]
pub(super) struct TomlWriter {
    pub(super) text: String,
    table: String,
}

impl TomlWriter {
    /// Begins the table of a key, unless that was the last one. Returns the name that the key has in it.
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

    /// Writes a value, with its origin behind it.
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
