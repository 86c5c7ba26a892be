//! A simulated process that serves GatewayWorker clients. It reports its clients to a backup node, and is the backup
//! node of others.
use std::collections::BTreeMap;
use std::net::SocketAddrV4;

use orbweb_gatewayworker::Cluster;
use orbweb_gatewayworker::backup::{BackupReport, BackupReporter, BackupStore, ClientBackup};
use orbweb_protocol::ids::Incarnation;

/// Timeout for a response.
const RESPONSE_TIMEOUT_MS: u64 = 1_000;
/// Backoff before a rejected report is sent again.
const RETRY_BACKOFF_MS: u64 = 100;

/// A message between two processes.
#[derive(Debug, Clone)]
pub(super) enum Message {
    Report(BackupReport),
    /// Requests permission to send the close events for a dead node. The number is the sender's turn.
    RequestClose(Incarnation, u64),
    /// The response to the packet with this number.
    Response(u64, bool),
}

/// A report that waits for its response.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingReport {
    pub(super) number: u64,
    pub(super) to: Incarnation,
    pub(super) sent_at: u64,
    /// Whether the receiver has all clients after this report.
    pub(super) is_complete: bool,
}

/// A process with the production backup reporter and backup store.
pub(super) struct Process {
    pub(super) id: Incarnation,
    pub(super) address: SocketAddrV4,
    pub(super) clients: BTreeMap<u32, ClientBackup>,
    pub(super) reporter: BackupReporter,
    pub(super) backups: BackupStore,
    /// Its view of the cluster.
    pub(super) view: Cluster,
    /// It is paused until this time.
    pub(super) paused_until: u64,
    /// When it became unreachable. Other nodes may not have seen it between two consecutive pauses.
    pub(super) unreachable_since: u64,
    pub(super) is_leaving: bool,
    /// The report in flight. There is at most one.
    pub(super) pending_report: Option<PendingReport>,
    next_report_at: u64,
    /// Pending permission requests by packet number: the queried node and the dead node.
    pub(super) pending_requests: BTreeMap<u64, (Incarnation, Incarnation)>,
}

impl Process {
    pub(super) fn new(id: Incarnation, address: SocketAddrV4) -> Self {
        Self {
            id,
            address,
            clients: BTreeMap::new(),
            reporter: BackupReporter::default(),
            backups: BackupStore::default(),
            view: Cluster::default(),
            paused_until: 0,
            unreachable_since: 0,
            is_leaving: false,
            pending_report: None,
            next_report_at: 0,
            pending_requests: BTreeMap::new(),
        }
    }

    /// The next report, if one is due.
    pub(super) fn next_report(&mut self, now: u64) -> Option<(Incarnation, BackupReport)> {
        if let Some(timed_out) =
            self.pending_report.take_if(|sent| now >= sent.sent_at + RESPONSE_TIMEOUT_MS)
        {
            self.handle_rejection(timed_out.to, now);
        }
        if self.pending_report.is_some() || now < self.next_report_at {
            return None;
        }
        let Self { reporter, clients, view, .. } = self;
        reporter.set_cluster(view, self.id, clients.keys().copied());
        reporter.next_report(self.address, |client| clients.get(&client).cloned())
    }

    fn handle_rejection(&mut self, peer: Incarnation, now: u64) {
        self.reporter.handle_response(peer, false, self.clients.keys().copied());
        self.next_report_at = now + RETRY_BACKOFF_MS;
    }

    /// Handles a response. If it completes a backup, returns the backup node and the time up to which the backup is
    /// complete.
    pub(super) fn handle_response(
        &mut self,
        number: u64,
        accepted: bool,
        now: u64,
    ) -> Option<(Incarnation, u64)> {
        if let Some((peer, dead)) = self.pending_requests.remove(&number) {
            self.backups.handle_approval(peer, dead, accepted);
        }
        let sent = self.pending_report.take_if(|sent| sent.number == number)?;
        if !accepted {
            self.handle_rejection(sent.to, now);
            return None;
        }
        self.reporter.handle_response(sent.to, true, self.clients.keys().copied());
        sent.is_complete.then_some((sent.to, sent.sent_at))
    }
}
