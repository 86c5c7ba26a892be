//! Runs the reports about the clients of failed nodes, and chooses the local workers that get their `onClose`; see
//! [`CloseReports`].
use std::collections::BTreeSet;

use tokio::time::Instant;

use super::EventLoop;
use super::peer_gateways::SERVICE_RESTART;
use crate::backup::{ClientBackup, CloseBatch, CloseReports, ReportHost, ReportMessage, WorkerRef};
use crate::envelope::Envelope;
use crate::roster::Roster;
use crate::worker_probes::Progress;
use orbweb_protocol::ids::Incarnation;

/// The worker for one `onClose`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Choice {
    Worker(u64),
    /// The process that served the client is gone.
    Nobody,
    /// A worker must first connect, or answer a probe.
    Later,
}

impl EventLoop {
    /// Handles a message from another node, if there is one, and sends the messages that are due.
    pub(super) fn advance_reports(&mut self, received: Option<(Incarnation, ReportMessage)>) {
        // Both are moved out, because the reports call back into the event loop.
        let placeholder = CloseReports::new(self.local_node, self.settings.node_down_close);
        let mut reports = std::mem::replace(&mut self.reports, placeholder);
        let (roster, now) = (std::mem::take(&mut self.roster), Instant::now());
        if let Some((from, message)) = received {
            reports.handle(from, message, &roster, self, now);
        }
        for (to, message) in reports.poll(&roster, self, now) {
            // A message that can't be sent counts as lost.
            self.rpc.send(to, Envelope::CloseReport(message).encode());
        }
        (self.reports, self.roster) = (reports, roster);
    }

    /// Sends a worker a new probe.
    pub(super) fn probe_worker(&mut self, connection: u64) {
        for event in self.probes.start(connection, self.settings.node_address, Instant::now()) {
            self.php_connections.send(connection, event, &mut self.writes);
        }
    }

    /// Probes a worker that has just got events, unless it hasn't answered for long.
    pub(super) fn probe_after_events(&mut self, connection: u64) {
        if self.probes.progress(connection, Instant::now()) != Progress::Silent {
            self.probe_worker(connection);
        }
    }

    /// Whether a worker would handle an event at once. If it did so later, the user might be back by then.
    fn is_ready(&mut self, connection: u64, must_answer: bool) -> bool {
        match self.probes.progress(connection, Instant::now()) {
            Progress::Idle => true,
            Progress::Silent => !must_answer && self.php_connections.is_idle(connection),
            Progress::Busy => false,
            Progress::Unknown => {
                self.probe_worker(connection);
                false
            }
        }
    }

    fn own_worker(&self, client: &ClientBackup) -> Option<u64> {
        self.php_connections.router.connection_of(client.id, client.worker()?)
    }

    /// Chooses among all workers that are ready, and prefers each client's own.
    fn choose_any(&mut self, batch: &CloseBatch, must_answer: bool) -> Vec<Choice> {
        let mut ready: Vec<u64> = self.php_connections.router.connections().collect();
        ready.retain(|connection| self.is_ready(*connection, must_answer));
        let choose = |client: &ClientBackup| {
            let any = || ready.get((client.id as usize).checked_rem(ready.len())?).copied();
            let own = self.own_worker(client).filter(|own| ready.contains(own));
            own.or_else(any).map_or(Choice::Later, Choice::Worker)
        };
        batch.clients.iter().map(choose).collect()
    }

    /// Chooses each client's worker, if it has been connected here since before the failure.
    fn choose_connected(
        &mut self,
        batch: &CloseBatch,
        failed_at: Option<Instant>,
        must_answer: bool,
    ) -> Vec<Choice> {
        let choose = |client| {
            let is_old = |own: &u64| {
                self.php_connections
                    .by_id
                    .get(own)
                    .is_some_and(|it| Some(it.connected_at) < failed_at)
            };
            match self.own_worker(client).filter(is_old) {
                Some(own) if self.is_ready(own, must_answer) => Choice::Worker(own),
                Some(_) => Choice::Later,
                None => Choice::Nobody,
            }
        };
        batch.clients.iter().map(choose).collect()
    }

    /// Chooses the worker that has reconnected to this restarted node. PHP may have been restarted, too, so the worker
    /// is asked which clients it has seen.
    fn choose_reconnected(&mut self, batch: &CloseBatch) -> Vec<Choice> {
        let Some(own) = batch.clients.first().and_then(|client| self.own_worker(client)) else {
            return vec![Choice::Later];
        };
        let unasked: Vec<_> =
            batch.clients.iter().filter(|it| self.probes.has_seen(it.id).is_none()).collect();
        for client in &unasked {
            let question = self.probes.ask_about(client.origin(batch.address), Instant::now());
            self.php_connections.send(own, question, &mut self.writes);
        }
        if !unasked.is_empty() {
            self.probe_worker(own);
        }
        if !self.is_ready(own, true) {
            return vec![Choice::Later];
        }
        let choose = |client: &ClientBackup| match self.probes.has_seen(client.id) {
            Some(true) => Choice::Worker(own),
            Some(false) | None => Choice::Nobody,
        };
        batch.clients.iter().map(choose).collect()
    }
}

impl ReportHost for EventLoop {
    fn has_user(&self, user: &[u8]) -> bool {
        self.directory.has_user(user)
    }

    fn has_logins(&self) -> bool {
        self.clients.has_logins()
    }

    fn deliver(&mut self, batch: &CloseBatch, roster: &Roster) -> Option<Vec<u32>> {
        // Unless the node's process has exited, the fault may also hold back the events for a worker.
        let must_answer = !roster.has_exited(batch.node);
        let is_named = matches!(batch.clients.first()?.worker(), Some(WorkerRef::Named(_)));
        let choices = if batch.any_worker {
            self.choose_any(batch, must_answer)
        } else if is_named && batch.address == self.settings.node_address {
            self.choose_reconnected(batch)
        } else {
            self.choose_connected(batch, roster.missing_since(batch.node), must_answer)
        };
        if choices.contains(&Choice::Later) {
            return None;
        }
        let (mut reported, mut workers) = (Vec::new(), BTreeSet::new());
        for (client, choice) in batch.clients.iter().zip(choices) {
            let Choice::Worker(connection) = choice else { continue };
            self.php_connections.send(
                connection,
                client.close_event(batch.address),
                &mut self.writes,
            );
            self.php_connections.router.remove_peer_client(client.id);
            reported.push(client.id);
            workers.insert(connection);
        }
        for connection in workers {
            self.probe_after_events(connection);
        }
        Some(reported)
    }

    fn close_reported(&mut self, clients: &[u32]) {
        let connected: Vec<u32> =
            clients.iter().copied().filter(|id| self.directory.contains(*id)).collect();
        if !connected.is_empty() {
            tracing::info!(clients = connected.len(), "gatewayworker.clients_closed");
        }
        for id in connected {
            self.forget_client(id);
            self.close_with_reason(id, SERVICE_RESTART, "connect again");
        }
    }
}
