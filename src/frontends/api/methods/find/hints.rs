//! Hints on why messages to a user or a channel may not arrive: one sentence for each reason that the node can detect.
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::is_unavailable;
use crate::cluster_query::UserIncident;
use crate::report::{KeyPlacement, NodeReport};
use orbweb_config::Namespace;
use orbweb_protocol::ids::NodeName;

/// A client with a larger backlog counts as a slow consumer.
const SLOW_BACKLOG_BYTES: u64 = 16 * 1024;
/// Maximum number of a user's incidents that get a hint.
pub(super) const INCIDENTS_MAX: usize = 5;

/// The fields of a connection's description that the hints use.
#[derive(Deserialize)]
struct ConnectionInfo {
    node: String,
    client: String,
    #[serde(default)]
    unread_bytes: u64,
    state: ConnectionState,
}

#[derive(Deserialize)]
struct ConnectionState {
    channels: BTreeMap<String, IgnoredAny>,
}

/// Hints about the owner.
pub(super) fn for_owner(placement: &KeyPlacement, nodes: &[NodeReport]) -> Vec<String> {
    let Some(owner) = &placement.owner else {
        return vec!["This name has no owner, because too few nodes are up.".to_owned()];
    };
    let owner = nodes.iter().find(|node| node.incarnation == owner.incarnation);
    let owner = owner.filter(|node| is_unavailable(node));
    owner
        .map(|node| format!("{}, the owner of this name, isn't serving.", node.name))
        .into_iter()
        .collect()
}

/// A hint about nodes that didn't respond.
pub(super) fn for_missing_nodes(missing: &[String]) -> Option<String> {
    let names = missing.join(", ");
    (!missing.is_empty())
        .then(|| format!("Clients on {names} aren't counted, because no response arrived."))
}

/// Hints about the connections of a user. `has_history` says whether inboxes have a history, and
/// `offline_messages` whether new connections get the messages in it.
pub(super) fn for_user(
    user: &str,
    connections: &[Box<RawValue>],
    has_history: bool,
    offline_messages: bool,
) -> Vec<String> {
    if connections.is_empty() {
        return vec![match has_history {
            true if offline_messages => {
                format!(
                    "{user} isn't connected. A new message would wait in the inbox until it expires."
                )
            }
            true => format!(
                "{user} isn't connected. A client that reconnects recovers the messages in the inbox, but a new page doesn't: `session.offline_messages` is off."
            ),
            false => format!(
                "{user} isn't connected, and the inbox has no history: messages sent now are lost."
            ),
        }];
    }
    let connections = connections.iter().filter_map(|it| serde_json::from_str(it.get()).ok());
    let connections: Vec<ConnectionInfo> = connections.collect();
    let mut channels = connections.iter().flat_map(|it| it.state.channels.keys());
    // The subscriptions include the inbox.
    let only_inbox = channels.all(|channel| channel.starts_with('#'));
    let only_inbox = only_inbox.then(|| {
        format!("{user} is subscribed to no channel, so only messages to the inbox arrive.")
    });
    let slow = connections.iter().filter(|it| it.unread_bytes > SLOW_BACKLOG_BYTES);
    let slow = slow.map(|ConnectionInfo { node, client, unread_bytes, .. }| {
        let kib = unread_bytes / 1024;
        format!("The client {client} on {node} is a slow consumer: its backlog is {kib} KiB.")
    });
    slow.chain(only_inbox).collect()
}

/// A hint about the messages in an inbox that no device has received.
pub(super) fn for_undelivered(count: u64) -> Option<String> {
    match count {
        0 => None,
        1 => Some("1 message waits in the inbox: no device has received it.".to_owned()),
        _ => Some(format!("{count} messages wait in the inbox: no device has received them.")),
    }
}

/// Hints about a channel with this many subscribers.
pub(super) fn for_channel(clients: u64, options: &Namespace) -> Vec<String> {
    let mut hints = Vec::new();
    if clients == 0 {
        hints.push("The channel has no subscribers.".to_owned());
    }
    if !options.options().is_stream() {
        hints.push(
            "The channel has no history: clients miss messages while they are offline.".to_owned(),
        );
    } else if !options.recovery {
        hints.push(
            "Clients don't recover what they missed: the channel has no `recovery`.".to_owned(),
        );
    }
    if !options.allow_subscribe {
        hints.push(
            "Clients need a token or your backend to subscribe: `allow_subscribe` is off."
                .to_owned(),
        );
    }
    hints
}

/// Describes a refusal or a closed connection, with the node where it happened.
pub(super) fn for_incident(node: &NodeName, incident: &UserIncident) -> String {
    let UserIncident { ms_ago, times, text } = incident;
    let ago = match ms_ago / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    };
    match times {
        0 | 1 => format!("{ago} ago, {node} {text}."),
        times => format!("{ago} ago, {node} {text}. That happened {times} times."),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn connection(unread: u64, channel: &str) -> Box<RawValue> {
        let state = json!({ "channels": { "#alice": {}, channel: {} } });
        let json = json!({ "node": "n2", "client": "c", "unread_bytes": unread, "state": state });
        RawValue::from_string(json.to_string()).expect("JSON")
    }

    #[test]
    fn an_offline_or_slow_user_gets_a_hint() {
        assert!(for_user("alice", &[connection(10, "chat:a")], true, true).is_empty());
        assert!(
            for_user("alice", &[connection(10, "#alice")], true, true)[0].contains("no channel")
        );
        let slow = [connection(10, "#alice"), connection(100 << 10, "chat:a")];
        let slow = for_user("alice", &slow, true, true);
        assert_eq!(slow, ["The client c on n2 is a slow consumer: its backlog is 100 KiB."]);
        assert!(for_user("alice", &[], true, true)[0].contains("wait in the inbox"));
        assert!(for_user("alice", &[], true, false)[0].contains("offline_messages"));
        assert!(for_user("alice", &[], false, true)[0].contains("are lost"));
    }

    #[test]
    fn channel_hints_depend_on_subscribers_and_options() {
        let mut options = Namespace { allow_subscribe: true, ..Namespace::default() };
        assert!(for_channel(0, &options)[0].contains("no subscribers"));
        assert!(for_channel(1, &options)[0].contains("has no history"));
        (options.history_size, options.history_ttl) = (5, std::time::Duration::from_secs(9));
        assert!(for_channel(1, &options)[0].contains("`recovery`"));
        options.recovery = true;
        assert!(for_channel(1, &options).is_empty());
    }

    #[test]
    fn an_incident_is_a_sentence_with_its_node_and_time() {
        let node: NodeName = "n2".parse().expect("a name");
        let hint = |ms_ago, times| {
            let text = "closed a connection of alice with code 3008: slow".to_owned();
            for_incident(&node, &UserIncident { ms_ago, times, text })
        };
        assert_eq!(
            hint(5_400, 1),
            "5 s ago, n2 closed a connection of alice with code 3008: slow."
        );
        assert!(hint(600_000, 3).starts_with("10 min ago") && hint(0, 3).ends_with("3 times."));
    }
}
