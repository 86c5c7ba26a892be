//! The result of an import: values with their origins, and notes on settings without an equivalent. Each value is
//! validated as it would be when a file is loaded.
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::time::Duration;

use serde_json::Value;

use crate::keys::OldSetting;
use crate::placeholder::{self, is_placeholder_secret};
use crate::schema::Schema;
use crate::values::{ValueKind, convert, duration_from_toml, duration_to_toml, is_disabled};

const MESSAGE_MAX: &str = "message_max";
/// The largest `message_max`, in bytes.
const MESSAGE_BYTES_MAX: i64 = 256 << 10;
const NO_BROKER_NEEDED: &str = "Orbweb nodes store everything themselves and need no broker: start each with this file and `join`; the broker's data isn't migrated";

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
    /// Already converted to the type of the new setting.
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
    /// The keys that were set, but need no equivalent.
    pub unneeded: BTreeSet<String>,
    /// Pairs of note index and key, to deduplicate quickly: a note may list very many keys.
    noted: HashSet<(usize, String)>,
    /// The secret for a new cluster.
    cluster_secret: String,
    pub(super) schema: &'static dyn Schema,
}

impl Draft {
    pub(super) fn new(cluster_secret: &str, schema: &'static dyn Schema) -> Self {
        Self {
            server: String::new(),
            assignments: BTreeMap::new(),
            namespaces: BTreeSet::new(),
            notes: Vec::new(),
            unneeded: BTreeSet::new(),
            noted: HashSet::new(),
            cluster_secret: cluster_secret.to_owned(),
            schema,
        }
    }

    /// Sets `key` to a value from the old file, or notes that the value is invalid. An empty string sets nothing.
    pub(super) fn import_value(&mut self, key: &str, name: &str, value: &Value, kind: ValueKind) {
        if value.as_str().is_some_and(|text| text.trim().is_empty()) {
            return;
        }
        if let Some(value) = self.convert_or_note(key, name, value, kind) {
            self.set(key, value, name);
        }
    }

    /// The value of an old setting that will become `key`. Adds a note and returns `None` if it is invalid.
    pub(super) fn read(
        &mut self,
        key: &str,
        setting: &OldSetting,
        kind: ValueKind,
    ) -> Option<toml::Value> {
        self.convert_or_note(key, &setting.name, &setting.value, kind)
    }

    /// The same for a string.
    pub(super) fn read_string(&mut self, key: &str, setting: &OldSetting) -> Option<String> {
        self.read(key, setting, ValueKind::String)?.as_str().map(str::to_owned)
    }

    /// The same for a secret. A text that may differ from the real secret is never imported.
    pub(super) fn read_secret(&mut self, key: &str, setting: &OldSetting) -> Option<String> {
        let secret = self.read_string(key, setting)?;
        let problem = match () {
            () if is_placeholder_secret(&secret) => {
                "it looks like a placeholder, or like a reference to a file or a secret store"
            }
            () if setting.value.is_f64() => "it has no quotes, so it was read as a rounded number",
            () if secret.trim() != secret => "it begins or ends with a space, which Orbweb ignores",
            () => return Some(secret),
        };
        let file_key = format!("{key}_file");
        let or_file = match self.schema.has_setting(&file_key) {
            true => format!(", or name its file in `{file_key}`"),
            false => String::new(),
        };
        let reason = format!("{problem}: set `{key}` in the new file to the real secret{or_file}");
        self.note_breaking(&setting.name, &reason);
        None
    }

    /// Imports a size limit for messages. Orbweb has one limit for clients and backends, so it is never lowered.
    pub(super) fn import_message_max(&mut self, setting: &OldSetting, kind: ValueKind) {
        if is_disabled(&setting.value) {
            return;
        }
        let Some(bytes) = self.read(MESSAGE_MAX, setting, kind).and_then(|it| it.as_integer())
        else {
            return;
        };
        let current = self.assignments.get(MESSAGE_MAX).and_then(|it| it.value.as_integer());
        let current = current.or(self.schema.default_of(MESSAGE_MAX)).unwrap_or_default();
        if bytes > current {
            self.set(MESSAGE_MAX, bytes.min(MESSAGE_BYTES_MAX).into(), &setting.name);
        }
        if bytes > MESSAGE_BYTES_MAX {
            let reason = "messages have at most 256 KiB: send larger data in parts";
            self.note_breaking(&setting.name, reason);
        } else if (1..current).contains(&bytes) {
            let reason = format!(
                "messages may have up to {} KiB: `message_max` limits all clients and backends, so it wasn't lowered",
                current >> 10
            );
            self.note(&setting.name, &reason, false);
        }
    }

    /// Prepares a cluster, because the old setting `name` connected several servers.
    pub(super) fn replace_broker(&mut self, name: &str) {
        self.prepare_cluster(name, NO_BROKER_NEEDED);
    }

    /// Gives the new file a cluster secret, and adds a note on the old setting that calls for it.
    pub(super) fn prepare_cluster(&mut self, name: &str, reason: &str) {
        self.set("secret", self.cluster_secret.clone().into(), "new, and the same on every node");
        self.note(name, reason, false);
    }

    /// Whether the settings so far show that there were several servers.
    pub(super) fn is_cluster(&self) -> bool {
        self.assignments.contains_key("secret")
    }

    /// Converts a value for `key`. Adds a note and returns `None` if that fails.
    fn convert_or_note(
        &mut self,
        key: &str,
        name: &str,
        value: &Value,
        kind: ValueKind,
    ) -> Option<toml::Value> {
        if let Some(cause) = placeholder::find(value).map(placeholder::explain) {
            self.note_breaking(name, &format!("{cause}: set `{key}` in the new file"));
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

    /// Adds a table to a list of tables. The caller has validated its fields.
    pub(super) fn append(&mut self, key: &str, table: toml::Value) {
        let empty = Assignment { value: toml::Value::Array(Vec::new()), old_name: None };
        let list = self.assignments.entry(key.to_owned()).or_insert(empty);
        if let Some(list) = list.value.as_array_mut() {
            list.push(table);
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

    /// Notes a setting whose value is a placeholder. Returns whether it is one.
    pub(super) fn note_if_unknown(&mut self, setting: &OldSetting, remedy: &str) -> bool {
        let Some(placeholder) = placeholder::find(&setting.value) else { return false };
        let cause = placeholder::explain(placeholder);
        self.note_breaking(&setting.name, &format!("{cause}: {remedy}"));
        true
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

    /// Notes a key that no importer knows. The old server may have it, if it is newer than the import.
    pub(super) fn note_unknown(&mut self, name: &str, value: &Value) {
        let reason = format!(
            "left out, because the import doesn't know this key: if your release of {} has it, check whether you need its feature; otherwise it had no effect",
            self.server
        );
        self.note(name, &reason, !is_disabled(value));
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
