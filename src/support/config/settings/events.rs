//! Settings for webhook events.
use super::{Setting, settings_of};
use crate::Config;

const NAMESPACES_ALLOWED: &str = "a list of namespace names, such as [\"chat\"]";

/// The settings in `[events]`.
pub(super) const EVENTS: &[Setting<Config>] = &settings_of! { Config;
    events.hook:
        "The name of the hook that [receives events](hooks.md#events): users coming online or going offline, and the events that the other `[events]` settings select. Must be the same on all nodes. Default: none.";
    events.users:
        "Whether the hook receives events about users. Must be the same on all nodes.";
    events.connections:
        "Whether the hook receives events for each connection of a user. Must be the same on all nodes.";
    events.namespaces:
        "Namespaces for whose channels the hook is notified whether they have subscribers; \"\" means channels without a namespace. Must be the same on all nodes.",
        NAMESPACES_ALLOWED, |_| true;
    events.publications:
        "Namespaces for whose channels the hook receives every publication; they require `history_size` and `history_ttl`. Must be the same on all nodes.",
        NAMESPACES_ALLOWED, |_| true;
    events.members:
        "Namespaces for whose channels the hook is notified of every user who joins or leaves; they require `presence` and `join_leave`. Must be the same on all nodes.",
        NAMESPACES_ALLOWED, |_| true;
};
