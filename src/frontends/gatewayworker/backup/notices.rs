//! Remembers for which clients of missing nodes workers got `onClose`. If such a node returns, it must close these
//! clients: the application has logged them out. Every node keeps the list, so it outlives the node that reported them.
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::ReportMessage;
use crate::roster::{Roster, Standing};
use orbweb_protocol::ids::Incarnation;

/// Interval at which a notice is repeated until its node confirms it.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of clients in one notice.
const NOTICE_LEN: usize = 16 * 1024;
/// Maximum number of clients to remember. Beyond it, the node with the oldest report is forgotten.
const CLIENTS_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Notices {
    by_node: BTreeMap<Incarnation, Notice>,
}

#[derive(Debug)]
struct Notice {
    clients: BTreeSet<u32>,
    not_before: Instant,
}

impl Notices {
    pub(super) fn add(&mut self, node: Incarnation, clients: &[u32], now: Instant) {
        let new = || Notice { clients: BTreeSet::new(), not_before: now };
        self.by_node.entry(node).or_insert_with(new).clients.extend(clients);
        while self.by_node.values().map(|it| it.clients.len()).sum::<usize>() > CLIENTS_MAX
            && let Some((&oldest, _)) = self.by_node.iter().min_by_key(|(_, it)| it.not_before)
        {
            self.by_node.remove(&oldest);
        }
    }

    /// Records that a node has closed these clients.
    pub(super) fn confirm(&mut self, node: Incarnation, clients: &[u32], now: Instant) {
        if let Some(notice) = self.by_node.get_mut(&node) {
            for client in clients {
                notice.clients.remove(client);
            }
            notice.not_before = now;
        }
    }

    /// The notices that are due for nodes that have returned.
    pub(super) fn poll(
        &mut self,
        roster: &Roster,
        now: Instant,
    ) -> Vec<(Incarnation, ReportMessage)> {
        self.by_node.retain(|node, it| !it.clients.is_empty() && roster.successor(*node).is_none());
        let mut messages = Vec::new();
        for (node, notice) in &mut self.by_node {
            if roster.standing(*node) == Standing::Live && now >= notice.not_before {
                notice.not_before = now + RETRY_INTERVAL;
                let clients = notice.clients.iter().take(NOTICE_LEN).copied().collect();
                messages.push((*node, ReportMessage::Reported(*node, clients)));
            }
        }
        messages
    }
}
