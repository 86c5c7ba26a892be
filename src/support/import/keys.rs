//! The keys of an old configuration, with a record of which ones were read. It makes sure that no key is dropped
//! silently: an importer reads the keys that it translates itself, and [`OldKeys::close`] handles all others.
use std::cell::Cell;
use std::collections::BTreeMap;

use serde_json::Value;

use crate::draft::Draft;
use crate::equivalent::{self, Equivalents};
use crate::placeholder;
use crate::values::is_disabled;

/// A key of the old configuration, with its value.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct OldSetting {
    /// The dotted key as written in the file, or the name of the environment variable.
    pub(crate) name: String,
    /// The key by which importers look it up.
    pub(crate) key: String,
    pub(crate) value: Value,
}

impl OldSetting {
    /// A setting whose name is its key.
    pub(crate) fn new(key: &str, value: Value) -> Self {
        Self { name: key.to_owned(), key: key.to_owned(), value }
    }

    /// A setting whose value the import can't look up. No default replaces it.
    pub(crate) fn unknown(key: &str) -> Self {
        Self::new(key, placeholder::for_unknown(key).into())
    }
}

/// The settings of a file, or of one of its tables.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct OldKeys {
    /// What the names of the keys begin with.
    prefix: String,
    /// Each setting, and whether it was read.
    settings: Vec<(OldSetting, Cell<bool>)>,
    /// The position of the first setting with each key.
    positions: BTreeMap<String, usize>,
}

impl OldKeys {
    /// The keys of a table that has this name in the old file. Nested keys get dotted names.
    pub(crate) fn of_table(name: &str, table: &Value) -> Self {
        let prefix = if name.is_empty() { String::new() } else { format!("{name}.") };
        let mut keys = Self { prefix, ..Self::default() };
        for (key, value) in table.as_object().into_iter().flatten() {
            keys.set_nested(key.clone(), value);
        }
        keys
    }

    fn set_nested(&mut self, key: String, value: &Value) {
        match value {
            Value::Object(table) => {
                for (part, it) in table {
                    self.set_nested(format!("{key}.{part}"), it);
                }
            }
            _ => {
                self.set(OldSetting { name: self.prefix.clone() + &key, key, value: value.clone() })
            }
        }
    }

    /// Adds a setting, also if another one has the same key.
    pub(crate) fn push(&mut self, setting: OldSetting) {
        self.positions.entry(setting.key.clone()).or_insert(self.settings.len());
        self.settings.push((setting, Cell::new(false)));
    }

    /// Adds a setting, or overrides the one with the same key.
    pub(crate) fn set(&mut self, setting: OldSetting) {
        match self.positions.get(&setting.key) {
            Some(position) => self.settings[*position].0 = setting,
            None => self.push(setting),
        }
    }

    /// All settings. This doesn't count as reading them.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &OldSetting> {
        self.settings.iter().map(|(setting, _)| setting)
    }

    /// Whether a key is set. This doesn't count as reading it.
    pub(crate) fn has(&self, key: &str) -> bool {
        self.positions.contains_key(key)
    }

    /// Whether a key was read.
    pub(crate) fn is_read(&self, key: &str) -> bool {
        self.positions.get(key).is_some_and(|position| self.settings[*position].1.get())
    }

    /// The same settings with other keys. If two get the same key, the later one wins.
    pub(crate) fn renamed(self, rename: impl Fn(&str) -> String) -> Self {
        let mut keys = Self { prefix: self.prefix, ..Self::default() };
        for (setting, _) in self.settings {
            keys.set(OldSetting { key: rename(&setting.key), ..setting });
        }
        keys
    }

    /// The name that a key has, or would have, in the old file.
    pub(crate) fn name_of(&self, key: &str) -> String {
        let setting = self.positions.get(key).map(|position| &self.settings[*position].0);
        setting.map_or_else(|| self.prefix.clone() + key, |setting| setting.name.clone())
    }

    /// Reads a setting. The caller must translate it or add a note.
    pub(crate) fn get(&self, key: &str) -> Option<&OldSetting> {
        let (setting, is_read) = &self.settings[*self.positions.get(key)?];
        is_read.set(true);
        Some(setting)
    }

    /// Reads a setting, unless it is null or an empty string.
    pub(crate) fn given(&self, key: &str) -> Option<&OldSetting> {
        self.get(key).filter(|setting| !setting.value.is_null() && setting.value != "")
    }

    /// Reads a setting, unless it is false, zero or empty.
    pub(crate) fn enabled(&self, key: &str) -> Option<&OldSetting> {
        self.get(key).filter(|setting| !is_disabled(&setting.value))
    }

    /// Reads the settings of a section, each with its key in that section.
    pub(crate) fn section(&self, section: &str) -> Vec<(&str, &OldSetting)> {
        let inner = self.settings.iter().filter_map(|(setting, is_read)| {
            let part = setting.key.strip_prefix(section)?.strip_prefix('.')?;
            is_read.set(true);
            Some((part, setting))
        });
        inner.collect()
    }

    /// Reads a list of tables, each with its index. Dotted keys such as `apps.0.id` override the list. The caller must
    /// close each table.
    pub(crate) fn tables(&self, key: &str, draft: &mut Draft) -> Vec<(String, Self)> {
        let name = self.name_of(key);
        // Sorting by length first puts numbers in order.
        let mut tables = BTreeMap::new();
        // A list may be JSON within a string.
        let list = self.enabled(key).map(|OldSetting { value, .. }| {
            let parsed = value.as_str().and_then(|text| serde_json::from_str(text).ok());
            parsed.unwrap_or_else(|| value.clone())
        });
        match list {
            Some(Value::Array(list)) if list.iter().all(Value::is_object) => {
                for (index, table) in list.iter().enumerate() {
                    let (index, keys) = (index.to_string(), format!("{name}.{index}"));
                    tables.insert((index.len(), index), Self::of_table(&keys, table));
                }
            }
            Some(_) => draft.note_breaking(&name, "left out, because it must be a list of tables"),
            None => {}
        }
        for (path, setting) in self.section(key) {
            let (index, part) = path.split_once('.').unwrap_or((path, ""));
            let table = tables.entry((index.len(), index.to_owned()));
            let table =
                table.or_insert_with(|| Self::of_table(&format!("{name}.{index}"), &Value::Null));
            table.set(OldSetting { key: part.to_owned(), ..setting.clone() });
        }
        tables.into_iter().map(|((_, index), table)| (index, table)).collect()
    }

    /// Offers each setting to `handle`, which returns whether it has translated it or added a note.
    pub(crate) fn offer(&self, mut handle: impl FnMut(&OldSetting) -> bool) {
        for (setting, is_read) in &self.settings {
            if handle(setting) {
                is_read.set(true);
            }
        }
    }

    /// Imports the unread settings as their equivalents, and adds a note for each unknown one. Settings that need no
    /// equivalent stay unread.
    pub(crate) fn translate(&self, equivalents: Equivalents, draft: &mut Draft) {
        for (setting, is_read) in self.settings.iter().filter(|(_, is_read)| !is_read.get()) {
            is_read.set(equivalent::import(equivalents, setting, draft));
        }
    }

    /// Ends the import of these keys: translates the unread ones, and lists those that aren't needed.
    pub(crate) fn close(&self, equivalents: Equivalents, draft: &mut Draft) {
        self.translate(equivalents, draft);
        let unread = self.settings.iter().filter(|(_, is_read)| !is_read.get());
        for (setting, _) in unread.filter(|(setting, _)| !is_disabled(&setting.value)) {
            draft.unneeded.insert(setting.name.clone());
        }
    }
}
