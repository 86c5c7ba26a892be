//! Why messages to a user or a channel may not arrive: a sentence for each reason that the node can see.
use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use super::is_unavailable;
use crate::api::cluster_query::UserIncident;
use crate::api::report::{KeyPlacement, NodeReport};
use crate::config::Namespace;
use crate::protocol::ids::NodeName;

/// A client with more unread bytes reads slowly.
const SLOW_BACKLOG_BYTES: u64 = 16 * 1024;
/// Incidents of one user that are worth a hint.
pub(super) const INCIDENTS_MAX: usize = 5;

/// The parts of a connection's description that matter here.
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

/// Hints about the node that decides.
pub(super) fn for_owner(placement: &KeyPlacement, nodes: &[NodeReport]) -> Vec<String> {
    let Some(owner) = &placement.owner else {
        return vec!["No node decides for this name, because too few nodes are there.".to_owned()];
    };
    let owner = nodes.iter().find(|node| node.incarnation == owner.incarnation);
    let owner = owner.filter(|node| is_unavailable(node));
    owner
        .map(|node| format!("{}, which decides for this name, doesn't serve now.", node.name))
        .into_iter()
        .collect()
}

/// Hints about nodes that didn't answer.
pub(super) fn for_missing_nodes(missing: &[String]) -> Option<String> {
    let names = missing.join(", ");
    (!missing.is_empty())
        .then(|| format!("Clients of {names} aren't counted, because it didn't answer."))
}

/// Hints about the connections of a user; `kept`: whether inboxes have a history.
pub(super) fn for_user(
    user: &str,
    connections: &[Box<RawValue>],
    has_history: bool,
) -> Vec<String> {
    if connections.is_empty() {
        return vec![match has_history {
            true => {
                format!("{user} isn't connected. Messages wait in the inbox until they expire.")
            }
            false => format!(
                "{user} isn't connected, and the inbox keeps nothing: messages of now are lost."
            ),
        }];
    }
    let connections = connections.iter().filter_map(|it| serde_json::from_str(it.get()).ok());
    let connections: Vec<ConnectionInfo> = connections.collect();
    let mut channels = connections.iter().flat_map(|it| it.state.channels.keys());
    // The inbox is among them.
    let only_inbox = channels.all(|channel| channel.starts_with('#'));
    let only_inbox = only_inbox.then(|| {
        format!("{user} is subscribed to no channel, so only messages to the inbox arrive.")
    });
    let slow = connections.iter().filter(|it| it.unread_bytes > SLOW_BACKLOG_BYTES);
    let slow = slow.map(|ConnectionInfo { node, client, unread_bytes, .. }| {
        let kib = unread_bytes / 1024;
        format!("The client {client} on {node} reads slowly: {kib} KiB wait for it.")
    });
    slow.chain(only_inbox).collect()
}

/// Hints about a channel with this many subscribers.
pub(super) fn for_channel(clients: u64, options: &Namespace) -> Vec<String> {
    let mut hints = Vec::new();
    if clients == 0 {
        hints.push("Nobody is subscribed to the channel.".to_owned());
    }
    if !options.options().is_stream() {
        hints.push(
            "The channel keeps no history: clients miss what comes while they are away.".to_owned(),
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

/// A refusal, or the end of a connection, with the node where it happened.
pub(super) fn for_incident((node, incident): &(NodeName, UserIncident)) -> String {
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
        assert!(for_user("alice", &[connection(10, "chat:a")], true).is_empty());
        assert!(for_user("alice", &[connection(10, "#alice")], true)[0].contains("no channel"));
        let slow = [connection(10, "#alice"), connection(100 << 10, "chat:a")];
        let slow = for_user("alice", &slow, true);
        assert_eq!(slow, ["The client c on n2 reads slowly: 100 KiB wait for it."]);
        assert!(for_user("alice", &[], true)[0].contains("wait in the inbox"));
        assert!(for_user("alice", &[], false)[0].contains("are lost"));
    }

    #[test]
    fn channel_hints_depend_on_subscribers_and_options() {
        let mut options = Namespace { allow_subscribe: true, ..Namespace::default() };
        assert!(for_channel(0, &options)[0].contains("Nobody"));
        assert!(for_channel(1, &options)[0].contains("keeps no history"));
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
            for_incident(&(node.clone(), UserIncident { ms_ago, times, text }))
        };
        assert_eq!(
            hint(5_400, 1),
            "5 s ago, n2 closed a connection of alice with code 3008: slow."
        );
        assert!(hint(600_000, 3).starts_with("10 min ago") && hint(0, 3).ends_with("3 times."));
    }
}
