//! I13 for applications of GatewayWorker: when a node has died, workers hear once of each of its clients that it is gone,
//! and never so of a client that is there. Let off is what a node's keeper couldn't know yet when the node died, and a keeper that
//! is dead or silent itself.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb::protocol::ids::Incarnation;

/// The lives of all clients, and what workers heard of their ends.
#[derive(Default)]
pub(crate) struct OnCloseChecker {
    clients: BTreeMap<u32, ClientRecord>,
    /// How far the keeper of each node knows its clients: the keeper, and the time.
    backups: BTreeMap<Incarnation, (Incarnation, u64)>,
    dead: BTreeSet<Incarnation>,
    /// Nodes that others can't ask, and until when.
    unreachable: BTreeMap<Incarnation, u64>,
    /// Nodes that were silent for so long that others may have taken them for dead.
    suspected: BTreeSet<Incarnation>,
}

struct ClientRecord {
    node: Incarnation,
    connected_at: u64,
    /// When the node closed the connection and told a worker so itself.
    closed_at: Option<u64>,
    /// The nodes that had a worker told.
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

    /// A keeper now knows all clients of a node as they were at that time.
    pub(crate) fn record_backup(&mut self, node: Incarnation, backup_node: Incarnation, at: u64) {
        self.backups.insert(node, (backup_node, at));
    }

    /// One node leaves it to another to tell of a dead one.
    pub(crate) fn hand_over(&mut self, dead: Incarnation, from: Incarnation, to: Incarnation) {
        if let Some((backup_node, _)) = self.backups.get_mut(&dead).filter(|(it, _)| *it == from) {
            *backup_node = to;
        }
    }

    pub(crate) fn backup_node(&self, node: Incarnation) -> Option<Incarnation> {
        self.backups.get(&node).map(|(backup_node, _)| *backup_node)
    }

    pub(crate) fn mark_suspected(&mut self, node: Incarnation) {
        self.suspected.insert(node);
    }

    /// A node has ended.
    pub(crate) fn mark_dead(&mut self, node: Incarnation) {
        self.dead.insert(node);
        self.mark_unreachable(node, u64::MAX);
    }

    /// The others can't reach a node for a while.
    pub(crate) fn mark_unreachable(&mut self, node: Incarnation, until: u64) {
        self.unreachable.insert(node, until);
        self.discard_backups(node);
    }

    /// The knowledge of a keeper doesn't count any more.
    pub(crate) fn discard_backups(&mut self, backup_node: Incarnation) {
        self.backups.retain(|_, (it, _)| *it != backup_node);
    }

    /// A keeper has a worker told that a client is gone.
    pub(crate) fn check_close_event(
        &mut self,
        reporter: Incarnation,
        client: u32,
        now: u64,
    ) -> anyhow::Result<()> {
        let Some(record) = self.clients.get_mut(&client) else {
            anyhow::bail!("I13: a worker hears of the end of client {client}, which nobody had");
        };
        if self.suspected.contains(&record.node) {
            return Ok(());
        }
        ensure!(
            self.dead.contains(&record.node),
            "I13: a worker hears that client {client} is gone, and its node {:?} lives",
            record.node
        );
        let earlier = record
            .reported_by
            .iter()
            .find(|it| self.unreachable.get(it).is_none_or(|until| *until < now));
        ensure!(
            earlier.is_none(),
            "I13: a worker hears by {reporter:?} that client {client} is gone, and heard it by {earlier:?}"
        );
        record.reported_by.push(reporter);
        let backup =
            self.backups.get(&record.node).filter(|(backup_node, _)| *backup_node == reporter);
        ensure!(
            record
                .closed_at
                .is_none_or(|closed_at| backup.is_none_or(|(_, backup)| closed_at >= *backup)),
            "I13: a worker hears again that client {client} is gone, which closed at {:?} and which {backup:?} knew",
            record.closed_at
        );
        Ok(())
    }

    /// To be called when everything has come to rest.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        for (client, ClientRecord { node, connected_at, closed_at, reported_by }) in &self.clients {
            let backup = self.backups.get(node).filter(|_| self.dead.contains(node));
            let Some((backup_node, backup)) = backup.filter(|_| !self.suspected.contains(node))
            else {
                continue;
            };
            ensure!(
                closed_at.is_some() || connected_at >= backup || !reported_by.is_empty(),
                "I13: no worker hears that client {client} of the dead node {node:?} is gone, though {backup_node:?} knew it"
            );
        }
        Ok(())
    }
}
