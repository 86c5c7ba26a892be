//! An in-memory network of nodes. Gossip and injected link failures determine which links the nodes have.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use crate::{GossipMessage, MemberState, Membership, MembershipConfig, Snapshot};
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::reachability::ProbeResult;

#[derive(Clone, Default)]
struct Network {
    nodes: BTreeMap<SocketAddr, (NodeId, mpsc::Sender<GossipMessage>)>,
    cut_links: BTreeSet<(SocketAddr, SocketAddr)>,
}

impl Network {
    fn reaches(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let known = self.nodes.contains_key(&from) && self.nodes.contains_key(&to);
        known && !self.cut_links.contains(&(from.min(to), from.max(to)))
    }
}

pub(super) struct Node {
    pub(super) membership: Membership,
    address: SocketAddr,
    probe_results: mpsc::Sender<ProbeResult>,
}

/// A cluster whose node names are single letters.
#[derive(Default)]
pub(super) struct TestCluster {
    network: watch::Sender<Network>,
    nodes: BTreeMap<char, Node>,
    starts: u64,
}

pub(super) fn address_of(name: char) -> SocketAddr {
    ([127, 0, 0, name as u8], 7400).into()
}

pub(super) fn view(snapshot: &Snapshot) -> String {
    snapshot.view.members().iter().map(|m| m.id.name.as_str()).collect()
}

pub(super) fn members(snapshot: &Snapshot) -> String {
    snapshot.members.iter().map(|m| m.id.name.as_str()).collect()
}

impl TestCluster {
    /// Starts these nodes at the same moment; each has all the others as seeds.
    pub(super) fn start_all(&mut self, names: &str) {
        for name in names.chars() {
            self.start(name, names);
        }
    }

    pub(super) fn start(&mut self, name: char, seeds: &str) {
        self.start_at(name, address_of(name), seeds);
    }

    pub(super) fn start_at(&mut self, name: char, address: SocketAddr, seeds: &str) {
        let seeds = seeds.chars().map(|seed| address_of(seed).to_string()).collect();
        self.start_with(name, address, |config| config.seeds = seeds);
    }

    pub(super) fn start_with(
        &mut self,
        name: char,
        address: SocketAddr,
        configure: impl FnOnce(&mut MembershipConfig),
    ) {
        self.starts += 1;
        let incarnation = Incarnation(u128::from(self.starts) << 64);
        let id = NodeId { name: name.to_string().parse().unwrap(), incarnation };
        let mut config = MembershipConfig::new(id.clone(), self.starts, address);
        configure(&mut config);
        let (gossip_out, sent) = mpsc::channel(64);
        let (mailbox, gossip_in) = mpsc::channel(64);
        let (linked, links) = watch::channel(Vec::new());
        let (probe_results, probe_rx) = mpsc::channel(4);
        let membership = Membership::start(config, gossip_out, gossip_in, links, probe_rx).unwrap();
        self.network.send_modify(|network| {
            network.nodes.insert(address, (id, mailbox));
        });
        tokio::spawn(forward_gossip(address, sent, self.network.subscribe()));
        let state = membership.state.clone();
        tokio::spawn(maintain_links(
            address,
            membership.snapshots(),
            self.network.subscribe(),
            linked,
            state,
        ));
        self.nodes.insert(name, Node { membership, address, probe_results });
    }

    /// Kills a node without announcing that it leaves.
    pub(super) fn kill(&mut self, name: char) {
        if let Some(node) = self.nodes.remove(&name) {
            self.network.send_modify(|network| {
                network.nodes.remove(&node.address);
            });
        }
    }

    /// Delivers a gossip message to a node, with the node itself as the sender.
    pub(super) fn inject_gossip(&self, name: char, bytes: Bytes) {
        let address = self.node(name).address;
        let mailbox = self.network.borrow().nodes[&address].1.clone();
        mailbox.try_send((address, bytes)).unwrap();
    }

    /// Delivers a probe result about another node to a node.
    pub(super) fn inject_probe_result(&self, name: char, result: ProbeResult) {
        self.node(name).probe_results.try_send(result).unwrap();
    }

    pub(super) fn cut_link(&self, one: char, other: char) {
        let (one, other) = (self.node(one).address, self.node(other).address);
        self.network.send_modify(|network| {
            network.cut_links.insert((one.min(other), one.max(other)));
        });
    }

    pub(super) fn heal(&self) {
        self.network.send_modify(|network| network.cut_links.clear());
    }

    pub(super) fn node(&self, name: char) -> &Node {
        &self.nodes[&name]
    }

    pub(super) fn snapshot(&self, name: char) -> Snapshot {
        self.node(name).membership.snapshots().borrow().as_ref().clone()
    }

    /// The snapshots of all nodes, in order of their names.
    pub(super) fn snapshots(&self) -> Vec<Snapshot> {
        self.nodes.keys().map(|&name| self.snapshot(name)).collect()
    }

    pub(super) async fn wait_for(&self, name: char, predicate: impl Fn(&Snapshot) -> bool) {
        let mut snapshots = self.node(name).membership.snapshots();
        let result = timeout(Duration::from_secs(100), snapshots.wait_for(|s| predicate(s))).await;
        assert!(
            result.is_ok_and(|result| result.is_ok()),
            "{name} sees {:#?}",
            self.snapshot(name)
        );
    }

    /// Waits until all nodes have this view at the same time, and returns how long it took.
    pub(super) async fn wait_for_view(&self, names: &str) -> Duration {
        let start = Instant::now();
        while self.snapshots().iter().any(|snapshot| view(snapshot) != names) {
            for &name in self.nodes.keys() {
                self.wait_for(name, |snapshot| view(snapshot) == names).await;
            }
        }
        start.elapsed()
    }
}

async fn forward_gossip(
    from: SocketAddr,
    mut sent: mpsc::Receiver<GossipMessage>,
    network: watch::Receiver<Network>,
) {
    while let Some((to, bytes)) = sent.recv().await {
        tokio::time::sleep(Duration::from_micros(300)).await;
        let network = network.borrow();
        if network.reaches(from, to) {
            // A full mailbox drops the message, as a link does.
            let _ = network.nodes[&to].1.try_send((from, bytes));
        }
    }
}

/// Links a node with the peers that gossip reports. The node turns `up` with its first link, like a node that has no
/// data to catch up on.
async fn maintain_links(
    me: SocketAddr,
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    mut network: watch::Receiver<Network>,
    linked: watch::Sender<Vec<NodeId>>,
    state: Arc<watch::Sender<MemberState>>,
) {
    loop {
        let links: Vec<NodeId> = {
            let network = network.borrow_and_update();
            let targets = &snapshots.borrow_and_update().dial_targets;
            let reached = targets.iter().filter(|target| network.reaches(me, target.address));
            let peers = reached.map(|target| (network.nodes[&target.address].0.clone(), target));
            let same = peers.filter(|(peer, target)| target.id.as_ref() == Some(peer));
            same.map(|(peer, _)| peer).collect()
        };
        if !links.is_empty() {
            crate::metadata::advance_state(&state, MemberState::Up);
        }
        linked.send_if_modified(|linked| {
            let changed = *linked != links;
            *linked = links;
            changed
        });
        tokio::select! {
            changed = snapshots.changed() => if changed.is_err() { return },
            _ = network.changed() => {}
        }
    }
}
