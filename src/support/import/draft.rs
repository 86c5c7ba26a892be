//! The result of an import: values with their origins, and notes on settings without an equivalent. Each value is
//! validated as it would be when a file is loaded.
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::time::Duration;

use serde_json::Value;

use super::old_config::OldSetting;
use super::schema::Schema;
use super::values::{
    ValueKind, convert, duration_from_toml, duration_to_toml, find_placeholder, is_disabled,
};

/// A difference between the old and the new configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// The affected keys, as written in the old file.
    pub names: Vec<String>,
    /// The difference, and how to fix it.
    pub reason: String,
    /// Whether clients or backends are affected unless the operator acts.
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
    /// The old name of the setting, if it differs.
    pub old_name: Option<String>,
}

/// The new configuration while it is being imported.
pub struct Draft {
    /// The name of the server that the old file is for.
    pub server: String,
    /// The values by dotted key.
    pub assignments: BTreeMap<String, Assignment>,
    /// All namespaces, with or without options.
    pub namespaces: BTreeSet<String>,
    /// The differences, in the order of the old file's keys.
    pub notes: Vec<Difference>,
    /// Pairs of note index and key, to deduplicate quickly: a note may list very many keys.
    noted: HashSet<(usize, String)>,
    pub(super) schema: &'static dyn Schema,
}

impl Draft {
    pub(super) fn new(server: String, schema: &'static dyn Schema) -> Self {
        let (assignments, namespaces) = (BTreeMap::new(), BTreeSet::new());
        Self { server, assignments, namespaces, notes: Vec::new(), noted: HashSet::new(), schema }
    }

    /// Sets `key` to a value from the old file, or notes that the value is invalid. An empty string sets nothing, as in
    /// Centrifugo.
    pub(super) fn import_value(&mut self, key: &str, name: &str, value: &Value, kind: ValueKind) {
        if value.as_str().is_some_and(|text| text.trim().is_empty()) {
            return;
        }
        if let Some(value) = self.convert_or_note(key, name, value, kind) {
            self.set(key, value, name);
        }
    }

    /// The string value of an old setting that will become `key`.
    pub(super) fn read_string(&mut self, key: &str, setting: &OldSetting) -> Option<String> {
        let text = self.convert_or_note(key, &setting.name, &setting.value, ValueKind::String)?;
        text.as_str().map(str::to_owned)
    }

    /// Converts a value for `key`. Adds a note and returns `None` if that fails.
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

    /// Sets `key` to a value that came from `name`. If the names differ, the old one becomes a comment.
    pub(super) fn set(&mut self, key: &str, value: toml::Value, name: &str) {
        match self.schema.violated_rule(key, &value) {
            None => {
                let last = |name: &str| name.rsplit('.').next().map(str::to_owned);
                let old_name = (last(name) != last(key)).then(|| name.to_owned());
                self.assignments.insert(key.to_owned(), Assignment { value, old_name });
            }
            // Zero means the default, in either program.
            Some(_) if value.as_integer() == Some(0) => {}
            Some(allowed) => {
                let mut reason = format!("in Orbweb this is `{key}`, which must be {allowed}");
                if let Some(nearest) = self.nearest_allowed(key, &value) {
                    reason = format!("{reason}, so {nearest} is used");
                    self.set(key, nearest, name);
                }
                self.note_breaking(name, &reason);
            }
        }
    }

    /// The allowed number or duration that is nearest to one that `key` rejects. It deviates less than the default,
    /// which is within the range.
    pub(super) fn nearest_allowed(&self, key: &str, value: &toml::Value) -> Option<toml::Value> {
        self.schema.violated_rule(key, value)?;
        let as_number = |value: i64| value.into();
        // Some durations must be whole seconds.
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

    /// Notes a difference that affects clients or backends.
    pub fn note_breaking(&mut self, name: &str, reason: &str) {
        self.note(name, reason, true);
    }

    /// Notes a difference. Keys with the same difference share one note.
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

    /// Notes an unsupported setting, unless its value is disabled.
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
