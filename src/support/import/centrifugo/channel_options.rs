//! Imports channel options. Several Centrifugo options may map to one Orbweb option, and some options require others.
use std::time::Duration;

use serde_json::Value;

use super::hooks::proxy_for;
use super::old_config::{KeyPrefix, renamed_note};
use super::settings::ANY_FORMAT;
use super::v5_keys::v6_option;
use super::{legacy, pro};
use crate::draft::Draft;
use crate::tree::Tree;
use crate::values::{
    duration_to_toml, is_disabled, parse_bool, parse_go_duration, parse_integer, parse_string,
};

/// Options with the same name and meaning in Orbweb, each with its prerequisite.
const SAME_NAME: [(&str, Prerequisite); 13] = [
    ("allow_subscribe_for_client", Prerequisite::NoSubscribeProxy),
    ("allow_subscribe_for_anonymous", Prerequisite::NoSubscribeProxy),
    ("allow_user_limited_channels", Prerequisite::Nothing),
    ("allow_tags_filter", Prerequisite::Nothing),
    ("allow_publish_for_client", Prerequisite::NoPublishProxy),
    ("allow_publish_for_subscriber", Prerequisite::NoPublishProxy),
    ("allow_publish_for_anonymous", Prerequisite::NoPublishProxy),
    ("allow_presence_for_client", Prerequisite::Presence),
    ("allow_presence_for_subscriber", Prerequisite::Presence),
    ("allow_presence_for_anonymous", Prerequisite::Presence),
    ("allow_history_for_client", Prerequisite::History),
    ("allow_history_for_subscriber", Prerequisite::History),
    ("allow_history_for_anonymous", Prerequisite::History),
];

/// A condition without which an option has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Prerequisite {
    Nothing,
    Presence,
    History,
    /// If a backend authorizes subscriptions, the option is ignored.
    NoSubscribeProxy,
    /// The same for publications.
    NoPublishProxy,
}

const NO_STREAM: &str = "Orbweb doesn't read a stream of publications from your backend: publish them through the server API";
const NO_SUBSCRIPTION_TYPES: &str = "channels support only the stream subscription type";

/// Options without an equivalent: the name, whether that is breaking, and the note.
const UNSUPPORTED: [(&str, bool, &str); 5] = [
    (
        "channel_regex",
        true,
        "channel names aren't checked against a pattern: clients can use any name that the other options allow",
    ),
    ("map_clients_presence_channel_prefix", true, NO_SUBSCRIPTION_TYPES),
    ("map_users_presence_channel_prefix", true, NO_SUBSCRIPTION_TYPES),
    ("subscribe_stream_proxy_enabled", true, NO_STREAM),
    ("subscribe_stream_proxy_bidirectional", false, NO_STREAM),
];

/// Options that are evaluated together, or that only support other options.
const HANDLED_SEPARATELY: [&str; 26] = [
    "allow_positioning",
    "allow_recovery",
    "allowed_delta_types",
    "auto_cache_recover",
    "cache_empty_proxy_name",
    "delta_publish",
    "force_positioning",
    "force_push_join_leave",
    "force_recovery",
    "force_recovery_mode",
    "history_meta_ttl",
    "history_size",
    "history_ttl",
    "join_leave",
    "map",
    "name",
    "presence",
    "publication_data_format",
    "publish_proxy_enabled",
    "publish_proxy_name",
    "shared_poll",
    "sub_refresh_proxy_enabled",
    "sub_refresh_proxy_name",
    "subscribe_proxy_enabled",
    "subscribe_proxy_name",
    "subscription_type",
];

/// Whether Centrifugo has an option of this name.
pub(super) fn is_known(option: &str) -> bool {
    SAME_NAME.iter().any(|(name, _)| *name == option)
        || UNSUPPORTED.iter().any(|(name, ..)| *name == option)
        || (HANDLED_SEPARATELY.contains(&option) && option != "name")
        || option == "subscribe_stream_proxy_name"
}

/// Imports the options of a group of channels into a table of the new file. `key_prefix` is their location in the old
/// file.
pub(super) fn import(table: &str, key_prefix: &KeyPrefix, options: &Tree, draft: &mut Draft) {
    let mut group = ChannelGroup { table, key_prefix, options, draft };
    let history = group.import_history();
    let presence = group.is_true("presence");
    if presence {
        group.set("presence", true, "presence");
    }
    for (option, prerequisite) in SAME_NAME {
        let is_met = match prerequisite {
            Prerequisite::Nothing => true,
            Prerequisite::Presence => presence,
            Prerequisite::History => history,
            Prerequisite::NoSubscribeProxy => group.is_unproxied("subscribe"),
            Prerequisite::NoPublishProxy => group.is_unproxied("publish"),
        };
        if is_met && group.is_true(option) {
            group.set(option, true, option);
        } else if !is_met {
            group.list_unneeded(&[option]);
        }
    }
    group.list_unneeded(&[
        "auto_cache_recover",
        "delta_publish",
        "history_meta_ttl",
        "map",
        "shared_poll",
    ]);
    if group.is_enabled("allowed_delta_types") {
        // There is only one delta type. Orbweb applies it to all publications of the channel, regardless of
        // `delta_publish`.
        group.set("delta", true, "allowed_delta_types");
    }
    group.import_join_leave(presence);
    if history {
        group.import_recovery();
    } else {
        group.list_unneeded(&[
            "force_recovery",
            "allow_recovery",
            "force_positioning",
            "allow_positioning",
        ]);
    }
    group.note_unsupported();
    let has_legacy = options.keys().any(|option| legacy::current_option(option).is_some());
    if has_legacy
        && !group.is_enabled("allow_subscribe_for_client")
        && group.is_unproxied("subscribe")
    {
        group.note("allow_subscribe_for_client", legacy::SUBSCRIBE_NOT_ALLOWED, true);
    }
}

/// Imports one set of channel options: those of a namespace, of inboxes, or of channels without a namespace.
struct ChannelGroup<'a> {
    table: &'a str,
    key_prefix: &'a KeyPrefix,
    options: &'a Tree,
    draft: &'a mut Draft,
}

impl ChannelGroup<'_> {
    fn is_enabled(&self, option: &str) -> bool {
        self.options.get(option).is_some_and(|value| !is_disabled(value))
    }

    /// Whether the options, rather than a backend, authorize a client action: `subscribe` or `publish`.
    fn is_unproxied(&self, event: &str) -> bool {
        proxy_for(self.options, event).is_none()
            && !self.is_enabled("subscribe_stream_proxy_enabled")
    }

    /// Whether anonymous clients may subscribe, but lack a permission: `history` or `presence`.
    fn excludes_anonymous(&self, permission: &str) -> bool {
        self.is_enabled("allow_subscribe_for_anonymous")
            && !self.is_enabled(&format!("allow_{permission}_for_anonymous"))
    }

    /// Whether an option is true. An invalid value must not grant a permission, so it counts as false.
    fn is_true(&mut self, option: &str) -> bool {
        let Some(value) = self.options.get(option) else { return false };
        parse_bool(value).unwrap_or_else(|| {
            self.note(option, "must be true or false, and is treated as false", true);
            false
        })
    }

    /// The first of these options that is enabled.
    fn first_enabled(&self, options: &[&'static str]) -> Option<&'static str> {
        options.iter().copied().find(|option| self.is_enabled(option))
    }

    /// Sets an Orbweb option. `from` is Centrifugo's option, which becomes a comment if its name differs.
    fn set(&mut self, option: &str, value: impl Into<toml::Value>, from: &str) {
        let key = format!("{}.{option}", self.table);
        let name = if from == option { key.clone() } else { from.to_owned() };
        self.draft.set(&key, value.into(), &name);
    }

    fn note(&mut self, option: &str, reason: &str, breaking: bool) {
        self.draft.note(&self.key_prefix.key(option), reason, breaking);
    }

    fn list_unneeded(&mut self, options: &[&str]) {
        for option in options {
            if self.is_enabled(option) {
                self.draft.unneeded.insert(self.key_prefix.key(option));
            }
        }
    }

    /// The value of an option, or the default if it is unset. Adds a note and returns `None` if the value is invalid.
    fn value<T: Default>(
        &mut self,
        option: &str,
        read: fn(&Value) -> Option<T>,
        reason: &str,
    ) -> Option<T> {
        let value = self.options.get(option).filter(|value| !is_disabled(value));
        let value = value.map_or(Some(T::default()), read);
        if value.is_none() {
            self.note(option, reason, true);
        }
        value
    }

    /// Imports the history size and TTL. Returns false if there is no history.
    fn import_history(&mut self) -> bool {
        let size = self.value("history_size", parse_integer, "must be a whole number");
        let ttl = self.value(
            "history_ttl",
            parse_go_duration,
            "must be a duration with a unit, such as 30s",
        );
        let (Some(size), Some(ttl)) = (size, ttl) else { return false };
        if size <= 0 || ttl.is_zero() {
            if let Some(option) = self.first_enabled(&["history_size", "history_ttl"]) {
                let reason =
                    "a channel keeps history only with both `history_size` and `history_ttl`";
                self.note(option, reason, true);
            }
            return false;
        }
        let ttl = duration_to_toml(Duration::from_secs(ttl.as_secs().max(1)));
        for (option, value) in [("history_size", size.into()), ("history_ttl", ttl)] {
            let nearest = self.draft.nearest_allowed(&format!("{}.{option}", self.table), &value);
            if nearest.is_some() {
                let reason = "a channel keeps at most 100000 publications, for at most 30 days";
                self.note(option, reason, true);
            }
            self.set(option, nearest.unwrap_or(value), option);
        }
        true
    }

    /// In Centrifugo, clients recover if the server forces it, or if they request it and are allowed to.
    fn import_recovery(&mut self) {
        let options = [
            "force_recovery",
            "allow_recovery",
            "force_positioning",
            "allow_positioning",
            "allow_history_for_client",
            "allow_history_for_subscriber",
        ];
        if let Some(from) = self.first_enabled(&options) {
            if from.starts_with("allow_history") && self.excludes_anonymous("history") {
                let reason = "with `recovery`, anonymous subscribers could read the history, too, so it is off: set it if they may, or set `override.force_recovery` in your users' subscription tokens";
                return self.note(from, reason, true);
            }
            self.set("recovery", true, from);
            if self
                .options
                .get("force_recovery_mode")
                .and_then(parse_string)
                .is_some_and(|mode| mode == "cache")
            {
                self.set("recovery_mode", "cache", "force_recovery_mode");
            }
        }
    }

    /// Centrifugo sends join and leave events only if forced to, or to subscribers that request them and may use
    /// presence.
    fn import_join_leave(&mut self, presence: bool) {
        if !self.is_enabled("join_leave") {
            return;
        }
        let presence_options = ["allow_presence_for_client", "allow_presence_for_subscriber"];
        if self.is_enabled("force_push_join_leave") {
            self.set("join_leave", true, "force_push_join_leave");
        } else if presence && self.first_enabled(&presence_options).is_some() {
            if self.excludes_anonymous("presence") {
                let reason = "anonymous subscribers would receive join and leave events, too, so they are off: set `join_leave = true` if they may";
                return self.note("join_leave", reason, true);
            }
            self.set("join_leave", true, "join_leave");
            let reason =
                "all subscribers receive join and leave events, not only those that request them";
            self.note("join_leave", reason, false);
        } else {
            let reason = "no client received join and leave events, because none could request them: set `join_leave = true` if some received them through their tokens";
            self.note("join_leave", reason, false);
        }
    }

    fn note_unsupported(&mut self) {
        for (option, breaking, reason) in UNSUPPORTED {
            if self.is_enabled(option) {
                self.note(option, reason, breaking);
            }
        }
        let other_than = |option: &str, supported: &[&str]| {
            let value = self.options.get(option).and_then(parse_string).unwrap_or_default();
            !value.is_empty() && !supported.contains(&&*value)
        };
        let found = [
            (
                "force_recovery_mode",
                other_than("force_recovery_mode", &["stream", "cache"]),
                "must be stream or cache",
            ),
            (
                "subscription_type",
                other_than("subscription_type", &["stream"]),
                NO_SUBSCRIPTION_TYPES,
            ),
        ];
        for (option, _, reason) in found.into_iter().filter(|(_, other, _)| *other) {
            self.note(option, reason, true);
        }
        if self.is_enabled("publication_data_format") {
            self.note("publication_data_format", ANY_FORMAT, false);
        }
        let other = |option: &&String| !is_known(option) && *option != "name";
        let options = self.options;
        for (option, value) in options.iter().filter(|(option, _)| other(option)) {
            if let Some((reason, breaking)) = pro::option_note(option) {
                self.draft.note_if_enabled(&self.key_prefix.key(option), value, reason, breaking);
            } else if v6_option(option) != option {
                self.note(option, &renamed_note(v6_option(option)), false);
            } else if let Some(current_name) = legacy::current_option(option) {
                self.note(option, &legacy::note(current_name), !is_disabled(value));
            } else {
                self.draft.note_unknown(&self.key_prefix.key(option), value);
            }
        }
    }
}
