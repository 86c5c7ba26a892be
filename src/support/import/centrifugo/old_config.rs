//! A Centrifugo configuration with the keys of version 6. `normalize` builds it, and the importers read it.
use std::collections::BTreeMap;

use super::v5_keys::v5_option;
use crate::keys::{OldKeys, OldSetting};
use crate::tree::Tree;
use crate::values::is_disabled;

/// Sections that clients or backends depend on to connect or do anything.
const ESSENTIAL: [&str; 4] = ["channel", "client", "http_api", "rpc"];
const V6_ONLY: &str = "only version 6 reads this, and the other keys are for version 5: left out";

/// A Centrifugo configuration, normalized to the keys of version 6.
#[derive(Clone, PartialEq, Debug, Default)]
pub(super) struct OldConfig {
    /// 5 or 6; files of older versions are treated as version 5.
    pub(super) version: u8,
    /// The settings other than channel options.
    pub(super) settings: OldKeys,
    /// Options of channels without a namespace, by their version 6 names.
    pub(super) without_namespace: Tree,
    pub(super) namespaces: Vec<Tree>,
    /// Keys that only the other version reads.
    pub(super) ignored: Vec<OldSetting>,
    /// Keys that neither version has.
    pub(super) unknown: Vec<OldSetting>,
    /// Referenced files that can't be read, each with the reason.
    pub(super) unreadable_files: Vec<String>,
    /// The environment variable that set each key.
    pub(super) variables: BTreeMap<String, String>,
    /// Whether the file has a version 6 section as a table. This breaks a tie in version detection.
    pub(super) has_tables: bool,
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
    /// The keys that only the other version reads, each with a note and whether ignoring it is breaking.
    pub(super) fn ignored(&self) -> impl Iterator<Item = (&str, String, bool)> {
        self.ignored.iter().map(|OldSetting { name, key, value }| {
            let breaking = is_essential(key) && !is_disabled(value) && !self.settings.has(key);
            let reason = if self.version == 5 { V6_ONLY.to_owned() } else { renamed_note(key) };
            (&**name, reason, breaking)
        })
    }

    /// Reads a setting by its version 6 key.
    pub(super) fn get(&self, key: &str) -> Option<&OldSetting> {
        self.settings.get(key)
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

/// Whether clients or backends depend on the section of this key.
pub(super) fn is_essential(key: &str) -> bool {
    ESSENTIAL.contains(&key.split('.').next().unwrap_or_default())
}
