//! Keys of the events that a backend is told.
use super::{Setting, settings_of};
use crate::config::Config;

const NAMESPACES_ALLOWED: &str = "a list of names of namespaces, such as [\"chat\"]";

/// The keys of `[events]`.
pub(super) const EVENTS: &[Setting<Config>] = &settings_of! { Config;
    events.hook:
        "The name of the hook that [is told](hooks.md#events) when users come online or go offline, and of what the other keys name. The same on all nodes. Default: none.";
    events.users:
        "Whether it is told about users. The same on all nodes.";
    events.connections:
        "Whether it is told of each connection of a user. The same on all nodes.";
    events.namespaces:
        "The namespaces of the channels about which it is told; \"\" stands for channels without one. The same on all nodes.",
        NAMESPACES_ALLOWED, |_| true;
    events.publications:
        "The namespaces of the channels of which it is told each publication; they need `history_size` and `history_ttl`. The same on all nodes.",
        NAMESPACES_ALLOWED, |_| true;
    events.members:
        "The namespaces of the channels of which it is told each user who joins or leaves; they need `presence` and `join_leave`. The same on all nodes.",
        NAMESPACES_ALLOWED, |_| true;
};
