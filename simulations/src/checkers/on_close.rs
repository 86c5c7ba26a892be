//! I13 for GatewayWorker's backup nodes: after a node has died, one node takes on the `onClose` of each of its clients,
//! and none that of a client of a live node. [`super::php_application`] checks which of these events workers get.
//!
//! Exempt are changes that had not reached the backup node when the node died, and cases in which the backup node is
//! itself dead or unreachable.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_protocol::ids::Incarnation;

/// Tracks the lifetime of every client, and the close events that workers received for it.
#[derive(Default)]
pub(crate) struct OnCloseChecker {
    clients: BTreeMap<u32, ClientRecord>,
    /// For each node: its backup node, and the time up to which the backup is complete.
    backups: BTreeMap<Incarnation, (Incarnation, u64)>,
    dead: BTreeSet<Incarnation>,
    /// Unreachable nodes, and until when.
    unreachable: BTreeMap<Incarnation, u64>,
    /// Nodes that were unreachable for so long that others may have declared them dead.
    suspected: BTreeSet<Incarnation>,
}

struct ClientRecord {
    node: Incarnation,
    connected_at: u64,
    /// When the node closed the connection and notified a worker itself.
    closed_at: Option<u64>,
    /// The backup nodes that sent a close event to a worker.
    reported_by: Vec<Incarnation>,
}

impl OnCloseChecker {
    pub(crate) fn record_connect(&mut self, client: u32, node: Incarnation, now: u64) {
        self.clients.insert(
            client,
            ClientRecord { node, connected_at: now, closed_at: None, reported_by: Vec::new() },
        );
    }

    pub(crate) fn record_close(&mut self, client: u32, now: u64) {
        if let Some(record) = self.clients.get_mut(&client) {
            record.closed_at = Some(now);
        }
    }

    /// Records that a backup node has all clients of `node` as they were at time `at`.
    pub(crate) fn record_backup(&mut self, node: Incarnation, backup_node: Incarnation, at: u64) {
        self.backups.insert(node, (backup_node, at));
    }

    /// Records that `from` lets `to` send the close events for a dead node.
    pub(crate) fn hand_over(&mut self, dead: Incarnation, from: Incarnation, to: Incarnation) {
        if let Some((backup_node, _)) = self.backups.get_mut(&dead).filter(|(it, _)| *it == from) {
            *backup_node = to;
        }

        // The request for this may have outlived its sender.
        if self.dead.contains(&to) {
            self.discard_backups(to);
        }
    }

    pub(crate) fn backup_node(&self, node: Incarnation) -> Option<Incarnation> {
        self.backups.get(&node).map(|(backup_node, _)| *backup_node)
    }

    pub(crate) fn mark_suspected(&mut self, node: Incarnation) {
        self.suspected.insert(node);
    }

    /// Records that a node has exited.
    pub(crate) fn mark_dead(&mut self, node: Incarnation) {
        self.dead.insert(node);
        self.mark_unreachable(node, u64::MAX);
    }

    /// Records that a node is unreachable for a while.
    pub(crate) fn mark_unreachable(&mut self, node: Incarnation, until: u64) {
        self.unreachable.insert(node, until);
        self.discard_backups(node);
    }

    /// Stops relying on the backups that this node stores.
    pub(crate) fn discard_backups(&mut self, backup_node: Incarnation) {
        self.backups.retain(|_, (it, _)| *it != backup_node);
    }

    /// Checks a close event that a backup node sends to a worker.
    pub(crate) fn check_close_event(
        &mut self,
        reporter: Incarnation,
        client: u32,
        now: u64,
    ) -> anyhow::Result<()> {
        let Some(record) = self.clients.get_mut(&client) else {
            anyhow::bail!("I13: a worker got a close event for the unknown client {client}");
        };
        if self.suspected.contains(&record.node) {
            return Ok(());
        }
        ensure!(
            self.dead.contains(&record.node),
            "I13: a worker got a close event for client {client}, but its node {:?} is alive",
            record.node
        );
        let is_reachable =
            |it: &Incarnation| self.unreachable.get(it).is_none_or(|until| *until < now);
        let earlier =
            record.reported_by.iter().find(|it| is_reachable(it) && is_reachable(&reporter));
        ensure!(
            earlier.is_none(),
            "I13: {reporter:?} sent a close event for client {client}, and {earlier:?} had already sent one"
        );
        record.reported_by.push(reporter);
        let backup =
            self.backups.get(&record.node).filter(|(backup_node, _)| *backup_node == reporter);
        ensure!(
            record
                .closed_at
                .is_none_or(|closed_at| backup.is_none_or(|(_, backup)| closed_at >= *backup)),
            "I13: a worker got a second close event for client {client}, which closed at {:?}; the backup was {backup:?}",
            record.closed_at
        );
        Ok(())
    }

    /// Runs the final check. Call it after the cluster has settled.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        for (client, ClientRecord { node, connected_at, closed_at, reported_by }) in &self.clients {
            let backup = self.backups.get(node).filter(|_| self.dead.contains(node));
            let Some((backup_node, backup)) = backup.filter(|_| !self.suspected.contains(node))
            else {
                continue;
            };
            ensure!(
                closed_at.is_some() || connected_at >= backup || !reported_by.is_empty(),
                "I13: no worker got a close event for client {client} of the dead node {node:?}, though {backup_node:?} had its backup"
            );
        }
        Ok(())
    }
}
