//! Backs up client state, so that workers get `onClose` for the clients of a dead node. Each node sends updates about
//! its clients and their sessions to another node, its backup node. When the node dies, its backup node sends `onClose`
//! to workers, under the conditions that [`CloseReports`] describes. This module does no I/O and reads no clock.
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, SocketAddrV4};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::frame::{BodyFormat, ClientOrigin, ON_CLOSE};
use crate::mutant::{Rule, is_disabled};
use crate::resume::Checkpoint;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, NodeName};

mod notices;
mod report_message;
mod reports;
mod sender;
mod store;
#[cfg(test)]
mod tests;

pub use report_message::{CloseBatch, ReportMessage};
pub use reports::{CloseReports, ReportHost};
pub use sender::BackupSender;
pub use store::{BackupAction, BackupStore};

/// The nodes that serve GatewayWorker applications, according to membership.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cluster {
    /// The live nodes, including this one.
    pub nodes: BTreeMap<Incarnation, ServingNode>,
    /// The names of the live nodes. A restarted node has the name of its predecessor.
    pub names: BTreeMap<Incarnation, NodeName>,
    /// The nodes whose process is known to have exited.
    pub dead: BTreeSet<Incarnation>,
    /// The members on this node's disk that it hasn't met since it started.
    pub unmet: BTreeSet<NodeName>,
    /// The PHP gateways that are registered at other nodes and that local workers can reach, each with its node.
    pub gateways: BTreeMap<SocketAddrV4, Incarnation>,
    /// Whether this node has joined the other nodes, if there are any.
    pub joined: bool,
    /// Whether `partition = "majority"` is set and this node sees no majority.
    pub in_minority: bool,
}

/// A node that serves GatewayWorker applications.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServingNode {
    /// The address at which workers reach it.
    pub address: SocketAddrV4,
    /// Whether it is draining, and so closes its clients itself.
    pub is_draining: bool,
}

impl Cluster {
    /// The nodes that share an address. Each worker reaches its local node at that address.
    pub fn nodes_at(&self, address: SocketAddrV4) -> BTreeSet<Incarnation> {
        let matching = self.nodes.iter().filter(|(_, node)| node.address == address);
        matching.map(|(node, _)| *node).collect()
    }

    /// Whether this node must send no `onClose` for the clients of other nodes.
    fn must_not_report(&self) -> bool {
        self.in_minority && !is_disabled(Rule::MinorityReportsNobody)
    }

    /// The node to which `local_node` sends its updates: the next one in address order.
    pub fn backup_node(&self, local_node: Incarnation) -> Option<Incarnation> {
        let own_key = (self.nodes.get(&local_node)?.address, local_node);
        let others = self.nodes.iter().filter(|(node, it)| **node != local_node && !it.is_draining);
        let keys = others.map(|(node, it)| (it.address, *node));
        keys.min_by_key(|key| (*key < own_key, *key)).map(|(_, node)| node)
    }

    /// The address whose node publishes the messages from PHP to a channel. All nodes compute the same one, by
    /// rendezvous hashing: when a node joins or leaves, only its own channels move.
    pub(super) fn publisher(&self, channel: &Channel) -> Option<SocketAddrV4> {
        let name = channel.as_str().as_bytes();
        let score = |address: SocketAddrV4| {
            let seed = u64::from(address.ip().to_bits()) << 16 | u64::from(address.port());
            xxh3_64_with_seed(name, seed)
        };
        let addresses =
            self.nodes.values().map(|it| (it.is_draining, score(it.address), it.address));
        addresses.min().map(|(.., address)| address)
    }
}

/// The state that a backup node stores for a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientBackup {
    /// The client's ID.
    pub id: u32,
    /// The port to which it connected.
    pub port: u16,
    /// Its remote address.
    pub from: SocketAddr,
    /// The last session (PHP's serialized `$_SESSION`) that a worker wrote for it.
    pub session: Bytes,
    /// What a worker has bound to it.
    pub bindings: ClientBindings,
}

/// The user and the worker of a client. They decide whether `onClose` is safe after its node has failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientBindings {
    /// The uid that a worker has bound to it.
    pub user: Option<Bytes>,
    /// The worker that got its last event.
    pub worker: Option<WorkerRef>,
    /// Its groups, if its user's next client gets them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<Bytes>,
}

/// Identifies a client's worker to other nodes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WorkerRef {
    /// The worker of this name, which is connected to the client's node.
    Named(String),
    /// The worker that this peer gateway has chosen.
    AtPeer(Incarnation),
}

impl ClientBackup {
    pub(super) fn bytes(&self) -> usize {
        let name_bytes = match self.worker() {
            Some(WorkerRef::Named(name)) => name.len(),
            Some(WorkerRef::AtPeer(_)) | None => 0,
        };
        let group_bytes: usize =
            self.groups().iter().map(|group| size_of::<Bytes>() + group.len()).sum();
        2 * size_of::<Self>()
            + self.session.len()
            + self.user().map_or(0, Bytes::len)
            + name_bytes
            + group_bytes
    }

    pub(super) fn groups(&self) -> &[Bytes] {
        &self.bindings.groups
    }

    /// `None` if it has no uid.
    pub fn user(&self) -> Option<&Bytes> {
        self.bindings.user.as_ref()
    }

    /// `None` if it has no worker.
    pub fn worker(&self) -> Option<&WorkerRef> {
        self.bindings.worker.as_ref()
    }

    /// The header fields of its events. `node` is where workers reach its node.
    pub(super) fn origin(&self, node: SocketAddrV4) -> ClientOrigin {
        ClientOrigin { node_address: node, port: self.port, from: self.from, client: self.id }
    }

    /// Encodes `onClose` for this client of the node that workers reach at `node`.
    pub(super) fn close_event(&self, node: SocketAddrV4) -> Bytes {
        self.origin(node).encode_event(ON_CLOSE, BodyFormat::Raw, &self.session, b"")
    }
}

/// A node's update to its backup node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupUpdate {
    /// The address at which workers reach the sender.
    pub node_address: SocketAddrV4,
    /// Counts how often the sender has started a full sync.
    pub generation: u64,
    /// Whether this update starts a full sync, so that the backup node must discard all earlier updates.
    pub reset: bool,
    /// Whether the backup node knows all clients after this update.
    pub complete: bool,
    /// Clients that have disconnected.
    pub removed: Vec<u32>,
    /// Clients that have connected, or whose session has changed.
    pub updated: Vec<ClientBackup>,
    /// Those of the updated clients that can be continued, and of other clients that have confirmed messages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) checkpoints: Vec<(u32, Checkpoint)>,
}
