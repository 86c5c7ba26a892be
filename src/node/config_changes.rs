//! Compares two configurations, key by key.
use std::collections::BTreeSet;

use orbweb_config::secret::masked;
use orbweb_config::settings::{CHANNEL_SETTINGS, settings};
use orbweb_config::{Config, Namespace};

/// Returns the keys whose values differ, with the new values formatted as in `config show`.
pub(super) fn changes(old: &Config, new: &Config) -> Vec<(String, String)> {
    let differing = settings().filter(|setting| setting.differs(old, new));
    let mut changed: Vec<_> = differing
        .map(|setting| (setting.key.to_owned(), display_value(setting.get(new))))
        .collect();
    let (before, after) = (&old.channels, &new.channels);
    compare_namespace(
        "channels",
        Some(&before.without_namespace),
        Some(&after.without_namespace),
        &mut changed,
    );
    compare_namespace("inbox", Some(&before.inbox), Some(&after.inbox), &mut changed);
    let names: BTreeSet<&String> =
        before.namespaces.keys().chain(after.namespaces.keys()).collect();
    for name in names {
        let (old, new) = (before.namespaces.get(name), after.namespaces.get(name));
        compare_namespace(&format!("namespaces.{name}"), old, new, &mut changed);
    }
    changed
}

/// Compares the options of a namespace. `None` means that the namespace doesn't exist.
pub(super) fn compare_namespace(
    table: &str,
    old: Option<&Namespace>,
    new: Option<&Namespace>,
    changed: &mut Vec<(String, String)>,
) {
    let (Some(old), Some(new)) = (old, new) else {
        if old.is_some() != new.is_some() {
            let change = if new.is_some() { "new" } else { "removed" };
            changed.push((table.to_owned(), change.to_owned()));
        }
        return;
    };
    for setting in CHANNEL_SETTINGS.iter().filter(|setting| setting.differs(old, new)) {
        changed.push((format!("{table}.{}", setting.key), display_value(setting.get(new))));
    }
}

fn display_value(value: Option<toml::Value>) -> String {
    value.map_or_else(|| "not set".to_owned(), |value| masked(&value).to_string())
}
