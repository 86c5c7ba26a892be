//! Backs up client state, so that workers get `onClose` for the clients of a dead node. Each node sends updates about
//! its clients and their sessions to another node, its backup node. When the node dies, its backup node sends `onClose`
//! to workers: once for each client, and never for a client of a live node. This module does no I/O and reads no clock.
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, SocketAddrV4};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::frame::{BodyFormat, ClientOrigin, ON_CLOSE};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;

mod sender;
mod store;
#[cfg(test)]
mod tests;

pub use sender::BackupSender;
pub use store::{BackupAction, BackupStore};

/// The nodes that serve GatewayWorker applications, according to membership.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cluster {
    /// The live nodes, including this one.
    pub nodes: BTreeMap<Incarnation, ServingNode>,
    /// The nodes whose process is known to have exited.
    pub dead: BTreeSet<Incarnation>,
    /// The PHP gateways that are registered at other nodes and that local workers can reach.
    pub gateways: BTreeSet<SocketAddrV4>,
    /// Whether this node has joined the other nodes, if there are any.
    pub joined: bool,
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
    /// The gateway addresses that the node at `local_address` advertises to workers. Workers on other machines can't
    /// reach a node at a loopback address.
    pub fn addresses(&self, local_address: SocketAddrV4) -> BTreeSet<SocketAddrV4> {
        let nodes = self.nodes.values().map(|node| node.address);
        let nodes = nodes.filter(|it| !it.ip().is_loopback() || local_address.ip().is_loopback());
        nodes.chain(self.gateways.iter().copied()).collect()
    }

    /// The nodes that share an address. Each worker reaches its local node at that address.
    pub fn nodes_at(&self, address: SocketAddrV4) -> BTreeSet<Incarnation> {
        let matching = self.nodes.iter().filter(|(_, node)| node.address == address);
        matching.map(|(node, _)| *node).collect()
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
}

impl ClientBackup {
    pub(super) fn bytes(&self) -> usize {
        2 * size_of::<Self>() + self.session.len()
    }

    /// Encodes `onClose` for this client of the node that workers reach at `node`.
    pub(super) fn close_event(&self, node: SocketAddrV4) -> Bytes {
        let Self { id: client, port, from, ref session } = *self;
        ClientOrigin { node_address: node, port, from, client }.encode_event(
            ON_CLOSE,
            BodyFormat::Raw,
            session,
            b"",
        )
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
}
