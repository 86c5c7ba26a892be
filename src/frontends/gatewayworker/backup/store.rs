//! The backup node's side: it stores the clients of other nodes. When one of these nodes dies, it requests votes
//! from all other nodes before it sends `onClose`, because two nodes may briefly have backups of the same clients.
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddrV4;
use std::time::Duration;

use tokio::time::Instant;

use super::{BackupUpdate, ClientBackup, Cluster};
use crate::mutant::{Rule, is_disabled};
use crate::resume::Checkpoint;
use crate::roster::{FAILURE_TIMEOUT, Roster, Standing};
use orbweb_protocol::ids::Incarnation;

/// Delay between the death of a node and `onClose` for its clients. It lets all workers learn that the node is gone:
/// code in `onClose` may query all gateways, which fails if one of them is dead.
const CLOSE_EVENT_DELAY: Duration = Duration::from_secs(1);
/// An interval this long between two polls means that this node was stalled, so its knowledge of other nodes is stale.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);
/// Maximum number of handled dead nodes to remember. Their last updates can arrive only moments after their death.
const HANDLED_MAX: usize = 1_000;

/// Stores the client backups of other nodes, and decides when to send `onClose` for them.
#[derive(Debug, Default)]
pub struct BackupStore {
    nodes: BTreeMap<Incarnation, NodeBackup>,
    last_poll: Option<Instant>,
    dead_nodes: BTreeMap<Incarnation, DeadNode>,
    /// The most recent dead nodes for whose clients this node has sent `onClose`, or doesn't need to.
    handled: VecDeque<Incarnation>,
}

/// The backup of one node's clients.
#[derive(Debug)]
struct NodeBackup {
    address: SocketAddrV4,
    /// See [`BackupUpdate::generation`].
    generation: u64,
    /// Whether the full sync has finished, so that the backup has all clients.
    complete: bool,
    clients: BTreeMap<u32, ClientBackup>,
    checkpoints: BTreeMap<u32, Checkpoint>,
    /// The memory that the clients use.
    bytes: usize,
    /// Whether the node was draining when it was last seen.
    is_draining: bool,
    unreachable_since: Option<Instant>,
}

/// A dead node for whose clients `onClose` is still to be sent.
#[derive(Debug)]
struct DeadNode {
    backup: NodeBackup,
    since: Instant,
    /// The nodes that have voted for this node to send `onClose`.
    votes: BTreeSet<Incarnation>,
}

/// The next action for a dead node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupAction {
    /// Nothing yet.
    Wait,
    /// Request votes from these nodes. The number is the generation of this node's backup.
    RequestVotes(Vec<Incarnation>, u64),
    /// Send workers `onClose` for these clients. The address is where workers reached the dead node.
    SendCloseEvents(SocketAddrV4, Vec<ClientBackup>),
}

impl BackupStore {
    /// Applies a node's update. Returns false if the node must start a full sync.
    pub fn handle_update(&mut self, from: Incarnation, update: BackupUpdate) -> bool {
        let BackupUpdate {
            node_address: node,
            generation,
            reset,
            complete,
            removed,
            updated,
            checkpoints,
        } = update;
        // The update arrived after its sender was declared dead.
        if self.dead_nodes.contains_key(&from) || self.handled.contains(&from) {
            return false;
        }
        if reset {
            let fresh = NodeBackup {
                address: node,
                generation,
                complete: false,
                clients: BTreeMap::new(),
                checkpoints: BTreeMap::new(),
                bytes: 0,
                is_draining: false,
                unreachable_since: None,
            };
            self.nodes.insert(from, fresh);
        }
        let Some(backup) = self.nodes.get_mut(&from) else { return false };
        backup.complete |= complete;
        for client in removed {
            backup.checkpoints.remove(&client);
            backup.bytes -=
                backup.clients.remove(&client).map_or(0, |client_backup| client_backup.bytes());
        }
        for client_backup in updated {
            backup.checkpoints.remove(&client_backup.id);
            backup.bytes += client_backup.bytes();
            backup.bytes -=
                backup.clients.insert(client_backup.id, client_backup).map_or(0, |it| it.bytes());
        }
        backup
            .checkpoints
            .extend(checkpoints.into_iter().filter(|(id, _)| backup.clients.contains_key(id)));
        true
    }

    /// The memory that all backups use.
    pub fn bytes(&self) -> usize {
        let dead_node = self.dead_nodes.values().map(|dead_node| &dead_node.backup);
        self.nodes
            .values()
            .chain(dead_node)
            .map(|backup| backup.bytes + 2 * backup.checkpoints.len() * size_of::<Checkpoint>())
            .sum()
    }

    /// Detects dead nodes, and returns the next action for each. Call it several times a second.
    pub fn poll(
        &mut self,
        roster: &Roster,
        local_node: Incarnation,
        now: Instant,
    ) -> Vec<(Incarnation, BackupAction)> {
        let cluster = roster.cluster();
        let last_poll = self.last_poll.replace(now);
        let was_stalled = last_poll.is_some_and(|it| now.duration_since(it) >= STALL_THRESHOLD);
        // In both cases, the fault is probably this node's. The timeouts start again when it is over.
        if was_stalled || cluster.must_not_report() {
            for backup in self.nodes.values_mut() {
                backup.unreachable_since = None;
            }
            for dead_node in self.dead_nodes.values_mut() {
                dead_node.since = now;
                dead_node.votes.clear();
            }
        }
        // Nodes that were only unreachable for a long time are back, or this node was the unreachable one.
        self.handled.retain(|node| !cluster.nodes.contains_key(node));
        let recovered = self.dead_nodes.extract_if(.., |node, _| cluster.nodes.contains_key(node));
        self.nodes.extend(recovered.map(|(node, DeadNode { backup, .. })| (node, backup)));
        let dead: Vec<Incarnation> = self
            .nodes
            .iter_mut()
            .filter_map(|(node, backup)| backup.check_dead(*node, cluster, now))
            .collect();
        for node in dead {
            // If this backup is incomplete, another node has a complete one.
            let Some(backup) = self.nodes.remove(&node).filter(|backup| backup.complete) else {
                continue;
            };
            if backup.is_draining && backup.clients.is_empty() {
                // The node has closed its clients itself, and sent an update about that.
                self.mark_handled(node);
            } else {
                self.dead_nodes
                    .insert(node, DeadNode { backup, since: now, votes: BTreeSet::new() });
            }
        }
        let nodes: Vec<Incarnation> = self.dead_nodes.keys().copied().collect();
        nodes
            .into_iter()
            .filter_map(|node| Some((node, self.next_action(node, roster, local_node, now)?)))
            .collect()
    }

    /// The clients of a node that a login can continue. An incomplete backup has none: it may lack a user's second tab.
    pub(crate) fn resumable(
        &self,
        node: Incarnation,
    ) -> impl Iterator<Item = (&ClientBackup, Checkpoint)> {
        let backup = self.nodes.get(&node).filter(|backup| backup.complete);
        backup
            .into_iter()
            .flat_map(|backup| backup.checkpoints.iter().map(|(id, it)| (&backup.clients[id], *it)))
    }

    fn next_action(
        &mut self,
        dead: Incarnation,
        roster: &Roster,
        local_node: Incarnation,
        now: Instant,
    ) -> Option<BackupAction> {
        let dead_node = self.dead_nodes.get_mut(&dead)?;
        if now.duration_since(dead_node.since) < CLOSE_EVENT_DELAY {
            return Some(BackupAction::Wait);
        }

        // A suspected node may have a newer backup, whose clients would get no `onClose` after this node's report.
        let voters = roster.nodes(Standing::Suspected).map(|(node, _)| node);
        let pending: Vec<_> = voters
            .filter(|node| ![local_node, dead].contains(node) && !dead_node.votes.contains(node))
            .collect();
        if !pending.is_empty() && !is_disabled(Rule::OneNodeReportsLostClients) {
            return Some(BackupAction::RequestVotes(pending, dead_node.backup.generation));
        }

        let DeadNode { backup, .. } = self.dead_nodes.remove(&dead)?;
        self.mark_handled(dead);
        Some(BackupAction::SendCloseEvents(backup.address, backup.clients.into_values().collect()))
    }

    fn mark_handled(&mut self, dead: Incarnation) {
        self.handled.push_back(dead);
        if self.handled.len() > HANDLED_MAX {
            self.handled.pop_front();
        }
    }

    /// Returns whether another node may send `onClose` for the clients of a dead node. If two nodes have a backup, the
    /// newer one wins. `generation` is that of the requester's backup.
    pub fn handle_vote_request(&mut self, dead: Incarnation, generation: u64) -> bool {
        let backup =
            self.nodes.get(&dead).or(self.dead_nodes.get(&dead).map(|dead_node| &dead_node.backup));
        let has_newer_backup =
            backup.is_some_and(|backup| backup.complete && backup.generation > generation);
        if self.handled.contains(&dead) || has_newer_backup {
            return false;
        }
        self.nodes.remove(&dead);
        self.dead_nodes.remove(&dead);
        true
    }

    /// Records the response to a vote request. A node that refuses has sent `onClose` itself, or will do so.
    pub fn handle_vote(
        &mut self,
        node: Incarnation,
        dead: Incarnation,
        generation: u64,
        is_granted: bool,
    ) {
        // A late refusal of an earlier backup would discard the newest one, and no node would send `onClose`.
        let dead_node = self.dead_nodes.get_mut(&dead);
        let Some(dead_node) = dead_node.filter(|it| it.backup.generation == generation) else {
            return;
        };

        if is_granted {
            dead_node.votes.insert(node);
        } else {
            self.dead_nodes.remove(&dead);
        }
    }
}

impl NodeBackup {
    /// Returns the node if it has died.
    fn check_dead(
        &mut self,
        node: Incarnation,
        cluster: &Cluster,
        now: Instant,
    ) -> Option<Incarnation> {
        if let Some(seen) = cluster.nodes.get(&node) {
            (self.is_draining, self.unreachable_since) = (seen.is_draining, None);
            return None;
        }
        let since = *self.unreachable_since.get_or_insert(now);
        let timed_out = now.duration_since(since) >= FAILURE_TIMEOUT;
        (timed_out || cluster.dead.contains(&node)).then_some(node)
    }
}
