//! A node's report about itself, which is one row of `orbweb status`. Other nodes and API callers get it as JSON.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::diagnostics::Diagnostics;
use super::schema::*;
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName, Slot};
use orbweb_protocol::membership::NameHash;
use orbweb_protocol::status::{MissingValues, Serving};

object! {
    /// The status of one node. Older versions omit some fields.
    pub NodeReport, REPORT:
    name: NodeName = required(Text, "The node name.");
    #[serde(with = "hex")]
    incarnation: Incarnation = required(Text, "The id of this run of the node.");
    state: NodeState = required(Text, "`joining`, `up`, `leaving` or `silent`.");
    serving: ServingState = required(Text, "`full`, `standalone`, `degraded` or `no`.");
    client_url: String = required(Text, "The URL for clients.");
    // `None` for a standalone node.
    link_address: Option<String> = required(Json, "The address for other nodes, or null.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    zone: Option<String> = optional(Text, "The node's zone.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    impairment: Option<String> = optional(Text, "Why it should own no slots: `stalls`, `disk`, `flaps` or `probation`.");
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    standby: bool = optional(Bool, "Whether it has given up its slots for that reason.");
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    witness: bool = optional(Bool, "Whether it only votes, and stores no data.");
    slots_owned: u32 = required(Unsigned, "Slots that it owns.");
    slots_claiming: u32 = required(Unsigned, "Slots that it is claiming.");
    // The lowest value that is configured on any node of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copies: Option<u32> = optional(Unsigned, "The effective replication factor.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copies_set: Option<u32> = optional(Unsigned, "The replication factor configured on this node.");
    #[serde(default)]
    slots_under_replicated: u32 = required(Unsigned, "Slots with too few replicas.");
    // The remaining under-replicated slots wait for more nodes.
    #[serde(default)]
    slots_unrepaired: u32 = required(Unsigned, "Under-replicated slots for which enough nodes are up.");
    // Orphaned replicas: the node has data that the owner hasn't confirmed to have.
    #[serde(default)]
    slots_astray: u32 = required(Unsigned, "Slots of other owners for which it may have the only replica.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missing_values: Option<MissingSlots> =
        optional(Object(MISSING_SLOTS), "Its slots whose latest values are only on missing nodes, if any.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    value_conflicts: Option<u64> =
        optional(Unsigned, "Keys that were in conflict in its merges since its start, if it has merged values.");
    #[serde(default)]
    changes_uncommitted: u64 = required(Unsigned, "Changes that are not yet on enough replicas.");
    links: u32 = required(Unsigned, "Links to other nodes.");
    // During a rolling upgrade, links use different versions.
    #[serde(default)]
    link_versions: BTreeMap<u16, u32> =
        required(Map(&Unsigned), "The number of links per protocol version.");
    connections: u64 = required(Unsigned, "The number of client connections.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    gatewayworker_clients: Option<u64> =
        optional(Unsigned, "How many of the client connections are those of GatewayWorker applications.");
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ports: BTreeMap<String, u64> =
        optional(Map(&Unsigned), "Backend connections, for each protocol that has a port.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    users: Option<u64> = optional(Unsigned, "The number of connected users.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subscriptions: Option<u64> = optional(Unsigned, "The number of subscriptions.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    channels: Option<u64> = optional(Unsigned, "Channels with subscribers on the node.");
    uptime_s: u64 = required(Unsigned, "Uptime in seconds.");
    // The cluster time. It excludes the periods in which all nodes were down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lived_ms: Option<u64> = optional(Unsigned, "The age of the cluster, in milliseconds.");
        #[serde(default, skip_serializing_if = "Option::is_none")]
        time_ms: Option<u64> = optional(Unsigned, "Its wall clock, as Unix time in milliseconds.");
    // Only nodes with `data_dir` report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_behind_s: Option<u64> =
        optional(Unsigned, "How far writes to `data_dir` lag behind `data_sync`, in seconds.");
    // Read from the node's data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former_name: Option<NodeName> =
        optional(Text, "The node's name in its previous run, if it has changed.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory_bytes: Option<u64> = optional(Unsigned, "Memory usage in bytes.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory_max_bytes: Option<u64> = optional(Unsigned, "The memory limit in bytes.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    commands_per_s: Option<u64> = optional(Unsigned, "Client commands received per second.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    messages_per_s: Option<u64> = optional(Unsigned, "Messages sent to clients per second.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    events_noted: Option<u64> = optional(Unsigned, "The number of events recorded since startup.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<NodeName> =
        optional(List(&Text, UNBOUNDED), "Nodes that disappeared without announcing a drain.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    quorum: Option<QuorumReport> = optional(Object(QUORUM_REPORT), "The members that its quorums count, if it has peers.");
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    round_trips_us: BTreeMap<NodeName, u64> =
        optional(Map(&Unsigned), "Round-trip times to linked nodes, in microseconds.");
    version: String = required(Text, "The Orbweb version.");
    view_hash: String = required(Text, "The hash of the node's view: equal views have equal hashes.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checkup: Option<Box<Diagnostics>> = optional(Json, "The diagnostics for `orbweb doctor`.");
}

impl NodeReport {
    /// Whether the node serves only after more nodes have started, or after a recovery.
    pub fn is_blocked(&self) -> bool {
        self.quorum.as_ref().is_some_and(|quorum| quorum.blocked)
    }

    /// Whether the node serves, and has a quorum.
    pub fn serves_values(&self) -> bool {
        self.serving != ServingState::No && self.quorum.as_ref().is_none_or(|it| !it.lacks_quorum)
    }

    /// The placeholder report for a node that doesn't respond. All its numbers are 0.
    pub fn unresponsive(id: NodeId, client_url: String, link_address: Option<String>) -> Self {
        Self {
            name: id.name,
            incarnation: id.incarnation,
            state: NodeState::Silent,
            serving: ServingState::No,
            client_url,
            link_address,
            zone: None,
            impairment: None,
            standby: false,
            witness: false,
            slots_owned: 0,
            slots_claiming: 0,
            copies: None,
            copies_set: None,
            slots_under_replicated: 0,
            slots_unrepaired: 0,
            slots_astray: 0,
            missing_values: None,
            value_conflicts: None,
            changes_uncommitted: 0,
            links: 0,
            link_versions: BTreeMap::new(),
            connections: 0,
            gatewayworker_clients: None,
            ports: BTreeMap::new(),
            users: None,
            subscriptions: None,
            channels: None,
            uptime_s: 0,
            lived_ms: None,
            time_ms: None,
            data_behind_s: None,
            former_name: None,
            memory_bytes: None,
            memory_max_bytes: None,
            commands_per_s: None,
            messages_per_s: None,
            events_noted: None,
            missing: Vec::new(),
            quorum: None,
            round_trips_us: BTreeMap::new(),
            version: String::new(),
            view_hash: String::new(),
            checkup: None,
        }
    }
}

/// The lifecycle state of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The node is catching up and owns no slots yet.
    Joining,
    /// The node is in the ring.
    Up,
    /// The node is handing over its slots.
    Leaving,
    /// The node is known through gossip, but didn't respond to the request for its report. All its numbers are 0.
    Silent,
}

object! {
    /// The membership as one node sees it.
    #[derive(Default)]
    pub QuorumReport, QUORUM_REPORT:
    majority: bool = required(Bool, "Whether its `partition` is `majority`.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bootstrap_expect: Option<u32> = optional(Unsigned, "That setting.");
    members: u32 = required(Unsigned, "The number of members, including the missing ones.");
    counted: bool = required(Bool, "Whether the node is one of them.");
    missing: Vec<MissingMember> = required(List(&Object(MISSING_MEMBER), UNBOUNDED), "The members that aren't live.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    casting_vote: Option<NodeName> = optional(Text, "The member that decides an even split, if their number is even.");
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    lacks_quorum: bool = optional(Bool, "Whether its side has no quorum now, and so serves no values.");
    blocked: bool = required(Bool, "Whether it serves values only after more nodes have started, or after `recover_cluster`.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    waits: Option<String> = optional(Text, "For which nodes it waits before it serves, and why.");
}

object! {
    /// A member that quorums count, and that isn't live.
    pub MissingMember, MISSING_MEMBER:
    id: String = required(Text, "The hash of its name.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<NodeName> = optional(Text, "Its name, if the node has ever seen it.");
    missing_s: u64 = required(Unsigned, "For how long the node hasn't seen it, in seconds; at most the node's uptime.");
}

impl MissingMember {
    /// The `id` of the member with this hash.
    pub fn id_of(hash: NameHash) -> String {
        format!("{:08x}", hash.0)
    }

    /// Merges the lists of all nodes, sorted by name.
    pub fn all(nodes: &[NodeReport]) -> Vec<Self> {
        let mut all: BTreeMap<&str, Self> = BTreeMap::new();
        for member in nodes.iter().flat_map(|node| &node.quorum).flat_map(|quorum| &quorum.missing)
        {
            let known = all.entry(&member.id).or_insert_with(|| member.clone());
            if member.name.is_some() && (known.name.is_none() || member.missing_s > known.missing_s)
            {
                known.clone_from(member);
            }
        }

        // A node that has just started knows some members only by their hashes.
        let names = nodes
            .iter()
            .flat_map(|node| node.missing.iter().chain(&node.former_name).chain([&node.name]));
        for name in names {
            if let Some(member) = all.get_mut(Self::id_of(NameHash::of(name)).as_str()) {
                member.name = Some(name.clone());
            }
        }

        // A node that has died during the query still has a row.
        let responding = || nodes.iter().filter(|node| node.state != NodeState::Silent);
        let is_live = |it: &Self| responding().any(|node| Some(&node.name) == it.name.as_ref());
        let mut all: Vec<Self> = all.into_values().filter(|it| !is_live(it)).collect();
        all.sort_by(|left, right| left.name.cmp(&right.name));
        all
    }

    /// Lists members for use in a message.
    pub fn join(members: &[Self]) -> String {
        match members {
            [] => "other nodes".to_owned(),
            members => members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
        }
    }
}

impl fmt::Display for MissingMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => name.fmt(f),
            None => write!(f, "a member of unknown name (#{})", self.id),
        }
    }
}

object! {
    /// Slots whose latest values are stored only on unreachable nodes.
    #[derive(Default)]
    pub MissingSlots, MISSING_SLOTS:
    waiting: u32 = required(Unsigned, "Slots that refuse requests for values until a replica is back.");
    abandoned: u32 = required(Unsigned, "Slots that have resumed without their latest values.");
    nodes: Vec<String> = required(List(&Text, UNBOUNDED), "The awaited nodes: names, or seed addresses.");
}

impl MissingSlots {
    /// Returns the report of one node, or `None` if no values are missing.
    pub fn from_missing(
        MissingValues { waiting, abandoned, nodes }: MissingValues,
    ) -> Option<Self> {
        (waiting > 0 || abandoned > 0).then_some(Self { waiting, abandoned, nodes })
    }

    /// Sums the reports of several nodes.
    pub fn sum<'a>(reports: impl Iterator<Item = &'a Self>) -> Self {
        let (mut sum, mut nodes) = (Self::default(), BTreeSet::new());
        for report in reports {
            sum.waiting = sum.waiting.saturating_add(report.waiting);
            sum.abandoned = sum.abandoned.saturating_add(report.abandoned);
            nodes.extend(&report.nodes);
        }
        Self { nodes: nodes.into_iter().cloned().collect(), ..sum }
    }

    /// Lists the unreachable replicas for use in a message. A slot may also wait for nodes that know its replica set.
    pub fn node_names(&self) -> String {
        match self.nodes.is_empty() {
            true => "other nodes".to_owned(),
            false => self.nodes.join(", "),
        }
    }
}

/// [`Serving`] as it appears in JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServingState {
    /// The node serves with all replicas.
    Full,
    /// The node serves alone, with fewer replicas.
    Standalone,
    /// The node serves with fewer replicas.
    Degraded,
    /// The node doesn't serve.
    No,
}

impl From<Serving> for ServingState {
    fn from(serving: Serving) -> Self {
        match serving {
            Serving::Full => Self::Full,
            Serving::Standalone => Self::Standalone,
            Serving::Degraded => Self::Degraded,
            Serving::No => Self::No,
        }
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Joining => "joining",
            Self::Up => "up",
            Self::Leaving => "leaving",
            Self::Silent => "silent",
        })
    }
}

impl fmt::Display for ServingState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Full => "full",
            Self::Standalone => "standalone",
            Self::Degraded => "degraded",
            Self::No => "no",
        })
    }
}

/// The slot of a key, and the nodes that are responsible for it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct KeyPlacement {
    /// The slot of the key.
    pub slot: Slot,
    /// The owner according to this node's view, or `None` if the view is empty.
    pub owner: Option<NodeRef>,
    /// The next nodes on the ring.
    pub successors: Vec<NodeRef>,
}

object! {
    /// A [`NodeId`] as JSON.
    pub NodeRef, NODE_REF:
    name: NodeName = required(Text, "The node name.");
    #[serde(with = "hex")]
    incarnation: Incarnation = required(Text, "The id of this run of the node.");
}

impl From<NodeId> for NodeRef {
    fn from(node: NodeId) -> Self {
        Self { name: node.name, incarnation: node.incarnation }
    }
}

impl fmt::Display for NodeRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:?}", self.name, self.incarnation)
    }
}

/// Serializes incarnations as strings, because JSON has no 128-bit numbers.
mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use orbweb_protocol::ids::Incarnation;

    pub(super) fn serialize<S: Serializer>(
        id: &Incarnation,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Incarnation, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}
