//! Settings for the webhook events that the backend receives.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::declaration::declare_settings;
use super::hook::HookName;
use orbweb_protocol::backend::EventFilter;

/// Stands for channels without a namespace.
pub(super) const NO_NAMESPACE: &str = "";
const NAMESPACES_ALLOWED: &str = "a list of namespace names, such as [\"chat\"]";

declare_settings! {
    /// The `[events]` settings: which events go to which hook.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct EventsConfig in "events." {
        /// The name of the hook that [receives events](hooks.md#events): users coming online or going offline, and the
        /// events that the other `[events]` settings select. Must be the same on all nodes. Default: none.
        pub hook: HookName => cluster_wide;
        /// Whether the hook receives events about users. Must be the same on all nodes.
        pub users: bool = true => cluster_wide;
        /// Whether the hook receives events for each connection of a user. Must be the same on all nodes.
        pub connections: bool = false => cluster_wide;
        /// Namespaces for whose channels the hook is notified whether they have subscribers; "" means channels without
        /// a namespace. Must be the same on all nodes.
        pub namespaces: Vec<String> => allowed(NAMESPACES_ALLOWED), cluster_wide;
        /// Namespaces for whose channels the hook receives every publication; they require `history_size` and
        /// `history_ttl`. Must be the same on all nodes.
        pub publications: Vec<String> => allowed(NAMESPACES_ALLOWED), cluster_wide;
        /// Namespaces for whose channels the hook is notified of every user who joins or leaves; they require
        /// `presence` and `join_leave`. Must be the same on all nodes.
        pub members: Vec<String> => allowed(NAMESPACES_ALLOWED), cluster_wide;
        /// The hook is [notified](../recipes/push.md) of each message in an inbox that no device has received after this
        /// time. 0s = never. Must be the same on all nodes.
        pub undelivered_after: Duration = Duration::ZERO => cluster_wide;
    }
}

impl EventsConfig {
    /// The events that the hook receives. `private_prefix` is the name prefix of private channels.
    pub fn wanted(&self, private_prefix: &str) -> EventFilter {
        if self.hook.get().is_none() {
            return EventFilter::default();
        }
        let names = |listed: &[String]| {
            let private = listed.iter().filter(|name| *name != NO_NAMESPACE);
            let private = private.map(|name| format!("{private_prefix}{name}"));
            let all: BTreeSet<String> = private.chain(listed.iter().cloned()).collect();
            (!all.is_empty()).then(|| Arc::new(all))
        };
        let (namespaces, publications) = (names(&self.namespaces), names(&self.publications));
        let (users, connections, members) = (self.users, self.connections, names(&self.members));
        let undelivered_after_ms = (!self.undelivered_after.is_zero())
            .then_some(self.undelivered_after.as_millis() as u64);
        EventFilter { users, connections, namespaces, publications, members, undelivered_after_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::channel::Channel;

    #[test]
    fn a_listed_namespace_includes_its_private_channels() {
        let (hook, names) =
            (serde_json::from_str("\"news\"").expect("a name"), vec!["chat".to_owned()]);
        let events = EventsConfig { hook, publications: names, ..EventsConfig::default() };
        let has = |name, prefix| {
            events.wanted(prefix).includes_publications(&Channel::parse(name).expect("a name"))
        };
        assert!(has("chat:a", "") && has("chat:a", "$") && has("$chat:a", "$"));
        assert!(!has("$chat:a", "") && !has("a", "$") && !has("#chat", "$"));
    }
}
