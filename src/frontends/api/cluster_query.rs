//! Scatter-gather queries that a node sends to the other nodes, mostly on behalf of an operator, and their responses.
//! Both are encoded as JSON.
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use super::methods::monitoring::DatabaseUsage;
use super::schema::*;
use orbweb_protocol::ids::NodeName;

/// A query to the nodes of the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterQuery {
    /// Requests statistics on the top channels and clients. The response is a [`NodeStats`].
    Survey,
    /// Requests the cluster events. The response is a list of [`ClusterEvent`]s.
    Events,
    /// Requests the channel's subscribers and the user's incidents (`UserIncident`). The response is a
    /// [`FindResponse`].
    About {
        /// The id of a user.
        user: String,
        /// The channel name, if the searched name can be one.
        channel: Option<String>,
    },
    /// Requests the nodes that are unreachable from a new port. The response is a list of [`UnreachablePort`].
    Ports,
    /// Requests the fetched token keys. The response is the JWKS with its URL, or `null`.
    TokenKeys,
    /// Makes the node start to drain. The response is `true`.
    Leave,
    /// Forces an unclean failover: the node accepts the loss of the values that only unreachable nodes have, so that
    /// their slots resume. The response is the node's previous [`MissingSlots`](super::MissingSlots).
    GiveUpValues,
    /// The same, but tokens that lost revocations may concern stay refused.
    GiveUpOnlyValues,
    /// Requests the measurements of the last hour. The response is a [`NodeTimeline`](crate::timeline::NodeTimeline).
    Timeline {
        /// Earlier samples are omitted. In Unix milliseconds.
        since_ms: u64,
    },
    /// Declares that a missing node won't return. The response is a [`ForgetResponse`].
    Forget {
        /// The name of that node.
        node: NodeName,
    },
    /// Declares that no missing member will return. The response is `true`.
    Recover,
    /// Requests the named connections of the Redis port. The response is their text in `CLIENT LIST`.
    RedisClients,
    /// Aborts long scripts. The response is whether there were any.
    KillScripts,
    /// Reports the end of a scheduled backup. The response is `true`.
    BackupResult {
        /// Why it has failed.
        error: Option<String>,
        /// The interval between runs, in seconds.
        every_s: Option<u64>,
    },
    /// Reports its start. The response is `true`.
    BackupStarted {
        /// The interval between runs, in seconds.
        every_s: Option<u64>,
    },
}

/// A node's response to the request to forget another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ForgetResponse {
    /// It was missing, and is forgotten.
    Forgotten,
    /// The same, but its address is a seed, and so is still dialed.
    Seed,
    /// It is a live member.
    Running,
    /// It wasn't missing.
    Unknown,
}

/// The nodes that a query is sent to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QueryTarget {
    /// All nodes known through gossip, including this one.
    All,
    /// The node with this name.
    Only(String),
}

/// The responses of several nodes to one query.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct QueryResponses {
    /// Each JSON response, with the node that sent it.
    pub responses: Vec<(NodeName, Bytes)>,
    /// Nodes that didn't respond in time.
    pub missing: Vec<NodeName>,
}

impl QueryResponses {
    /// Parses the responses. A node whose response fails to parse counts as missing.
    pub fn parse<T: DeserializeOwned>(self) -> (Vec<(NodeName, T)>, Vec<String>) {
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
    /// Publications per minute, for the channels that the node owns.
    pub busiest: Vec<BusyChannel>,
    /// The channels with the most subscribers on the node.
    pub rooms: Vec<LargeChannel>,
    /// Histories in slots that the node owns.
    pub histories: Vec<HistorySize>,
    /// The clients with the largest backlogs.
    pub slow_clients: Vec<SlowClient>,
    /// How many clients were refused, by cause.
    pub refusals: Vec<RefusalCount>,
    /// The backend connections that have sent the most commands.
    #[serde(default)]
    pub processes: Vec<ProcessConnection>,
    /// The keys in slots that the node owns.
    #[serde(default)]
    pub databases: Vec<DatabaseUsage>,
}

object! {
    /// A connection from a backend process.
    pub ProcessConnection, PROCESS_CONNECTION:
    protocol: String = required(Text, "`redis`, `channel` or `global_data`.");
    node: NodeName = required(Text, "The node name.");
    address: String = required(Text, "The address of the process, or `unix`.");
    name: String = required(Text, "The name that the process reports, or empty.");
    library: String = required(Text, "The client library that it reports, or empty.");
    key: String = required(Text, "The name of the API key with which it logged in, or empty.");
    age_s: u64 = required(Unsigned, "Seconds since it connected.");
    commands: u64 = required(Unsigned, "The number of commands sent since then.");
    unread_bytes: u64 = required(Unsigned, "The size of its backlog in bytes.");
}

object! {
    /// A channel and its publication rate.
    pub BusyChannel, BUSY_CHANNEL:
    channel: String = required(Text, "The channel name.");
    per_minute: u64 = required(Unsigned, "Publications per minute, at the current rate.");
}

object! {
    /// A channel and its subscriber count.
    pub LargeChannel, LARGE_CHANNEL:
    channel: String = required(Text, "The channel name.");
    clients: u64 = required(Unsigned, "The number of subscribers.");
}

object! {
    /// A channel and the size of its history.
    pub HistorySize, HISTORY_SIZE:
    channel: String = required(Text, "The channel name.");
    publications: u64 = required(Unsigned, "The number of stored publications.");
    bytes: u64 = required(Unsigned, "Their memory usage on each replica.");
}

object! {
    /// A client with a backlog.
    pub SlowClient, SLOW_CLIENT:
    client: String = required(Text, "The id of the connection.");
    user: String = required(Text, "The user id.");
    node: NodeName = required(Text, "The node name.");
    unread_bytes: u64 = required(Unsigned, "The size of its backlog in bytes.");
    stuck: bool = required(Bool, "Whether it has read nothing since the last ping.");
}

object! {
    /// The number of clients that were refused for one cause.
    pub RefusalCount, REFUSAL_COUNT:
    cause: String = required(Text, "The cause, as named in the log.");
    fault: String = required(Text, "A description of the problem.");
    count: u64 = required(Unsigned, "Refusals since the nodes started.");
    lately: u64 = required(Unsigned, "Refusals in the last ten minutes.");
    detail: String = required(Text, "An example. It may quote a client.");
}

/// The information that one node has about a user and a channel outside its state machines.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FindResponse {
    /// The user's latest incidents, newest first.
    pub incidents: Vec<UserIncident>,
    /// The channel's latest incidents, newest first.
    #[serde(default)]
    pub channel_incidents: Vec<UserIncident>,
    /// A sample of the channel's subscribers on the node.
    pub subscribers: Vec<SubscribedClient>,
}

/// Something that went wrong for a user or in a channel.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UserIncident {
    /// Milliseconds since it last happened.
    pub ms_ago: u64,
    /// How often it happened in a row.
    pub times: u64,
    /// The node's action, as the rest of a sentence that starts with the node's name.
    pub text: String,
}

/// A client that is subscribed to a channel.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SubscribedClient {
    /// The user id, or empty for an anonymous client.
    pub user: String,
    /// The connection id.
    pub client: String,
    /// The node that it is connected to.
    pub node: NodeName,
}

/// A UDP port that didn't respond to a probe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnreachablePort {
    /// The node that should listen on the port.
    pub to: NodeName,
    /// That node's link address.
    pub address: String,
}

object! {
    /// A cluster event that is of interest to operators.
    pub ClusterEvent, EVENT:
    // By the clock of the reporting node.
    time_ms: u64 = required(Unsigned, "The time, in Unix milliseconds.");
    node: NodeName = required(Text, "The reporting node.");
    alarming: bool = required(Bool, "Whether it needs an operator's attention.");
    // Several nodes observe the same node failure.
    about: String = required(Text, "The deduplication key: events with the same key are one event.");
    text: String = required(Text, "A description, as one sentence.");
}

/// Merges the events of several nodes, newest first. Of duplicate events, only the earliest is kept.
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
