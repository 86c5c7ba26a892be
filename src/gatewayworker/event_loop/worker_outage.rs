//! The time in which no worker is connected, here or at a sibling, for example because all restart. Clients wait for a
//! while, and `onClose` is kept. When the first worker is back, this node waits a moment for the others: otherwise the
//! first would get all clients.
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::EventLoop;
use super::writes::PendingWrites;
use crate::gatewayworker::backup::ClientBackup;

/// How long a client waits for a worker.
pub(super) const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
/// Time between the first worker that comes and the first event for it.
const RECONNECT_GRACE: Duration = Duration::from_millis(250);
/// Workers that take their time for `onClose` hold up living clients for so long.
const CLOSE_EVENTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes that may be kept for workers.
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct WorkerOutage {
    /// Since when; `None` if there are workers.
    since: Option<Instant>,
    /// When the first one came back.
    recovered_at: Option<Instant>,
    /// Clients of this node that are gone, and of which no worker has heard.
    pub(super) closed_clients: BTreeMap<u32, ClientBackup>,
    /// `onClose` for clients of siblings.
    peer_close_events: Vec<(u32, Bytes)>,
    /// The memory that these take.
    bytes: usize,
}

impl WorkerOutage {
    /// Whether workers have been away, and not all of them are back.
    pub(super) fn is_active(&self) -> bool {
        self.since.is_some()
    }

    /// Keeps a client's `onClose` until there is a worker for it. The keeper goes on knowing the client, and sees to it
    /// if this node dies. False if there is no room.
    pub(super) fn buffer_closed_client(
        &mut self,
        backup: ClientBackup,
        writes: &mut PendingWrites,
    ) -> bool {
        self.since.get_or_insert_with(Instant::now);
        let reserved = self.try_reserve(backup.bytes(), writes);
        if reserved {
            self.closed_clients.insert(backup.id, backup);
        }
        reserved
    }

    /// The same for a client of a sibling.
    pub(super) fn buffer_peer_close(
        &mut self,
        client: u32,
        event: Bytes,
        writes: &mut PendingWrites,
    ) {
        if self.try_reserve(event.len(), writes) {
            self.peer_close_events.push((client, event));
        }
    }

    fn try_reserve(&mut self, bytes: usize, writes: &mut PendingWrites) -> bool {
        let total = self.bytes + bytes;
        let reserved = total <= BUFFERED_BYTES_MAX && writes.has_capacity(bytes);
        if reserved {
            writes.account(&mut self.bytes, total);
        } else {
            tracing::debug!(bytes, "gatewayworker.event_dropped");
        }
        reserved
    }
}

impl EventLoop {
    /// Whether events can be brought to workers now.
    pub(super) fn has_workers(&self) -> bool {
        !self.outage.is_active() && self.php_connections.router.any_route(&self.peers).is_some()
    }

    /// Whether workers are away, and clients wait for them.
    pub(super) fn is_waiting_for_workers(&self) -> bool {
        match &self.outage {
            WorkerOutage { recovered_at: Some(_), .. } => true,
            WorkerOutage { since: Some(since), .. } => since.elapsed() < WORKER_TIMEOUT,
            // Perhaps they have just gone.
            WorkerOutage { since: None, .. } => {
                self.php_connections.router.any_route(&self.peers).is_none()
            }
        }
    }

    /// Notices that workers have gone or come. To be called every now and then.
    pub(in crate::gatewayworker) fn check_workers(&mut self) {
        if self.clients.is_draining && self.clients.by_id.is_empty() {
            // The keeper sees to the rest, and would tell workers a second time.
            return;
        }
        let now = Instant::now();
        let available = self.php_connections.router.any_route(&self.peers).is_some();
        let WorkerOutage { since, recovered_at: recovered, .. } = &mut self.outage;
        if !available {
            *recovered = None;
            if now - *since.get_or_insert(now) >= WORKER_TIMEOUT {
                // Clients wait no more.
                self.state_changed.notify_waiters();
            }
            return;
        }
        if since.is_none() {
            return self.send_buffered_close_events();
        }
        let recovered = now - *recovered.get_or_insert(now);
        if recovered < RECONNECT_GRACE {
            return;
        }
        // Before the same people come back, unless it takes long.
        self.send_buffered_close_events();
        if self.outage.bytes == 0 || recovered >= CLOSE_EVENTS_TIMEOUT {
            (self.outage.since, self.outage.recovered_at) = (None, None);
            self.state_changed.notify_waiters();
        }
    }

    /// Tells workers that have time of clients that are gone.
    pub(in crate::gatewayworker) fn send_buffered_close_events(&mut self) {
        while self.outage.bytes > 0 {
            let rotation = self.outage.closed_clients.len() + self.outage.peer_close_events.len();
            let route = self.php_connections.idle_route(rotation, &self.peers);
            let Some(route) = route else { return };
            let remaining = if let Some((client, backup)) = self.outage.closed_clients.pop_first() {
                self.send_event_via(route, client, backup.close_event(self.settings.node_address));
                self.backup_reports.mark_dirty(client);
                self.outage.bytes - backup.bytes()
            } else if let Some((client, event)) = self.outage.peer_close_events.pop() {
                let remaining = self.outage.bytes - event.len();
                self.send_event_via(route, client, event);
                remaining
            } else {
                0
            };
            self.writes.account(&mut self.outage.bytes, remaining);
        }
    }
}
