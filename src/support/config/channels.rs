//! Channel options: for channels without a namespace, for each namespace, and for inboxes.
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::hook::HookName;
use super::permissions::Permissions;
use orbweb_protocol::channel::{Channel, ChannelOptions};

/// The options of a group of channels: what clients may do, and what the cluster stores. The defaults allow nothing and
/// store nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Namespace {
    /// How many publications each channel retains; 0 (default) = no history, and at-most-once delivery.
    pub history_size: u32,
    /// How long publications are retained; requires `history_size`.
    #[serde(with = "humantime_serde")]
    pub history_ttl: Duration,
    /// Whether clients can resume from a position; requires history.
    pub recovery: bool,
    /// Whether the owner tracks who is subscribed.
    pub presence: bool,
    /// Whether subscribers are notified when others join and leave.
    pub join_leave: bool,
    /// Whether clients may subscribe.
    pub allow_subscribe: bool,
    /// Whether clients may publish; they must be subscribed to the channel.
    pub allow_publish: bool,
    /// Whether subscribed clients may query presence; requires `presence`.
    pub allow_presence: bool,
    /// Whether subscribed clients may read history; requires history.
    pub allow_history: bool,
    /// Whether subscribers may filter publications by tags.
    pub allow_tags_filter: bool,
    /// Whether clients may request delta compression of payloads.
    pub delta: bool,
    /// Further permissions, from the options with Centrifugo's names.
    pub rights: Permissions,
    /// The policy for a slow consumer.
    pub slow_reader: SlowConsumerPolicy,
    /// Maximum commands per second for these channels, across all clients of a node; 0 (default) = no limit.
    pub commands_per_second: u32,
    /// The same limit for publications only.
    pub publications_per_second: u32,
    /// The hook for clients that subscribe without a token.
    pub subscribe_hook: HookName,
    /// The hook for expired subscriptions.
    pub sub_refresh_hook: HookName,
    /// The hook for client publications.
    pub publish_hook: HookName,
}

/// The policy for a client that reads publications more slowly than they arrive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlowConsumerPolicy {
    /// Disconnect it. After reconnecting, it recovers what it missed if the channel has `recovery`.
    #[default]
    Disconnect,
    /// Drop the oldest publications queued for it.
    DropOldest,
    /// Keep only the channel's latest publication queued for it.
    Latest,
}

impl Namespace {
    /// The options that owners need.
    pub fn options(&self) -> ChannelOptions {
        ChannelOptions {
            history_size: self.history_size,
            history_ttl_ms: u64::try_from(self.history_ttl.as_millis()).unwrap_or(u64::MAX),
            presence: self.presence,
            join_leave: self.join_leave,
        }
    }
}

/// All channel options of a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Channels {
    /// Channels without a namespace.
    #[serde(rename = "plain")]
    pub without_namespace: Namespace,
    /// `namespace:name`.
    pub namespaces: BTreeMap<String, Namespace>,
    /// `#user`.
    pub inbox: Namespace,
    /// `@user`: keeps nothing, and only owners publish there.
    pub status: Box<Namespace>,
    /// The name prefix of private channels, from `token.private_prefix`; empty = there are none.
    pub private_prefix: String,
    /// Enables every `allow_*` option. For development only.
    pub dev: bool,
}

/// The configuration table that contains a channel's options. `Display` prints the table's name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Table<'a> {
    /// `channels`, for channels without a namespace.
    WithoutNamespace,
    /// `namespaces.NAME`, which might not be configured.
    Named(&'a str),
    /// `inbox`.
    Inbox,
    /// Status channels have no table: `client.allow_status` is their only option.
    Status,
}

impl<'a> Table<'a> {
    /// The table for a channel. The private prefix isn't part of the namespace: with `private_prefix` `$`, `$chat:x`
    /// belongs to `chat`.
    pub fn of(channel: &'a Channel, private_prefix: &str) -> Self {
        match channel.namespace() {
            _ if channel.inbox_user().is_some() => Self::Inbox,
            _ if channel.status_user().is_some() => Self::Status,
            None => Self::WithoutNamespace,
            Some(name) => {
                let public = name.strip_prefix(private_prefix).filter(|public| !public.is_empty());
                Self::Named(public.unwrap_or(name))
            }
        }
    }
}

impl fmt::Display for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WithoutNamespace => f.write_str("channels"),
            Self::Named(name) if name.contains('.') => write!(f, "namespaces.{name:?}"),
            Self::Named(name) => write!(f, "namespaces.{name}"),
            Self::Inbox => f.write_str("inbox"),
            Self::Status => f.write_str("client"),
        }
    }
}

/// Maximum length of a namespace name, which is part of every channel name.
const NAMESPACE_BYTES_MAX: usize = 64;
/// Describes a valid namespace name.
pub(super) const NAMESPACE_NAME_ALLOWED: &str =
    "1 to 64 letters, digits, dots, dashes and underscores";

/// Whether this is a valid namespace name.
pub(super) fn is_namespace_name(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.');
    !name.is_empty() && name.len() <= NAMESPACE_BYTES_MAX && name.bytes().all(allowed)
}

/// The TOML table header for a group of channels. A namespace name with dots is quoted.
pub(super) fn table_header(group: &str) -> String {
    let named = group.strip_prefix("namespaces.").map(|name| Table::Named(name).to_string());
    named.unwrap_or_else(|| group.to_owned())
}

impl Default for Channels {
    fn default() -> Self {
        Self {
            without_namespace: Namespace::default(),
            namespaces: BTreeMap::new(),
            inbox: Namespace {
                history_size: 100,
                history_ttl: Duration::from_secs(120),
                recovery: true,
                ..Namespace::default()
            },
            status: Box::default(),
            private_prefix: String::new(),
            dev: false,
        }
    }
}

impl Channels {
    /// The namespace that development mode adds for the demo page.
    pub fn dev_chat() -> Namespace {
        Namespace {
            history_size: 100,
            history_ttl: Duration::from_secs(300),
            recovery: true,
            presence: true,
            join_leave: true,
            ..Namespace::default()
        }
    }

    /// The table that contains a channel's options.
    pub fn table<'a>(&self, channel: &'a Channel) -> Table<'a> {
        Table::of(channel, &self.private_prefix)
    }

    /// The options of a channel; `None` if its namespace is unknown.
    pub fn of(&self, channel: &Channel) -> Option<&Namespace> {
        match self.table(channel) {
            Table::WithoutNamespace => Some(&self.without_namespace),
            Table::Named(name) => self.namespaces.get(name),
            Table::Inbox => Some(&self.inbox),
            Table::Status => Some(&self.status),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_private_channel_belongs_to_the_namespace_after_the_prefix() {
        for (name, prefix, table) in [
            ("$chat:x", "$", "namespaces.chat"),
            ("$chat:x#a", "$", "namespaces.chat"),
            ("chat:$x", "$", "namespaces.chat"),
            ("$x", "$", "channels"),
            ("$:x", "$", "namespaces.$"),
            ("$chat:x", "", "namespaces.$chat"),
            ("vip:x", "vip:", "namespaces.vip"),
            ("vip:x", "vip", "namespaces.vip"),
            ("#chat:x", "#", "inbox"),
        ] {
            let channel = Channel::parse(name).expect("a short name");
            assert_eq!(Table::of(&channel, prefix).to_string(), table, "{name} with {prefix:?}");
        }
    }
}
