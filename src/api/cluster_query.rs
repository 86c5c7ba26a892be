//! Questions about the cluster that a node asks all others for a person who looks at it, and their answers. Both are
//! JSON.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::methods::*;
use crate::protocol::ids::NodeName;

/// A question.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterQuery {
    /// Which channels and clients stand out? The answer is a [`NodeStats`].
    Survey,
    /// Asks for events of the cluster. The answer is a list of [`ClusterEvent`]s.
    Events,
    /// Asks for subscribers of the channel, and for incidents of the user. The answer is [`FindResponse`].
    About {
        /// The id of a user.
        user: String,
        /// The name of a channel, if it may be one.
        channel: Option<String>,
    },
    /// Which nodes can't you reach from a new port? The answer is a list of [`UnreachablePort`].
    Ports,
    /// Which keys of tokens have you fetched? The answer is their JWKS with its address, or `null`.
    TokenKeys,
    /// Will you leave the cluster? The answer is `true`, and the node begins to leave.
    Leave,
    /// Will you give up the values that only missing nodes have? The answer is the [`MissingSlots`](super::MissingSlots)
    /// that the node had, and these go on.
    GiveUpValues,
}

/// The nodes that are asked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QueryTarget {
    /// All that gossip knows, this one included.
    All,
    /// The one of this name.
    Only(String),
}

/// The answers of several nodes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueryResponses {
    /// Each answer in JSON, with the node that gave it.
    pub responses: Vec<(NodeName, Bytes)>,
    /// Nodes that didn't answer in time.
    pub missing: Vec<NodeName>,
}

impl QueryResponses {
    /// Reads the answers. A node whose answer can't be read counts as missing.
    pub(super) fn parse<T: DeserializeOwned>(self) -> (Vec<(NodeName, T)>, Vec<String>) {
        let Self { responses, missing } = self;
        let mut missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
        let mut parsed = Vec::with_capacity(responses.len());
        for (node, response) in responses {
            match serde_json::from_slice(&response) {
                Ok(response) => parsed.push((node, response)),
                Err(_) => missing.push(node.to_string()),
            }
        }
        (parsed, missing)
    }
}

/// The busiest channels and slowest clients of one node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeStats {
    /// Publications a minute to the channels that the node owns.
    pub busiest: Vec<BusyChannel>,
    /// Subscribers at the node.
    pub rooms: Vec<LargeChannel>,
    /// Histories in slots that the node owns.
    pub histories: Vec<HistorySize>,
    /// Clients that have the most to read.
    pub slow_clients: Vec<SlowClient>,
    /// Refusals by cause.
    pub refusals: Vec<RefusalCount>,
    /// Connections of processes that have sent the most commands.
    #[serde(default)]
    pub processes: Vec<ProcessConnection>,
}

object! {
    /// A connection of an application's own process.
    pub ProcessConnection, PROCESS_CONNECTION:
    protocol: String = required(Text, "`redis`, `channel` or `global_data`.");
    node: NodeName = required(Text, "Its node.");
    address: String = required(Text, "The address of the process, or `unix`.");
    name: String = required(Text, "The name that it gave itself, or empty.");
    library: String = required(Text, "Its library, as it says, or empty.");
    key: String = required(Text, "The name of the API key with which it logged in, or empty.");
    age_s: u64 = required(Unsigned, "Seconds since it connected.");
    commands: u64 = required(Unsigned, "Commands that it has sent since then.");
    unread_bytes: u64 = required(Unsigned, "Bytes that wait for it.");
}

object! {
    /// A channel by its publications.
    pub BusyChannel, BUSY_CHANNEL:
    channel: String = required(Text, "Its name.");
    per_minute: u64 = required(Unsigned, "Publications a minute, at the present pace.");
}

object! {
    /// A channel by its subscribers.
    pub LargeChannel, LARGE_CHANNEL:
    channel: String = required(Text, "Its name.");
    clients: u64 = required(Unsigned, "Its subscribers.");
}

object! {
    /// A channel by its history.
    pub HistorySize, HISTORY_SIZE:
    channel: String = required(Text, "Its name.");
    publications: u64 = required(Unsigned, "How many it keeps.");
    bytes: u64 = required(Unsigned, "The memory that they take on each node that holds them.");
}

object! {
    /// A client that hasn't read everything.
    pub SlowClient, SLOW_CLIENT:
    client: String = required(Text, "The id of the connection.");
    user: String = required(Text, "Its user.");
    node: NodeName = required(Text, "Its node.");
    unread_bytes: u64 = required(Unsigned, "Bytes that wait for it.");
    stuck: bool = required(Bool, "Whether it has taken nothing since the last ping.");
}

object! {
    /// A cause for which clients were refused.
    pub RefusalCount, REFUSAL_COUNT:
    cause: String = required(Text, "The cause, as the log names it.");
    fault: String = required(Text, "The mistake, in words.");
    count: u64 = required(Unsigned, "Refusals since the nodes started.");
    lately: u64 = required(Unsigned, "Those of the last ten minutes.");
    detail: String = required(Text, "An example. It may quote a client.");
}

/// One node's knowledge of a user and a channel, beside that of its cores.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FindResponse {
    /// The user's latest incidents, the last one first.
    pub incidents: Vec<UserIncident>,
    /// Some subscribers of the channel that are connected to the node.
    pub subscribers: Vec<SubscribedClient>,
}

/// Something that went wrong for a user.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UserIncident {
    /// How long ago it happened last.
    pub ms_ago: u64,
    /// How often it happened in a row.
    pub times: u64,
    /// The rest of a sentence that begins with the node's name and says what it did.
    pub text: String,
}

/// A client that is subscribed to a channel.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SubscribedClient {
    /// Its user; empty = anonymous.
    pub user: String,
    /// The id of its connection.
    pub client: String,
    /// Its node.
    pub node: NodeName,
}

/// A UDP port that doesn't answer a node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnreachablePort {
    /// The node that should be there.
    pub to: NodeName,
    /// Its address for other nodes.
    pub address: String,
}

object! {
    /// Something that a person should know about the cluster.
    pub ClusterEvent, EVENT:
    // By the clock of the node that tells it.
    time_ms: u64 = required(Unsigned, "When, in milliseconds of the Unix epoch.");
    node: NodeName = required(Text, "The node that tells it.");
    alarming: bool = required(Bool, "Whether somebody should look after it.");
    // Several nodes see the same death.
    about: String = required(Text, "Events with the same text here are one.");
    text: String = required(Text, "A sentence.");
}

/// Joins what several nodes tell: an event that several have seen is there once, as the first of them saw it. The
/// latest comes first.
pub(super) fn merge_events(
    events: impl Iterator<Item = ClusterEvent>,
    max: usize,
) -> Vec<ClusterEvent> {
    let mut earliest: BTreeMap<String, ClusterEvent> = BTreeMap::new();
    for event in events {
        match earliest.get(&event.about) {
            Some(existing) if existing.time_ms <= event.time_ms => {}
            _ => drop(earliest.insert(event.about.clone(), event)),
        }
    }
    let mut all: Vec<ClusterEvent> = earliest.into_values().collect();
    all.sort_by_key(|event| std::cmp::Reverse(event.time_ms));
    all.truncate(max);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(node: &str, time_ms: u64, about: &str) -> ClusterEvent {
        let node = node.parse().expect("a name");
        ClusterEvent {
            time_ms,
            node,
            alarming: false,
            about: about.to_owned(),
            text: String::new(),
        }
    }

    #[test]
    fn an_event_that_several_nodes_saw_is_listed_once() {
        let events =
            [event("a", 5, "n3 died"), event("b", 3, "n3 died"), event("b", 4, "n4 joined")];
        let events: Vec<_> =
            merge_events(events.into_iter(), 9).into_iter().map(|e| (e.time_ms, e.about)).collect();
        assert_eq!(events, [(4, "n4 joined".to_owned()), (3, "n3 died".to_owned())]);
    }

    #[test]
    fn a_node_whose_response_has_the_wrong_type_counts_as_missing() {
        let name = |name: &str| name.parse::<NodeName>().expect("a name");
        let responses = vec![(name("a"), Bytes::from("[]")), (name("b"), Bytes::from("null"))];
        let (parsed, missing) =
            QueryResponses { responses, missing: vec![name("c")] }.parse::<Vec<ClusterEvent>>();
        assert_eq!((parsed.len(), missing), (1, vec!["c".to_owned(), "b".to_owned()]));
    }
}
