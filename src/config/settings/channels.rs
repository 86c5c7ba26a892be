//! Keys of a group of channels.
use std::time::Duration;

use super::{Setting, settings_of};
use crate::config::Namespace;

/// Maximum number of publications that a channel may be configured to keep; this bounds a stream's memory.
const HISTORY_SIZE_MAX: u32 = 100_000;
/// Longest time for which a channel may be configured to keep them: streams are in memory, and no archive.
const HISTORY_TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The keys of a group of channels: `[channels]`, `[inbox]` and each `[namespaces.NAME]`.
pub const CHANNEL_SETTINGS: &[Setting<Namespace>] = &settings_of! { Namespace;
    history_size:
        "How many publications each channel keeps. 0 = none: a publication is delivered at most once, which is fastest. Needs `history_ttl`.",
        "a whole number from 0 to 100000", |n| *n <= HISTORY_SIZE_MAX;
    history_ttl:
        "How long a channel keeps publications. Needs `history_size`. With a longer time, clients can come back later, but it costs memory.",
        "a duration from 0s to 30days", |ttl| *ttl <= HISTORY_TTL_MAX;
    recovery:
        "Whether clients that come back get what they missed. Needs `history_size`.";
    presence:
        "Whether the owner keeps a list of the subscribers. Costs a little at every subscribe.";
    join_leave:
        "Whether subscribers are told when others join and leave. Every subscriber gets a message each time, so use it for small channels.";
    allow_subscribe:
        "Whether clients may subscribe.";
    allow_publish:
        "Whether clients may publish to channels that they are subscribed to; in `[inbox]`, whether every user may publish to everybody's inbox.";
    allow_presence:
        "Whether subscribed clients may ask who is there. Needs `presence`.";
    allow_history:
        "Whether subscribed clients may read history. Needs `history_size`.";
    allow_subscribe_for_client at rights.subscribe.clients:
        "Whether clients with a user name may subscribe. `allow_subscribe` lets anonymous clients, too.";
    allow_subscribe_for_anonymous at rights.subscribe.anonymous:
        "Whether `allow_subscribe_for_client` concerns anonymous clients, too.";
    allow_user_limited_channels at rights.named_users:
        "Whether the users whom the name of a channel lists may subscribe to it, such as alice and bob to `chat:talk#alice,bob`. Nobody else may, whatever the other options say.";
    allow_publish_for_client at rights.publish.clients:
        "Whether clients with a user name may publish without being subscribed. If the name of a channel lists users, only these may; in `[inbox]`, everybody with a user name may.";
    allow_publish_for_subscriber at rights.publish.subscribers:
        "Whether subscribed clients with a user name may publish. `allow_publish` lets anonymous ones, too. In `[inbox]`, a user may publish to the own inbox alone.";
    allow_publish_for_anonymous at rights.publish.anonymous:
        "Whether the two options above concern anonymous clients, too.";
    allow_presence_for_client at rights.presence.clients:
        "Whether clients with a user name may ask who is there without being subscribed. If the name of a channel lists users, only these may. Needs `presence`.";
    allow_presence_for_subscriber at rights.presence.subscribers:
        "Whether subscribed clients with a user name may ask who is there. `allow_presence` lets anonymous ones, too. Needs `presence`.";
    allow_presence_for_anonymous at rights.presence.anonymous:
        "Whether the two options above concern anonymous clients, too.";
    allow_history_for_client at rights.history.clients:
        "Whether clients with a user name may read history without being subscribed. If the name of a channel lists users, only these may. Needs `history_size`.";
    allow_history_for_subscriber at rights.history.subscribers:
        "Whether subscribed clients with a user name may read history. `allow_history` lets anonymous ones, too. Needs `history_size`.";
    allow_history_for_anonymous at rights.history.anonymous:
        "Whether the two options above concern anonymous clients, too.";
    allow_tags_filter:
        "Whether subscribers may ask for publications with certain tags only. Costs a little for each such subscriber and publication.";
    delta:
        "Whether clients that ask for it get only what changed since the last publication (Fossil delta). Saves traffic where long payloads change little, and costs processor time. Needs `slow_reader = \"disconnect\"`.";
    slow_reader:
        "What happens when a client reads publications more slowly than they come. disconnect: it is disconnected, and gets what it missed when it is back, if the channel has `recovery`. drop_oldest: the oldest publications that wait for it are dropped. latest: only the latest publication of the channel waits for it.";
    commands_per_second:
        "Commands a second that all clients of a node together may send for these channels; 0 = no limit. Further ones get error 111; the client may try them again.";
    publications_per_second:
        "Publications a second that all clients of a node together may send to these channels; 0 = no limit. Further ones get error 111; the client may try them again.";
    subscribe_hook:
        "The hook that decides which clients may subscribe, in place of the options above. It isn't asked about clients with a subscription token, nor about channels whose names list users.";
    sub_refresh_hook:
        "When the time of a subscription is over, the node asks this hook, and not the client, whether it goes on.";
    publish_hook:
        "The hook that decides what clients may publish, in place of the options above. It may change the payload.";
};
