//! `onClose` for the clients of a dead node. Each node tells another one, its keeper, who its clients are and what their
//! sessions hold. When the node has died, its keeper has workers told that these clients are gone: once for each, and never
//! for a client of a living node. Decides without sockets and clocks.
use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, SocketAddrV4};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::frame::{BodyFormat, ClientOrigin, ON_CLOSE};
use crate::protocol::channel::Channel;
use crate::protocol::ids::Incarnation;

mod reporter;
mod store;
#[cfg(test)]
mod tests;

pub use reporter::BackupReporter;
pub use store::{BackupAction, BackupStore};

/// The nodes that serve applications of GatewayWorker, as membership sees them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cluster {
    /// The live ones, this node included.
    pub nodes: BTreeMap<Incarnation, ServingNode>,
    /// Those whose process is known to be gone.
    pub dead: BTreeSet<Incarnation>,
    /// The gateways in PHP that are registered at other nodes, as far as workers here can reach them.
    pub gateways: BTreeSet<SocketAddrV4>,
    /// Whether this node has found the others, if there are any.
    pub joined: bool,
}

/// A node that serves applications of GatewayWorker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServingNode {
    /// The address at which workers reach it.
    pub address: SocketAddrV4,
    /// Whether it closes its clients by itself, because it leaves.
    pub is_draining: bool,
}

impl Cluster {
    /// The addresses that workers are told by a node with the address `here`. Workers on other machines can't reach a
    /// node at an address such as 127.0.0.1.
    pub fn addresses(&self, local_address: SocketAddrV4) -> BTreeSet<SocketAddrV4> {
        let nodes = self.nodes.values().map(|node| node.address);
        let nodes = nodes.filter(|it| !it.ip().is_loopback() || local_address.ip().is_loopback());
        nodes.chain(self.gateways.iter().copied()).collect()
    }

    /// The nodes that workers reach at an address, each beside its own ones.
    pub fn nodes_at(&self, address: SocketAddrV4) -> BTreeSet<Incarnation> {
        let matching = self.nodes.iter().filter(|(_, node)| node.address == address);
        matching.map(|(node, _)| *node).collect()
    }

    /// The node to which `local_node` tells its clients: the next one in the order of their addresses.
    pub fn backup_node(&self, local_node: Incarnation) -> Option<Incarnation> {
        let own_key = (self.nodes.get(&local_node)?.address, local_node);
        let others = self.nodes.iter().filter(|(node, it)| **node != local_node && !it.is_draining);
        let keys = others.map(|(node, it)| (it.address, *node));
        keys.min_by_key(|key| (*key < own_key, *key)).map(|(_, node)| node)
    }

    /// The address to which PHP sends the messages that are also published in a channel. All nodes name the same one.
    /// When a node comes or goes, only its own channels get another.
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

/// A client as its node's keeper knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientBackup {
    /// Its number.
    pub id: u32,
    /// The port to which it connected.
    pub port: u16,
    /// Its own address.
    pub from: SocketAddr,
    /// The last session that a worker wrote for it.
    pub session: Bytes,
}

impl ClientBackup {
    pub(super) fn bytes(&self) -> usize {
        2 * size_of::<Self>() + self.session.len()
    }

    /// `onClose` for a client of the node that workers reach at this address.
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

/// A node's report to its keeper.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    /// The address at which workers reach the sender.
    pub node_address: SocketAddrV4,
    /// Counts how often the sender has told everything anew.
    pub generation: u64,
    /// Whether the keeper is to forget everything that it was told before.
    pub reset: bool,
    /// Whether the keeper now knows all clients.
    pub complete: bool,
    /// Clients that are gone.
    pub removed: Vec<u32>,
    /// Clients that have come, or have another session.
    pub updated: Vec<ClientBackup>,
}
