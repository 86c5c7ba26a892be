//! The configuration that an import makes: values with the places that they came from, and notes on what has no
//! equal. Each value is checked as loading a file would.
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::time::Duration;

use serde_json::Value;

use super::Schema;
use super::old_config::OldSetting;
use super::values::{
    ValueKind, convert, duration_from_toml, duration_to_toml, find_placeholder, is_disabled,
};

/// Something that the new configuration doesn't have as it was.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// The keys as the file has them.
    pub names: Vec<String>,
    /// The difference, with what to do about it.
    pub reason: String,
    /// Whether clients or services notice if nobody does anything.
    pub breaking: bool,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.names.join(", "), self.reason)
    }
}

/// A value for the new file.
#[derive(Clone, PartialEq, Debug)]
pub struct Assignment {
    /// The value.
    pub value: toml::Value,
    /// The old name of the setting, if it is another one.
    pub old_name: Option<String>,
}

/// See the module.
pub struct Draft {
    /// The server that reads the old file.
    pub server: String,
    /// By key, with dots for tables.
    pub assignments: BTreeMap<String, Assignment>,
    /// Namespaces, with options or without.
    pub namespaces: BTreeSet<String>,
    /// The differences, in the order of the old file's keys.
    pub notes: Vec<Difference>,
    /// The names that a note has, with its place: there may be very many.
    noted: HashSet<(usize, String)>,
    pub(super) schema: &'static dyn Schema,
}

impl Draft {
    pub(super) fn new(server: String, schema: &'static dyn Schema) -> Self {
        let (assignments, namespaces) = (BTreeMap::new(), BTreeSet::new());
        Self { server, assignments, namespaces, notes: Vec::new(), noted: HashSet::new(), schema }
    }

    /// Sets `key` to a value of the file, or notes that the value doesn't fit. An empty text sets nothing, as in Centrifugo.
    pub(super) fn import_value(&mut self, key: &str, name: &str, value: &Value, kind: ValueKind) {
        if value.as_str().is_some_and(|text| text.trim().is_empty()) {
            return;
        }
        if let Some(value) = self.convert_or_note(key, name, value, kind) {
            self.set(key, value, name);
        }
    }

    /// The text of a setting that will become `key`.
    pub(super) fn read_string(&mut self, key: &str, setting: &OldSetting) -> Option<String> {
        let text = self.convert_or_note(key, &setting.name, &setting.value, ValueKind::String)?;
        text.as_str().map(str::to_owned)
    }

    /// A value for `key`; `None` if it isn't one, which is noted.
    fn convert_or_note(
        &mut self,
        key: &str,
        name: &str,
        value: &Value,
        kind: ValueKind,
    ) -> Option<toml::Value> {
        if let Some(placeholder) = find_placeholder(value) {
            self.note_breaking(
                name,
                &format!(
                    "{placeholder} was never replaced by its value: set `{key}` in the new file"
                ),
            );
            return None;
        }
        let converted = convert(value, kind);
        converted.map_err(|expected| self.note_breaking(name, &format!("must be {expected}"))).ok()
    }

    /// Sets `key` to a value that came from `name`, which becomes a comment if it is another name.
    pub(super) fn set(&mut self, key: &str, value: toml::Value, name: &str) {
        match self.schema.violated_rule(key, &value) {
            None => {
                let last = |name: &str| name.rsplit('.').next().map(str::to_owned);
                let old_name = (last(name) != last(key)).then(|| name.to_owned());
                self.assignments.insert(key.to_owned(), Assignment { value, old_name });
            }
            // The default of either program is meant.
            Some(_) if value.as_integer() == Some(0) => {}
            Some(allowed) => {
                let mut reason = format!("here it is `{key}`, which must be {allowed}");
                if let Some(nearest) = self.nearest_allowed(key, &value) {
                    reason = format!("{reason}, so {nearest} was taken");
                    self.set(key, nearest, name);
                }
                self.note_breaking(name, &reason);
            }
        }
    }

    /// The number or time nearest to one that `key` doesn't take. It loses less than the default, which lies within.
    pub(super) fn nearest_allowed(&self, key: &str, value: &toml::Value) -> Option<toml::Value> {
        self.schema.violated_rule(key, value)?;
        let as_number = |value: i64| value.into();
        // Some times must be whole seconds.
        let as_duration =
            |seconds: i64| duration_to_toml(Duration::from_secs(seconds.unsigned_abs()));
        let (mut refused, to_toml): (_, fn(i64) -> toml::Value) = match value.as_integer() {
            Some(number) => (number, as_number),
            None => (i64::try_from(duration_from_toml(value)?.as_secs()).ok()?, as_duration),
        };
        let mut accepted = self.schema.default_of(key)?;
        while accepted.abs_diff(refused) > 1 {
            let middle = i64::midpoint(accepted, refused);
            match self.schema.violated_rule(key, &to_toml(middle)) {
                None => accepted = middle,
                Some(_) => refused = middle,
            }
        }
        Some(to_toml(accepted))
    }

    /// Notes that something is missing, which somebody will notice.
    pub fn note_breaking(&mut self, name: &str, reason: &str) {
        self.note(name, reason, true);
    }

    /// Notes a difference. All keys with the same one are in one note.
    pub(super) fn note(&mut self, name: &str, reason: &str, breaking: bool) {
        let same = |note: &Difference| note.reason == reason && note.breaking == breaking;
        let index = self.notes.iter().position(same).unwrap_or_else(|| {
            self.notes.push(Difference { names: Vec::new(), reason: reason.to_owned(), breaking });
            self.notes.len() - 1
        });
        if self.noted.insert((index, name.to_owned())) {
            self.notes[index].names.push(name.to_owned());
        }
    }

    /// Notes what a setting can't be here, unless it switches nothing on.
    pub(super) fn note_if_enabled(
        &mut self,
        name: &str,
        value: &Value,
        reason: &str,
        breaking: bool,
    ) {
        if !is_disabled(value) {
            self.note(name, reason, breaking);
        }
    }
}
