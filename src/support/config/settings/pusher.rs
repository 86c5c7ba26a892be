//! Settings for Pusher apps.
use super::{Setting, settings_of};
use crate::Config;

/// The settings in `[pusher]`.
pub(super) const PUSHER: &[Setting<Config>] = &settings_of! { Config;
    pusher.apps:
        "Apps whose clients and backends [use the Pusher protocol](from-pusher.md), such as Laravel Echo. Each is a `[[pusher.apps]]` table with `id`, `key`, `secret` and the `namespace` of its channels. Optional fields include `client_events`, `allowed_origins`, `user_prefix` and [webhooks](from-pusher.md#webhooks). Must be the same on all nodes. Default: none.";
};
