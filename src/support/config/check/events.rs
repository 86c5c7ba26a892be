//! Validates `[events]` against the hooks and the channel options.
use std::collections::BTreeSet;
use std::time::Duration;

use crate::events::NO_NAMESPACE;
use crate::{Channels, Config, EventsConfig, HookName, Resume};

/// Maximum `timeout` of a hook that receives events: unacknowledged events are redelivered soon afterwards.
const TIMEOUT_MAX: Duration = Duration::from_secs(4);

impl Config {
    pub(super) fn event_conflicts(&self, problems: &mut Vec<String>) {
        let apps =
            self.pusher.apps.0.iter().flat_map(|app| {
                app.webhooks.0.iter().map(|it| &it.hook).chain([&app.user_webhooks])
            });
        let event_hooks: BTreeSet<&str> =
            [&self.events.hook].into_iter().chain(apps).filter_map(HookName::get).collect();
        let hooks = self.hooks.0.iter().filter(|hook| event_hooks.contains(&*hook.name));
        for hook in hooks.filter(|hook| hook.timeout > TIMEOUT_MAX) {
            problems.push(format!(
                "`timeout` of the hook {:?} must be at most 4s, because it receives events",
                hook.name
            ));
        }
        let Channels { without_namespace, namespaces, .. } = &self.channels;
        let options = |name: &str| {
            if name == NO_NAMESPACE { Some(without_namespace) } else { namespaces.get(name) }
        };
        let EventsConfig { namespaces: watched, publications, members, .. } = &self.events;
        for (key, names) in
            [("namespaces", watched), ("publications", publications), ("members", members)]
        {
            for name in names.iter().filter(|name| options(name).is_none()) {
                problems.push(format!(
                    "`events.{key}` has {name:?}, but there is no table `[namespaces.{name}]`"
                ));
            }
        }
        let tracks_members =
            |name: &str| options(name).is_none_or(|it| it.presence && it.join_leave);
        for name in members.iter().filter(|name| !tracks_members(name)) {
            problems.push(format!(
                "`events.members` has {name:?}, but its channels don't track members: enable `presence` and `join_leave`"
            ));
        }
        let has_history = |name: &str| options(name).is_none_or(|it| it.options().is_stream());
        for name in publications.iter().filter(|name| !has_history(name)) {
            problems.push(format!(
                "`events.publications` has {name:?}, whose channels have no history: set `history_size` and `history_ttl`"
            ));
        }

        let wait = self.events.undelivered_after;
        if !wait.is_zero() && self.gatewayworker.resume == Resume::Connections {
            problems.push("`events.undelivered_after` needs messages that wait for their users: set `gatewayworker.resume` to \"messages\" instead of \"connections\"".to_owned());
        } else if !wait.is_zero() && !self.has_receipts() {
            problems.push("`events.undelivered_after` needs clients that confirm their messages: set `session.offline_messages` or `gatewayworker.resume`".to_owned());
        }
        // A message must outlast a failover at the time when it is due.
        if wait > self.channels.inbox.history_ttl / 2 {
            problems.push(
                "`events.undelivered_after` must be at most half of `inbox.history_ttl`".to_owned(),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use orbweb_protocol::backend::EventFilter;

    #[test]
    fn webhooks_of_apps_have_their_own_events() {
        let app = "[[pusher.apps]]\nid = 1\nkey = \"k\"\nsecret = \"s3cret\"\nnamespace = \"a\"\n";
        let hook = "[[hooks]]\nname = \"h\"\nurl = \"http://127.0.0.1:1\"\n";
        let rest = "[namespaces.a]\n[namespaces.b]\npresence = true\njoin_leave = true\n";
        let events = "[events]\nhook = \"h\"\nmembers = [\"b\"]\n";
        let wanted = |more: &str| {
            let config = Config::from_toml(&format!("{app}{more}\n{hook}{rest}")).expect("valid");
            config.webhook_event_filter()
        };
        assert_eq!(wanted(""), EventFilter::default());
        let names = |names: &[&str]| {
            Some(Arc::new(names.iter().map(|name| (*name).to_owned()).collect::<BTreeSet<_>>()))
        };
        let events_wanted = wanted(&format!("webhooks = \"h\"\n{events}"));
        assert_eq!(
            (events_wanted.namespaces, events_wanted.members),
            (names(&["a"]), names(&["$b", "a", "b"]))
        );
        let invalid = Config::from_toml(&format!("{app}webhooks = \"other\"\n{hook}{rest}"));
        let invalid = invalid.expect_err("no such hook").to_string();
        assert!(invalid.contains("none of the `hooks` has this name"), "{invalid}");
    }

    #[test]
    fn undelivered_events_require_receipts_and_a_longer_ttl() {
        let mut config = Config::default();
        config.session.offline_messages = false;
        config.events.undelivered_after = config.channels.inbox.history_ttl;
        let mut problems = Vec::new();
        config.event_conflicts(&mut problems);
        assert!(problems[0].contains("offline_messages") && problems[1].contains("history_ttl"));

        config.session.offline_messages = true;
        config.gatewayworker.resume = Resume::Connections;
        config.event_conflicts(&mut problems);
        assert!(problems[2].contains("connections"), "{problems:?}");
    }

    #[test]
    fn member_events_require_presence() {
        let mut config = Config::default();
        config.events.members = vec![NO_NAMESPACE.to_owned()];
        let mut problems = Vec::new();
        config.event_conflicts(&mut problems);
        assert!(problems.len() == 1 && problems[0].contains("join_leave"), "{problems:?}");
    }

    #[test]
    fn publication_events_require_history() {
        let mut config = Config::default();
        config.events.publications = vec![NO_NAMESPACE.to_owned(), "chat".to_owned()];
        let conflicts = |config: &Config| {
            let mut problems = Vec::new();
            config.event_conflicts(&mut problems);
            problems
        };
        let problems = conflicts(&config);
        assert_eq!(problems.len(), 2, "{problems:?}");
        assert!(
            problems[0].contains("no table") && problems[1].contains("history_size"),
            "{problems:?}"
        );
        let without_namespace = &mut config.channels.without_namespace;
        (without_namespace.history_size, without_namespace.history_ttl) =
            (1, Duration::from_secs(1));
        assert_eq!(conflicts(&config).len(), 1);
    }
}
