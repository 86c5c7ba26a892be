//! Which channels of a Pusher app keep events. A history of one event serves the cache channels. In all other channels
//! nobody could read it, and it would fill the memory with private payloads.
use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Config, Namespace};

/// Whether a Pusher channel name is that of a cache channel, whose new subscribers get the last event.
pub fn is_cache_channel(name: &str) -> bool {
    let kinds = ["", "private-", "private-encrypted-", "presence-"];
    kinds.iter().filter_map(|kind| name.strip_prefix(kind)).any(|rest| rest.starts_with("cache-"))
}

impl Config {
    /// The options of the other channels, for each namespace whose history only serves cache channels.
    pub(crate) fn uncached_channel_options(&self) -> BTreeMap<String, Namespace> {
        let uncached = self.pusher.apps.0.iter().filter_map(|app| {
            let (name, options) = self.channels.namespaces.get_key_value(&app.namespace)?;
            let is_read = options.recovery
                || options.allow_history
                || options.rights.history != Default::default()
                || self.events.publications.contains(name);
            let uncached =
                Namespace { history_size: 0, history_ttl: Duration::ZERO, ..options.clone() };
            (options.history_size == 1 && !is_read).then(|| (name.clone(), uncached))
        });
        uncached.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::channel::Channel;

    #[test]
    fn only_cache_channels_keep_an_event_unless_the_operator_asks_for_more() {
        let keeps = |options: &str, name: &str| {
            let app = "[[pusher.apps]]\nid = 1\nkey = \"k\"\nsecret = \"s\"\nnamespace = \"a\"";
            let both =
                ["a", "b"].map(|it| format!("[namespaces.{it}]\nhistory_ttl = \"1m\"\n{options}"));
            let config = Config::from_toml(&format!("{app}\n{}", both.join("\n"))).expect("valid");
            let channel = Channel::parse(name).expect("a name");
            config.channels.of(&channel).expect("a namespace").options().is_stream()
        };
        for name in ["a:cache-x", "a:private-encrypted-cache-x", "a:presence-cache-x", "b:x"] {
            assert!(keeps("history_size = 1", name), "{name}");
        }
        for name in ["a:x", "a:private-x", "a:presence-x-cache-y"] {
            assert!(!keeps("history_size = 1", name), "{name}");
            assert!(keeps("history_size = 1\nrecovery = true", name), "{name}");
            assert!(keeps("history_size = 2", name), "{name}");
        }
    }
}
