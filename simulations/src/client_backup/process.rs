//! A process that serves clients of GatewayWorker: it keeps another one informed, and is the keeper of others.
use std::collections::BTreeMap;
use std::net::SocketAddrV4;

use orbweb::gatewayworker::Cluster;
use orbweb::gatewayworker::backup::{BackupReport, BackupReporter, BackupStore, ClientBackup};
use orbweb::protocol::ids::Incarnation;

/// How long a node waits for an answer.
const RESPONSE_TIMEOUT_MS: u64 = 1_000;
/// Pause before a letter that wasn't taken is written anew.
const RETRY_BACKOFF_MS: u64 = 100;

/// The content of a letter.
#[derive(Debug, Clone)]
pub(super) enum Message {
    Report(BackupReport),
    /// Asks whether the sender may tell of a dead node, with its turn.
    RequestClose(Incarnation, u64),
    /// The answer to the letter of that number.
    Response(u64, bool),
}

/// A report that waits for its answer.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingReport {
    pub(super) number: u64,
    pub(super) to: Incarnation,
    pub(super) sent_at: u64,
    /// Whether the receiver then knows all clients.
    pub(super) is_complete: bool,
}

/// See the module.
pub(super) struct Process {
    pub(super) id: Incarnation,
    pub(super) address: SocketAddrV4,
    pub(super) clients: BTreeMap<u32, ClientBackup>,
    pub(super) reporter: BackupReporter,
    pub(super) backups: BackupStore,
    /// The nodes as it sees them.
    pub(super) view: Cluster,
    /// Until then it is paused.
    pub(super) paused_until: u64,
    /// When the pause began. Between two pauses, others may not have heard of it.
    pub(super) unreachable_since: u64,
    pub(super) is_leaving: bool,
    /// The report that is on its way. There is only one at a time.
    pub(super) pending_report: Option<PendingReport>,
    next_report_at: u64,
    /// Nodes that were asked, each about a dead one, by the number of the letter.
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

    /// The next report, if it is time for one.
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

    /// Takes an answer. Returns the node that now knows all clients, as they were at that time.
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
