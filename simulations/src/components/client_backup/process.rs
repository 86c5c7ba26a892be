//! A simulated process that serves GatewayWorker clients. It sends updates about its clients to a backup node, and is
//! the backup node of others.
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;

use bytes::Bytes;
use orbweb_config::NodeDownClose;
use orbweb_gatewayworker::backup::{
    BackupSender, BackupStore, BackupUpdate, ClientBackup, CloseReports, ReportMessage,
};
use orbweb_gatewayworker::{Cluster, Roster, UserRouting};
use orbweb_protocol::ids::Incarnation;

use super::SUSPECT_AFTER_MS;

/// Timeout for a response.
const RESPONSE_TIMEOUT_MS: u64 = 1_000;
/// Backoff before a rejected update is sent again.
const RETRY_BACKOFF_MS: u64 = 100;

/// A message between two processes.
#[derive(Debug, Clone)]
pub(super) enum Message {
    Update(BackupUpdate),
    /// Requests permission to send the close events for a dead node. The number is the sender's turn.
    RequestClose(Incarnation, u64),
    /// The response to the packet with this number.
    Response(u64, bool),
    Report(ReportMessage),
    /// A packet of the reliable channel between nodes with one address.
    Commands(Bytes),
}

/// An update that waits for its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingUpdate {
    pub(super) number: u64,
    pub(super) to: Incarnation,
    pub(super) sent_at: u64,
    /// Whether the receiver has all clients after this update.
    pub(super) is_complete: bool,
}

/// A process with the production backup sender and backup store.
pub(super) struct Process {
    pub(super) id: Incarnation,
    pub(super) address: SocketAddrV4,
    pub(super) clients: BTreeMap<u32, ClientBackup>,
    pub(super) sender: BackupSender,
    pub(super) backups: BackupStore,
    pub(super) reports: CloseReports,
    pub(super) routing: UserRouting,
    /// The clients of other nodes that its worker has found online.
    pub(super) contacts: BTreeSet<u32>,
    /// Its view of the cluster.
    pub(super) view: Cluster,
    pub(super) roster: Roster,
    /// When each node that has left the view did so.
    pub(super) missing_since: BTreeMap<Incarnation, u64>,
    /// When each node last entered the view.
    pub(super) seen_since: BTreeMap<Incarnation, u64>,
    pub(super) in_minority_since: Option<u64>,
    /// Its network is cut until this time.
    pub(super) cut_until: u64,
    /// It is paused until this time.
    pub(super) paused_until: u64,
    /// When it became unreachable. Other nodes may not have seen it between two consecutive pauses.
    pub(super) unreachable_since: u64,
    pub(super) is_leaving: bool,
    /// The update in flight. There is at most one.
    pub(super) pending_update: Option<PendingUpdate>,
    next_update_at: u64,
    /// Pending permission requests by packet number: the queried node, the dead node, and the backup's generation.
    pub(super) pending_requests: BTreeMap<u64, (Incarnation, Incarnation, u64)>,
}

impl Process {
    /// Its client IDs come from `block` and the next one.
    pub(super) fn new(
        id: Incarnation,
        address: SocketAddrV4,
        block: u16,
        mode: NodeDownClose,
    ) -> Self {
        Self {
            id,
            address,
            clients: BTreeMap::new(),
            sender: BackupSender::default(),
            backups: BackupStore::default(),
            reports: CloseReports::new(id, mode),
            routing: UserRouting::new(id, block),
            contacts: BTreeSet::new(),
            view: Cluster::default(),
            roster: Roster::default(),
            missing_since: BTreeMap::new(),
            seen_since: BTreeMap::new(),
            in_minority_since: None,
            cut_until: 0,
            paused_until: 0,
            unreachable_since: 0,
            is_leaving: false,
            pending_update: None,
            next_update_at: 0,
            pending_requests: BTreeMap::new(),
        }
    }

    /// The nodes that it has no reason to consider failed, each with the time at which it entered the view.
    pub(super) fn reachable_since(&self, now: u64) -> BTreeMap<Incarnation, u64> {
        let is_reachable =
            |node| self.missing_since.get(node).is_none_or(|since| now - since < SUSPECT_AFTER_MS);
        self.seen_since
            .iter()
            .filter(|(node, _)| is_reachable(*node))
            .map(|(node, since)| (*node, *since))
            .collect()
    }

    /// The next update, if one is due.
    pub(super) fn next_update(&mut self, now: u64) -> Option<(Incarnation, BackupUpdate)> {
        if let Some(timed_out) =
            self.pending_update.take_if(|sent| now >= sent.sent_at + RESPONSE_TIMEOUT_MS)
        {
            self.handle_rejection(timed_out.to, now);
        }
        if self.pending_update.is_some() || now < self.next_update_at {
            return None;
        }
        let Self { sender, clients, view, .. } = self;
        sender.set_cluster(view, self.id, clients.keys().copied());
        sender.next_update(self.address, |client| clients.get(&client).cloned())
    }

    fn handle_rejection(&mut self, peer: Incarnation, now: u64) {
        self.sender.handle_response(peer, false, self.clients.keys().copied());
        self.next_update_at = now + RETRY_BACKOFF_MS;
    }

    /// Handles a response. If it completes a backup, returns the backup node and the time up to which the backup is
    /// complete.
    pub(super) fn handle_response(
        &mut self,
        number: u64,
        accepted: bool,
        now: u64,
    ) -> Option<(Incarnation, u64)> {
        if let Some((peer, dead, generation)) = self.pending_requests.remove(&number) {
            self.backups.handle_vote(peer, dead, generation, accepted);
        }
        let sent = self.pending_update.take_if(|sent| sent.number == number)?;
        if !accepted {
            self.handle_rejection(sent.to, now);
            return None;
        }
        self.sender.handle_response(sent.to, true, self.clients.keys().copied());
        sent.is_complete.then_some((sent.to, sent.sent_at))
    }
}
