//! Channel options: for channels without a namespace, for each namespace, and for inboxes.
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::declaration::declare_settings;
use super::grants::Permissions;
use super::hook::HookName;
use super::pusher::is_cache_channel;
use super::value::keywords;
use orbweb_protocol::channel::{Channel, ChannelOptions};

/// Upper limit of `history_size`; it bounds a stream's memory.
const HISTORY_SIZE_MAX: u32 = 100_000;
/// Upper limit of `history_ttl`: streams live in memory and aren't an archive.
const HISTORY_TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// The default name prefix of private channels, as in Centrifugo.
pub(super) const PRIVATE_PREFIX_DEFAULT: &str = "$";

declare_settings! {
    /// The options of a namespace: what clients may do, and what the cluster stores. The defaults allow nothing and
    /// store nothing.
    #[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    pub struct Namespace in "" {
        /// How many publications each channel retains. 0 = no history: a publication reaches only connected clients, which
        /// is fastest. Requires `history_ttl`.
        pub history_size: u32 = 0 =>
            allowed("a whole number from 0 to 100000"), check(|n| *n <= HISTORY_SIZE_MAX);
        /// How long a channel retains publications. Requires `history_size`. A longer TTL lets clients recover after a
        /// longer disconnect, but costs memory.
        #[serde(with = "humantime_serde")]
        pub history_ttl: Duration = Duration::ZERO =>
            allowed("a duration from 0s to 30days"), check(|ttl| *ttl <= HISTORY_TTL_MAX);
        /// Whether reconnecting clients receive the publications that they missed. Requires `history_size`.
        pub recovery: bool = false;
        /// The publications that a subscriber recovers. stream: all that it missed. cache: only the last one, which a
        /// new subscriber gets, too; for channels whose publications carry the whole state. Requires `recovery`.
        pub recovery_mode: RecoveryMode;
        /// Whether the channel's owner tracks who is subscribed. Adds a small cost to every subscribe.
        pub presence: bool = false;
        /// Whether subscribers are notified when others join and leave. Every subscriber receives a message each time,
        /// so use it for small channels.
        pub join_leave: bool = false;
        /// Whether clients may subscribe.
        pub allow_subscribe: bool = false;
        /// Whether clients may publish to channels that they are subscribed to. In `[inbox]`: whether every user may
        /// publish to any inbox.
        pub allow_publish: bool = false;
        /// Whether subscribed clients may query presence. Requires `presence`.
        pub allow_presence: bool = false;
        /// Whether subscribed clients may read history. Requires `history_size`.
        pub allow_history: bool = false;
        /// Further permissions, from the options with Centrifugo's names.
        pub rights: Permissions => table(Permissions::settings());
        /// Whether subscribers may filter publications by tags. Adds a small cost per filtered subscriber and
        /// publication.
        pub allow_tags_filter: bool = false;
        /// Whether clients may request delta compression (Fossil delta), and receive only the difference from the
        /// previous publication. Saves bandwidth when large payloads change little, and costs CPU. Requires
        /// `slow_reader = "disconnect"`.
        pub delta: bool = false;
        /// What happens to a slow consumer: a client that reads publications more slowly than they arrive. disconnect:
        /// the node disconnects it; after reconnecting it receives what it missed, if the channel has `recovery`.
        /// drop_oldest: the node drops the oldest publications queued for it. latest: only the channel's latest
        /// publication stays queued for it.
        pub slow_reader: SlowConsumerPolicy;
        /// Commands per second that all clients of a node together may send for these channels; 0 = no limit. Excess
        /// commands get error 111; the client may retry them.
        pub commands_per_second: u32 = 0;
        /// Publications per second that all clients of a node together may send to these channels; 0 = no limit. Excess
        /// publications get error 111; the client may retry them.
        pub publications_per_second: u32 = 0;
        /// The hook that authorizes subscriptions, instead of the options above. It isn't called for clients with a
        /// subscription token, or for channels whose names list users.
        pub subscribe_hook: HookName;
        /// When a subscription expires, the node asks this hook, instead of the client, whether to extend it.
        pub sub_refresh_hook: HookName;
        /// The hook that authorizes client publications, instead of the options above. It may modify the payload.
        pub publish_hook: HookName;
    }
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

keywords! {
    SlowConsumerPolicy: "disconnect, drop_oldest or latest" {
        "disconnect" = Disconnect, "drop_oldest" = DropOldest, "latest" = Latest
    }
}

/// The publications that a subscriber recovers.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RecoveryMode {
    /// All that it missed.
    #[default]
    Stream,
    /// The last one, unless it has that already.
    Cache,
}

keywords! {
    RecoveryMode: "stream or cache" { "stream" = Stream, "cache" = Cache }
}

impl Namespace {
    /// Whether a subscriber gets every publication that the history has, even if it is slow or reconnects.
    pub(super) fn drops_nothing(&self) -> bool {
        self.recovery
            && self.recovery_mode == RecoveryMode::Stream
            && self.slow_reader == SlowConsumerPolicy::Disconnect
    }

    /// The options that the owner of a channel's slot needs.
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
    /// Channels named `namespace:name`, by namespace.
    pub namespaces: BTreeMap<String, Namespace>,
    /// For namespaces whose history only serves the cache channels of a Pusher app: the options of the other channels.
    #[serde(skip)]
    pub uncached: BTreeMap<String, Namespace>,
    /// Inboxes: `#user`.
    pub inbox: Namespace,
    /// Online status channels: `@user`. They have no history, and only slot owners publish there.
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
    /// The table `[inbox]`.
    Inbox,
    /// Status channels have no table: their options are in `[client]`.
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

/// The TOML table header for a table of channel options. A namespace name with dots is quoted.
pub(super) fn table_header(table: &str) -> String {
    let named = table.strip_prefix("namespaces.").map(|name| Table::Named(name).to_string());
    named.unwrap_or_else(|| table.to_owned())
}

impl Default for Channels {
    fn default() -> Self {
        Self {
            without_namespace: Namespace::default(),
            namespaces: BTreeMap::new(),
            uncached: BTreeMap::new(),
            inbox: Namespace {
                history_size: 100,
                history_ttl: Duration::from_secs(3600),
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
            Table::Named(name) => {
                let is_cache = || {
                    channel.as_str().split_once(':').is_some_and(|(_, rest)| is_cache_channel(rest))
                };
                self.uncached
                    .get(name)
                    .filter(|_| !is_cache())
                    .or_else(|| self.namespaces.get(name))
            }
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
