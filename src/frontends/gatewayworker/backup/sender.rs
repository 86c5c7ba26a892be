//! The sending side: keeps a node's backup node up to date about its clients.
use std::collections::BTreeSet;
use std::net::SocketAddrV4;

use super::{BackupUpdate, ClientBackup, Cluster};
use crate::resume::Checkpoint;
use orbweb_protocol::ids::Incarnation;

/// Approximate size of the clients in one update.
pub(super) const UPDATE_BYTES: usize = 256 * 1024;

/// Produces the updates that a node sends to its backup node.
#[derive(Debug, Default)]
pub struct BackupSender {
    backup_node: Option<Incarnation>,
    /// Former backup nodes that still store this node's clients.
    former_backups: BTreeSet<Incarnation>,
    changes: Changes,
    /// Whether the backup node has yet to respond to the last update.
    awaiting_response: bool,
}

impl BackupSender {
    /// Selects the backup node for the current membership. `clients` are the local clients.
    pub fn set_cluster(
        &mut self,
        cluster: &Cluster,
        local_node: Incarnation,
        clients: impl Iterator<Item = u32>,
    ) {
        let backup_node = cluster.backup_node(local_node);
        if backup_node != self.backup_node {
            self.former_backups.extend(self.backup_node);
            (self.backup_node, self.awaiting_response) = (backup_node, false);
            match backup_node {
                Some(_) => self.changes.start_full_sync(clients),
                None => self.changes.clients.clear(),
            }
        }
        self.former_backups
            .retain(|node| cluster.nodes.contains_key(node) && Some(*node) != backup_node);
    }

    /// Records that a client has connected, changed its session, or disconnected. Returns whether that makes an update
    /// necessary.
    pub fn mark_dirty(&mut self, client: u32) -> bool {
        self.backup_node.is_some() && self.changes.clients.insert(client)
    }

    /// The same if only a client's checkpoint has changed.
    pub(crate) fn mark_checkpoint(&mut self, client: u32) -> bool {
        self.backup_node.is_some() && self.changes.checkpoints.insert(client)
    }

    /// Completes an update from [`Self::next_update`].
    pub(crate) fn add_checkpoints(
        &mut self,
        update: &mut BackupUpdate,
        lookup: impl Fn(u32) -> Option<Checkpoint>,
    ) {
        let Changes { checkpoints, clients, .. } = &mut self.changes;
        let changed = std::iter::from_fn(|| checkpoints.pop_first())
            .take(UPDATE_BYTES / size_of::<Checkpoint>());
        // The backup of a client with an unsent change may still have another user.
        let changed = changed.filter(|id| !clients.contains(id));
        let ids = update.updated.iter().map(|client| client.id).chain(changed);
        update.checkpoints = ids.filter_map(|id| Some((id, lookup(id)?))).collect();
    }

    /// The next update and its destination; `None` if there is nothing to send. `address` is where workers reach this
    /// node.
    pub fn next_update(
        &mut self,
        address: SocketAddrV4,
        lookup: impl Fn(u32) -> Option<ClientBackup>,
    ) -> Option<(Incarnation, BackupUpdate)> {
        let backup_node = self.backup_node?;
        if let Some(update) = self.changes.next_update(address, lookup) {
            self.awaiting_response = true;
            return Some((backup_node, update));
        }
        // Former backup nodes are reset only after that, so that some node has a complete backup at all times.
        let former = *self.former_backups.first()?;
        let (generation, removed, updated) = (self.changes.generation, Vec::new(), Vec::new());
        Some((
            former,
            BackupUpdate {
                node_address: address,
                generation,
                reset: true,
                complete: false,
                removed,
                updated,
                checkpoints: Vec::new(),
            },
        ))
    }

    /// Whether the backup node is up to date, or there is none.
    pub fn is_synced(&self) -> bool {
        let up_to_date =
            !self.changes.reset && self.changes.clients.is_empty() && !self.awaiting_response;
        up_to_date || self.backup_node.is_none()
    }

    /// Records whether a node has accepted its update.
    pub fn handle_response(
        &mut self,
        node: Incarnation,
        accepted: bool,
        clients: impl Iterator<Item = u32>,
    ) {
        self.awaiting_response &= self.backup_node != Some(node);
        match accepted {
            true if self.backup_node != Some(node) => _ = self.former_backups.remove(&node),
            false if self.backup_node == Some(node) => self.changes.start_full_sync(clients),
            _ => {}
        }
    }
}

/// The clients whose current state hasn't been sent.
#[derive(Debug, Default)]
struct Changes {
    /// How many full syncs have been started.
    generation: u64,
    /// Whether the next update starts a full sync.
    reset: bool,
    clients: BTreeSet<u32>,
    checkpoints: BTreeSet<u32>,
}

impl Changes {
    /// Starts over for a new backup node, or for one that has missed an update.
    fn start_full_sync(&mut self, clients: impl Iterator<Item = u32>) {
        *self = Self {
            generation: self.generation + 1,
            reset: true,
            clients: clients.collect(),
            checkpoints: BTreeSet::new(),
        };
    }

    /// The next update; `None` if everything has been sent.
    fn next_update(
        &mut self,
        node: SocketAddrV4,
        lookup: impl Fn(u32) -> Option<ClientBackup>,
    ) -> Option<BackupUpdate> {
        if !self.reset && self.clients.is_empty() && self.checkpoints.is_empty() {
            return None;
        }
        let reset = std::mem::take(&mut self.reset);
        let (mut removed, mut updated, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < UPDATE_BYTES
            && let Some(client) = self.clients.pop_first()
        {
            match lookup(client) {
                Some(client_backup) => {
                    bytes += client_backup.bytes();
                    updated.push(client_backup);
                }
                None => {
                    bytes += size_of::<u32>();
                    removed.push(client);
                }
            }
        }
        Some(BackupUpdate {
            node_address: node,
            generation: self.generation,
            reset,
            complete: self.clients.is_empty(),
            removed,
            updated,
            checkpoints: Vec::new(),
        })
    }
}
