//! Keys of apps of Pusher.
use super::{Setting, settings_of};
use crate::config::Config;

/// The keys of `[pusher]`.
pub(super) const PUSHER: &[Setting<Config>] = &settings_of! { Config;
    pusher.apps:
        "Apps whose clients and services [speak Pusher](from-pusher.md), such as Laravel Echo. Each begins with the line `[[pusher.apps]]`, and has `id`, `key`, `secret` and the `namespace` of its channels. It may have `client_events`, `allowed_origins`, `user_prefix` and [webhooks](from-pusher.md#webhooks). The same on all nodes. Default: none.";
};
