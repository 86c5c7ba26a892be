//! The defaults of sessions that depend on other settings. The loader applies them after all layers.
use std::time::Duration;

use crate::{AttributeKeys, Config, Resume, SessionConfig};

impl SessionConfig {
    /// The default of `inbox.history_ttl` if no message waits for an offline user. The history then serves only clients
    /// that reconnect.
    pub const RECONNECT_HISTORY_TTL: Duration = Duration::from_secs(120);
}

impl Config {
    /// Adapts the settings that no layer has set to those that one has.
    pub(crate) fn derive_session_defaults(&mut self) {
        if !self.origins.contains_key("session.offline_messages") {
            self.session.offline_messages = self.can_messages_wait();
        }
        if !self.origins.contains_key("inbox.history_ttl") && !self.has_receipts() {
            self.channels.inbox.history_ttl = SessionConfig::RECONNECT_HISTORY_TTL;
        }

        let client = &mut self.client;
        if !self.origins.contains_key("client.writable_attributes") && self.dev {
            client.writable_attributes = AttributeKeys::all();
        }
        if !self.origins.contains_key("client.readable_attributes") {
            let writable = client.writable_attributes.iter();
            let further = writable.filter(|entry| !client.readable_attributes.contains(entry));
            client.readable_attributes.extend(further.cloned().collect::<Vec<_>>());
        }
    }

    /// Whether the other settings let messages wait for offline users. If `sendToUid` writes into inboxes,
    /// `gatewayworker.resume` decides that.
    fn can_messages_wait(&self) -> bool {
        let gatewayworker = &self.gatewayworker;
        let suits_gatewayworker = match gatewayworker.resume {
            Resume::Off => gatewayworker.namespace.is_none(),
            Resume::Connections => false,
            Resume::Messages | Resume::Sessions => true,
        };
        self.channels.inbox.drops_nothing() && suits_gatewayworker
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> Config {
        Config::from_toml(text).expect(text)
    }

    #[test]
    fn messages_wait_for_an_hour_unless_another_setting_rules_that_out() {
        let bridge = "namespaces.chat = {}\ngatewayworker.namespace = 'chat'";
        for (text, waits, ttl_s) in [
            ("", true, 3600),
            ("inbox.history_ttl = '1m'", true, 60),
            ("session.offline_messages = false", false, 120),
            ("inbox.recovery = false", false, 120),
            ("inbox.slow_reader = 'latest'", false, 120),
            ("inbox = { recovery = false, history_size = 0, history_ttl = '0s' }", false, 0),
            ("gatewayworker.resume = 'connections'", false, 120),
            ("gatewayworker.resume = 'messages'", true, 3600),
            (bridge, false, 120),
            (&format!("{bridge}\nsession.offline_messages = true"), true, 3600),
        ] {
            let Config { session, channels, .. } = load(text);
            assert_eq!(session.offline_messages, waits, "{text}");
            assert_eq!(channels.inbox.history_ttl.as_secs(), ttl_s, "{text}");
            assert_eq!(session.ttl.as_secs(), 3600, "{text}");
        }

        let contradiction = "inbox.recovery = false\nsession.offline_messages = true";
        let error = Config::from_toml(contradiction).expect_err("a contradiction").to_string();
        assert!(error.contains("an inbox that drops nothing"), "{error}");
    }

    #[test]
    fn pages_get_only_the_attributes_that_are_meant_for_them() {
        for (text, readable, writable) in [
            ("", "page:*", "page:*"),
            ("client.readable_attributes = ['*']", "*", "page:*"),
            ("client.writable_attributes = ['theme']", "page:* theme", "theme"),
            ("dev = true", "page:* *", "*"),
        ] {
            let client = load(text).client;
            assert_eq!(client.readable_attributes.join(" "), readable, "{text}");
            assert_eq!(client.writable_attributes.join(" "), writable, "{text}");
        }
    }
}
