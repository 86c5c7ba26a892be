//! A worker outage: no worker is connected, here or at a peer gateway, for example because all are restarting. Clients
//! wait for a while, and `onClose` events are buffered. When the first worker is back, this node waits briefly for the
//! others; otherwise the first worker would get all clients.
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::EventLoop;
use super::writes::PendingWrites;
use crate::backup::ClientBackup;
use crate::router::Route;

/// How long a client waits for a worker.
pub(super) const WORKER_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between the first worker's return and the first event for it.
const RECONNECT_GRACE: Duration = Duration::from_millis(250);
/// How long workers that are slow to handle buffered `onClose` events may delay connected clients.
const CLOSE_EVENTS_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of the buffered events.
const BUFFERED_BYTES_MAX: usize = 64 << 20;

/// The state of a worker outage.
#[derive(Debug, Default)]
pub(super) struct WorkerOutage {
    /// When the outage began; `None` if there is none.
    since: Option<Instant>,
    /// When the first worker came back.
    recovered_at: Option<Instant>,
    /// Local clients that have disconnected, and for which no worker has got `onClose`.
    pub(super) closed_clients: BTreeMap<u32, ClientBackup>,
    /// `onClose` events for clients of peer gateways.
    peer_close_events: Vec<(u32, Bytes)>,
    /// The memory that both buffers use.
    bytes: usize,
}

impl WorkerOutage {
    /// Whether an outage has begun and its recovery isn't finished.
    pub(super) fn is_active(&self) -> bool {
        self.since.is_some()
    }

    /// Buffers a client's `onClose` until a worker is available. The backup node still has the client, and sends the
    /// event if this node dies. If the buffer is full, the event is dropped.
    pub(super) fn buffer_closed_client(
        &mut self,
        backup: ClientBackup,
        writes: &mut PendingWrites,
    ) {
        self.since.get_or_insert_with(Instant::now);
        if self.try_reserve(backup.bytes(), writes) {
            self.closed_clients.insert(backup.id, backup);
        }
    }

    /// Buffers `onClose` for a client of a peer gateway.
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
    /// Whether events can be sent to workers.
    pub(super) fn has_workers(&self) -> bool {
        !self.outage.is_active() && self.php_connections.router.any_route(&self.peers).is_some()
    }

    /// Whether clients are waiting for workers to come back.
    pub(super) fn is_waiting_for_workers(&self) -> bool {
        match &self.outage {
            WorkerOutage { recovered_at: Some(_), .. } => true,
            WorkerOutage { since: Some(since), .. } => since.elapsed() < WORKER_TIMEOUT,
            // The last worker may have just disconnected.
            WorkerOutage { since: None, .. } => {
                self.php_connections.router.any_route(&self.peers).is_none()
            }
        }
    }

    /// Detects the start and the end of an outage. Call it periodically.
    pub(crate) fn check_workers(&mut self) {
        if self.clients.is_draining && self.clients.by_id.is_empty() {
            // The backup node handles the remaining clients, so workers would get `onClose` twice.
            return;
        }
        let now = Instant::now();
        let available = self.php_connections.router.any_route(&self.peers).is_some();
        let WorkerOutage { since, recovered_at: recovered, .. } = &mut self.outage;
        if !available {
            *recovered = None;
            if now - *since.get_or_insert(now) >= WORKER_TIMEOUT {
                // Clients stop waiting.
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
        // Sends `onClose` before the same users reconnect, unless that takes too long.
        self.send_buffered_close_events();
        if self.outage.bytes == 0 || recovered >= CLOSE_EVENTS_TIMEOUT {
            (self.outage.since, self.outage.recovered_at) = (None, None);
            self.state_changed.notify_waiters();
        }
    }

    /// Sends the buffered `onClose` events to workers that have spare capacity.
    pub(crate) fn send_buffered_close_events(&mut self) {
        while self.outage.bytes > 0 {
            let rotation = self.outage.closed_clients.len() + self.outage.peer_close_events.len();
            let route = self.php_connections.idle_route(rotation, &self.peers);
            let Some(route) = route else { return };
            let remaining = if let Some((client, backup)) = self.outage.closed_clients.pop_first() {
                // Its worker may only have reconnected.
                let own = backup
                    .worker()
                    .and_then(|it| self.php_connections.router.connection_of(client, it));
                if own.is_some_and(|own| {
                    self.php_connections.is_congested(Route::Local(own), &self.peers)
                }) {
                    self.outage.closed_clients.insert(client, backup);
                    return;
                }
                let route = own.map_or(route, Route::Local);
                self.send_event_via(route, client, backup.close_event(self.settings.node_address));
                self.backup_updates.mark_dirty(client);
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
