//! The report of a node about itself: a row of `orbweb status`. Nodes and callers get it as JSON.
use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::diagnostics::Diagnostics;
use super::methods::*;
use super::missing_values::{MISSING_SLOTS, MissingSlots};
use crate::ownership::serving::Serving;
use crate::protocol::ids::{Incarnation, NodeId, NodeName, Slot};

object! {
    /// One node of the cluster. Nodes of earlier versions leave out some fields.
    pub NodeReport, REPORT:
    name: NodeName = required(Text, "Its name.");
    #[serde(with = "hex")]
    incarnation: Incarnation = required(Text, "The number of this start of the node.");
    state: NodeState = required(Text, "`joining`, `up`, `leaving` or `silent`.");
    serving: ServingState = required(Text, "`full`, `standalone`, `degraded` or `no`.");
    client_url: String = required(Text, "The URL for clients.");
    // `None` for a node alone.
    link_address: Option<String> = required(Json, "The address for other nodes, or null.");
    slots_owned: u32 = required(Unsigned, "Slots that it owns.");
    slots_claiming: u32 = required(Unsigned, "Slots that it is about to own.");
    // The least number that a node of the cluster is set to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copies: Option<u32> = optional(Unsigned, "How many nodes are to hold each slot.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copies_set: Option<u32> = optional(Unsigned, "The number that this node is set to.");
    #[serde(default)]
    slots_under_replicated: u32 = required(Unsigned, "Slots with fewer copies.");
    // The others wait for more nodes.
    #[serde(default)]
    slots_unrepaired: u32 = required(Unsigned, "Those for which there are enough nodes.");
    // It holds data that the owner hasn't said to have.
    #[serde(default)]
    slots_astray: u32 = required(Unsigned, "Slots of others of which it may hold the only copy.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missing_values: Option<MissingSlots> =
        optional(Object(MISSING_SLOTS), "Its slots whose latest values are with missing nodes, if there are any.");
    #[serde(default)]
    changes_uncommitted: u64 = required(Unsigned, "Changes that too few nodes hold yet.");
    links: u32 = required(Unsigned, "Links to other nodes.");
    // There is more than one version while the cluster is updated.
    #[serde(default)]
    link_versions: BTreeMap<u16, u32> =
        required(Map(&Unsigned), "The number of links for each version that they speak.");
    connections: u64 = required(Unsigned, "Its connections.");
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    ports: BTreeMap<String, u64> =
        optional(Map(&Unsigned), "Connections of your processes, for each protocol that has a port.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    users: Option<u64> = optional(Unsigned, "Their users.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    subscriptions: Option<u64> = optional(Unsigned, "Their subscriptions.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    channels: Option<u64> = optional(Unsigned, "Channels with subscribers on the node.");
    uptime_s: u64 = required(Unsigned, "Seconds since its start.");
    // Without the times when all nodes were down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lived_ms: Option<u64> = optional(Unsigned, "How long the cluster has lived, in milliseconds.");
    // Only nodes with `data_dir` say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    data_behind_s: Option<u64> =
        optional(Unsigned, "For how many seconds more than `data_sync` something isn't in `data_dir` yet.");
    // Its disk tells it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    former_name: Option<NodeName> =
        optional(Text, "The name that it had when it last ran, if it has another one since.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory_bytes: Option<u64> = optional(Unsigned, "Bytes of memory that it takes.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    memory_max_bytes: Option<u64> = optional(Unsigned, "Bytes of memory that it may take.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    commands_per_s: Option<u64> = optional(Unsigned, "Commands that clients send it in a second.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    messages_per_s: Option<u64> = optional(Unsigned, "Messages that it sends clients in a second.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    events_noted: Option<u64> = optional(Unsigned, "How many events it has noted since its start.");
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<NodeName> =
        optional(List(&Text, UNBOUNDED), "Nodes that are gone and haven't said that they leave.");
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    round_trips_us: BTreeMap<NodeName, u64> =
        optional(Map(&Unsigned), "Round trips to linked nodes, in microseconds.");
    version: String = required(Text, "Its version.");
    view_hash: String = required(Text, "Nodes that see the same nodes have the same hash.");
    #[serde(default, skip_serializing_if = "Option::is_none")]
    checkup: Option<Box<Diagnostics>> = optional(Json, "What `orbweb doctor` judges.");
}

impl NodeReport {
    /// A row for a node that doesn't answer: its numbers are 0.
    pub fn unresponsive(id: NodeId, client_url: String, link_address: Option<String>) -> Self {
        Self {
            name: id.name,
            incarnation: id.incarnation,
            state: NodeState::Silent,
            serving: ServingState::No,
            client_url,
            link_address,
            slots_owned: 0,
            slots_claiming: 0,
            copies: None,
            copies_set: None,
            slots_under_replicated: 0,
            slots_unrepaired: 0,
            slots_astray: 0,
            missing_values: None,
            changes_uncommitted: 0,
            links: 0,
            link_versions: BTreeMap::new(),
            connections: 0,
            ports: BTreeMap::new(),
            users: None,
            subscriptions: None,
            channels: None,
            uptime_s: 0,
            lived_ms: None,
            data_behind_s: None,
            former_name: None,
            memory_bytes: None,
            memory_max_bytes: None,
            commands_per_s: None,
            messages_per_s: None,
            events_noted: None,
            missing: Vec::new(),
            round_trips_us: BTreeMap::new(),
            version: String::new(),
            view_hash: String::new(),
            checkup: None,
        }
    }
}

/// The stage of a node's life.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// It catches up, and owns nothing yet.
    Joining,
    /// It is in the ring.
    Up,
    /// It hands its slots over.
    Leaving,
    /// Gossip knows it, but it didn't answer when asked for its report: its numbers are 0.
    Silent,
}

/// [`Serving`] as a word.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServingState {
    /// It serves with all copies.
    Full,
    /// It serves alone, with fewer copies.
    Standalone,
    /// It serves with fewer copies.
    Degraded,
    /// It doesn't serve.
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
    /// The owner by this node's view; `None` if the view is empty.
    pub owner: Option<NodeRef>,
    /// The next nodes on the ring.
    pub successors: Vec<NodeRef>,
}

object! {
    /// A [`NodeId`] as JSON.
    pub NodeRef, NODE_REF:
    name: NodeName = required(Text, "Its name.");
    #[serde(with = "hex")]
    incarnation: Incarnation = required(Text, "The number of this start of the node.");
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

/// Incarnations as text: JSON has no 128-bit numbers.
mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use crate::protocol::ids::Incarnation;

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
