//! Aliases of settings: Centrifugo's names, where the meaning is the same. The loader resolves them to the canonical
//! keys.
use std::borrow::Cow;

/// Pairs of Centrifugo's name and the canonical key.
const SETTINGS: [(&str, &str); 9] = [
    ("client.allow_anonymous_connect_without_token", "client.allow_anonymous"),
    ("client.channel_limit", "client.channels_max"),
    ("client.connection_limit", "client.connections_max"),
    ("client.connection_rate_limit", "client.connects_per_second"),
    ("client.history_max_publication_limit", "client.history_max"),
    ("client.queue_max_size", "client.unread_max"),
    ("client.recovery_max_publication_limit", "client.recovery_max"),
    ("client.stale_close_delay", "client.auth_timeout"),
    ("client.user_connection_limit", "per_user.connections_max"),
];
/// The same for channel options.
const OPTIONS: [(&str, &str); 1] = [("force_recovery", "recovery")];

/// Resolves an alias to its key. Other names are returned unchanged.
pub(super) fn canonical_key(name: &str) -> Cow<'_, str> {
    let lookup = |names: &[(&str, &'static str)], name: &str| {
        names.iter().find(|(alias, _)| *alias == name).map(|(_, key)| *key)
    };
    if let Some(key) = lookup(&SETTINGS, name) {
        return Cow::Borrowed(key);
    }
    let option = name.rsplit_once('.').filter(|(table, _)| is_channel_table(table));
    match option.and_then(|(table, option)| Some((table, lookup(&OPTIONS, option)?))) {
        Some((table, option)) => Cow::Owned(format!("{table}.{option}")),
        None => Cow::Borrowed(name),
    }
}

/// Whether a table contains channel options.
pub(super) fn is_channel_table(table: &str) -> bool {
    matches!(table, "channels" | "inbox") || table.starts_with("namespaces.")
}

/// The aliases of settings.
pub(super) fn setting_aliases() -> impl Iterator<Item = &'static str> {
    SETTINGS.iter().map(|(name, _)| *name)
}

/// The aliases of channel options.
pub(super) fn option_aliases() -> impl Iterator<Item = &'static str> + Clone {
    OPTIONS.iter().map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{CHANNEL_SETTINGS, settings};

    #[test]
    fn aliases_resolve_to_existing_keys_and_are_not_keys_themselves() {
        for (name, key) in SETTINGS {
            assert_eq!(canonical_key(name), key);
            assert!(settings().any(|setting| setting.key == key), "{key}");
            assert!(settings().all(|setting| setting.key != name), "{name}");
        }
        for (name, key) in OPTIONS {
            assert_eq!(
                canonical_key(&format!("namespaces.chat.{name}")),
                format!("namespaces.chat.{key}")
            );
            assert!(CHANNEL_SETTINGS.iter().any(|setting| setting.key == key), "{key}");
            assert!(CHANNEL_SETTINGS.iter().all(|setting| setting.key != name), "{name}");
        }
        assert_eq!(
            canonical_key("force_recovery"),
            "force_recovery",
            "only in a table of channel options"
        );
    }
}
