//! The channel options that grant permissions under Centrifugo's names. `permissions` evaluates them.
use serde::{Deserialize, Serialize};

use super::declaration::declare_settings;

/// The clients to which a permission is granted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Grantees {
    /// All clients, whether subscribed or not.
    pub clients: bool,
    /// The clients that are subscribed to the channel.
    pub subscribers: bool,
    /// Whether the two fields above also apply to anonymous clients.
    pub anonymous: bool,
}

/// The permission options that have Centrifugo's names.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Permissions {
    /// The clients that may subscribe.
    pub subscribe: Grantees,
    /// The clients that may publish.
    pub publish: Grantees,
    /// The clients that may query presence.
    pub presence: Grantees,
    /// The clients that may read history.
    pub history: Grantees,
    /// Whether the users listed in a channel's name may subscribe to it.
    pub named_users: bool,
}

declare_settings! {
    /// The channel options that set these permissions.
    fn settings() for Permissions in "" {
        /// Whether non-anonymous clients may subscribe. `allow_subscribe` includes anonymous clients.
        subscribe.clients => key("allow_subscribe_for_client");
        /// Whether `allow_subscribe_for_client` also applies to anonymous clients.
        subscribe.anonymous => key("allow_subscribe_for_anonymous");
        /// Whether the users listed in a channel's name may subscribe to it, such as alice and bob to
        /// `chat:talk#alice,bob`. No other user may, regardless of the other options.
        named_users => key("allow_user_limited_channels");
        /// Whether non-anonymous clients may publish without being subscribed. If the channel's name lists users, only
        /// these may. In `[inbox]`, every non-anonymous client may.
        publish.clients => key("allow_publish_for_client");
        /// Whether subscribed non-anonymous clients may publish. `allow_publish` includes anonymous clients. In
        /// `[inbox]`, users may publish only to their own inbox.
        publish.subscribers => key("allow_publish_for_subscriber");
        /// Whether the two options above also apply to anonymous clients.
        publish.anonymous => key("allow_publish_for_anonymous");
        /// Whether non-anonymous clients may query presence without being subscribed. If the channel's name lists
        /// users, only these may. Requires `presence`.
        presence.clients => key("allow_presence_for_client");
        /// Whether subscribed non-anonymous clients may query presence. `allow_presence` includes anonymous clients.
        /// Requires `presence`.
        presence.subscribers => key("allow_presence_for_subscriber");
        /// Whether the two options above also apply to anonymous clients.
        presence.anonymous => key("allow_presence_for_anonymous");
        /// Whether non-anonymous clients may read history without being subscribed. If the channel's name lists users,
        /// only these may. Requires `history_size`.
        history.clients => key("allow_history_for_client");
        /// Whether subscribed non-anonymous clients may read history. `allow_history` includes anonymous clients.
        /// Requires `history_size`.
        history.subscribers => key("allow_history_for_subscriber");
        /// Whether the two options above also apply to anonymous clients.
        history.anonymous => key("allow_history_for_anonymous");
    }
}
