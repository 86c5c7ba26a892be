//! Channel options, which are set per namespace.
use std::time::Duration;

use super::{Setting, settings_of};
use crate::Namespace;

/// Upper limit of `history_size`; it bounds a stream's memory.
const HISTORY_SIZE_MAX: u32 = 100_000;
/// Upper limit of `history_ttl`: streams live in memory and aren't an archive.
const HISTORY_TTL_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The channel options in `[channels]`, `[inbox]` and each `[namespaces.NAME]`.
pub const CHANNEL_SETTINGS: &[Setting<Namespace>] = &settings_of! { Namespace;
    history_size:
        "How many publications each channel retains. 0 = no history: a publication is delivered at most once, which is fastest. Requires `history_ttl`.",
        "a whole number from 0 to 100000", |n| *n <= HISTORY_SIZE_MAX;
    history_ttl:
        "How long a channel retains publications. Requires `history_size`. A longer TTL lets clients recover after a longer disconnect, but costs memory.",
        "a duration from 0s to 30days", |ttl| *ttl <= HISTORY_TTL_MAX;
    recovery:
        "Whether reconnecting clients receive the publications that they missed. Requires `history_size`.";
    presence:
        "Whether the channel's owner tracks who is subscribed. Adds a small cost to every subscribe.";
    join_leave:
        "Whether subscribers are notified when others join and leave. Every subscriber receives a message each time, so use it for small channels.";
    allow_subscribe:
        "Whether clients may subscribe.";
    allow_publish:
        "Whether clients may publish to channels that they are subscribed to. In `[inbox]`: whether every user may publish to any inbox.";
    allow_presence:
        "Whether subscribed clients may query presence. Requires `presence`.";
    allow_history:
        "Whether subscribed clients may read history. Requires `history_size`.";
    allow_subscribe_for_client at rights.subscribe.clients:
        "Whether non-anonymous clients may subscribe. `allow_subscribe` includes anonymous clients.";
    allow_subscribe_for_anonymous at rights.subscribe.anonymous:
        "Whether `allow_subscribe_for_client` also applies to anonymous clients.";
    allow_user_limited_channels at rights.named_users:
        "Whether the users listed in a channel's name may subscribe to it, such as alice and bob to `chat:talk#alice,bob`. No other user may, regardless of the other options.";
    allow_publish_for_client at rights.publish.clients:
        "Whether non-anonymous clients may publish without being subscribed. If the channel's name lists users, only these may. In `[inbox]`, every non-anonymous client may.";
    allow_publish_for_subscriber at rights.publish.subscribers:
        "Whether subscribed non-anonymous clients may publish. `allow_publish` includes anonymous clients. In `[inbox]`, users may publish only to their own inbox.";
    allow_publish_for_anonymous at rights.publish.anonymous:
        "Whether the two options above also apply to anonymous clients.";
    allow_presence_for_client at rights.presence.clients:
        "Whether non-anonymous clients may query presence without being subscribed. If the channel's name lists users, only these may. Requires `presence`.";
    allow_presence_for_subscriber at rights.presence.subscribers:
        "Whether subscribed non-anonymous clients may query presence. `allow_presence` includes anonymous clients. Requires `presence`.";
    allow_presence_for_anonymous at rights.presence.anonymous:
        "Whether the two options above also apply to anonymous clients.";
    allow_history_for_client at rights.history.clients:
        "Whether non-anonymous clients may read history without being subscribed. If the channel's name lists users, only these may. Requires `history_size`.";
    allow_history_for_subscriber at rights.history.subscribers:
        "Whether subscribed non-anonymous clients may read history. `allow_history` includes anonymous clients. Requires `history_size`.";
    allow_history_for_anonymous at rights.history.anonymous:
        "Whether the two options above also apply to anonymous clients.";
    allow_tags_filter:
        "Whether subscribers may filter publications by tags. Adds a small cost per filtered subscriber and publication.";
    delta:
        "Whether clients may request delta compression (Fossil delta), and receive only the difference from the previous publication. Saves bandwidth when large payloads change little, and costs CPU. Requires `slow_reader = \"disconnect\"`.";
    slow_reader:
        "What happens to a slow consumer: a client that reads publications more slowly than they arrive. disconnect: the node disconnects it; after reconnecting it receives what it missed, if the channel has `recovery`. drop_oldest: the node drops the oldest publications queued for it. latest: only the channel's latest publication stays queued for it.";
    commands_per_second:
        "Commands per second that all clients of a node together may send for these channels; 0 = no limit. Excess commands get error 111; the client may retry them.";
    publications_per_second:
        "Publications per second that all clients of a node together may send to these channels; 0 = no limit. Excess publications get error 111; the client may retry them.";
    subscribe_hook:
        "The hook that authorizes subscriptions, instead of the options above. It isn't called for clients with a subscription token, or for channels whose names list users.";
    sub_refresh_hook:
        "When a subscription expires, the node asks this hook, instead of the client, whether to extend it.";
    publish_hook:
        "The hook that authorizes client publications, instead of the options above. It may modify the payload.";
};
