//! A connection's handle to its entry in the connection list. Protocols authenticate and count through it.
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use super::connection_state::{ClientIdentity, ConnectionState};
use super::handover::SavedConnection;
use super::{ConnectionInfo, PortProtocol, PortRights, Ports};
use orbweb_config::ApiKey;
use orbweb_runtime::memory::MemoryTracker;
use orbweb_runtime::sanitize::single_line;
use orbweb_runtime::tasks::lock;

/// Default size of each of a connection's two buffers. A buffer grows for large commands and replies, and shrinks when
/// the connection is idle.
pub(super) const BUFFER_BYTES: usize = 8 << 10;
/// Memory used by a connection whose buffers have their default size.
const CONNECTION_BYTES: usize = 2 * BUFFER_BYTES + (4 << 10);
/// Names are truncated to this length in listings and logs.
const NAME_BYTES_MAX: usize = 128;

/// A connection's handle to its entry in the connection list. Dropping it removes the entry.
#[derive(Debug)]
pub struct ConnectionEntry {
    pub(super) ports: Ports,
    pub(super) state: Arc<ConnectionState>,
    /// How long the connection's first request may have waited for the node to start and become ready.
    pub ready_wait: Duration,
    _memory: MemoryTracker,
}

impl ConnectionEntry {
    pub(super) fn register(ports: &Ports, protocol: PortProtocol, address: String) -> Self {
        let id = ports.0.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let state = Arc::new(ConnectionState::new(id, protocol, address));
        lock(&ports.0.connections).insert(state.id, state.clone());
        ports.metrics(protocol).connections.fetch_add(1, Ordering::Relaxed);
        if ports.0.closing.is_cancelled() {
            state.request_close();
        }
        let _memory = ports.0.memory.charge_clients(CONNECTION_BYTES);
        let entry = Self { ports: ports.clone(), state, ready_wait: Duration::ZERO, _memory };
        if entry.needs_password() {
            lock(&ports.0.pending_logins).insert(id);
        }
        entry
    }

    /// The connection id, starting at 1.
    pub fn id(&self) -> u64 {
        self.state.id
    }

    /// The client's address, or `unix`.
    pub fn address(&self) -> &str {
        &self.state.address
    }

    /// Returns a snapshot of the connection, for listings.
    pub fn info(&self) -> ConnectionInfo {
        self.state.info()
    }

    /// Records the name that the client has set.
    pub fn set_name(&self, name: &[u8]) {
        lock(&self.state.identity).name = display_name(name);
    }

    /// Records the client library.
    pub fn set_library(&self, library: &[u8]) {
        lock(&self.state.identity).library = display_name(library);
    }

    /// Adds to the command counters.
    pub fn count_commands(&self, count: u64) {
        self.state.commands.fetch_add(count, Ordering::Relaxed);
        self.ports.metrics(self.state.protocol).commands.fetch_add(count, Ordering::Relaxed);
    }

    /// Counts a refused command without logging it.
    pub fn count_refusal(&self, reason: &'static str) {
        self.ports.metrics(self.state.protocol).count_refusal(reason);
    }

    /// Counts a refused command and logs it, at most once a minute per reason.
    pub fn record_refusal(&self, reason: &'static str, detail: impl std::fmt::Display) {
        self.ports.record_refusal(&self.state, reason, &detail);
    }

    /// Returns a new token that is cancelled when the node announces that it is leaving.
    pub fn leaving_token(&self) -> CancellationToken {
        self.ports.0.leaving.child_token()
    }

    /// The maximum bytes that may wait for this client. A reload changes the value.
    pub fn unread_bytes_max(&self) -> Arc<AtomicUsize> {
        self.ports.0.unread_bytes_max[self.state.protocol as usize].clone()
    }

    /// Whether the current settings require a password on this port.
    pub fn needs_password(&self) -> bool {
        self.ports.0.settings.load().for_protocol(self.state.protocol).passwords.is_some()
    }

    /// Restores the names and the login of a suspended connection. Returns `false` if its password is no longer valid.
    pub(super) fn restore(&self, saved: &SavedConnection) -> bool {
        let settings = self.ports.0.settings.load();
        let passwords = settings.for_protocol(self.state.protocol).passwords.as_deref();
        let mut key = None;
        if let Some((passwords, hash)) = passwords.zip(saved.key_hash.as_deref()) {
            key = passwords.iter().find(|key| key.hash == hash).cloned();
            if key.is_none() {
                return false;
            }
            lock(&self.ports.0.pending_logins).remove(&self.state.id);
        }
        *lock(&self.state.identity) =
            ClientIdentity { name: saved.name.clone(), library: saved.library.clone(), key };
        true
    }

    /// The rights of the connection. `None` while it needs a password and hasn't logged in.
    pub fn rights(&self) -> Option<PortRights> {
        match self.needs_password() {
            true => lock(&self.state.identity).key.as_ref().map(PortRights::from_key),
            false => Some(PortRights::ALL),
        }
    }

    /// Returns the rights that a password grants. Returns `None` for a wrong password, and keeps any earlier
    /// authentication.
    pub fn authenticate(&self, password: &[u8]) -> Option<PortRights> {
        // A reload skips the pending logins. So if one happens now, it either comes first or sees this authentication.
        let mut pending_logins = lock(&self.ports.0.pending_logins);
        let mut identity = lock(&self.state.identity);
        let settings = self.ports.0.settings.load();
        let passwords = settings.for_protocol(self.state.protocol).passwords.as_deref();
        let Some(key) = ApiKey::find_match(passwords.unwrap_or_default(), [password]) else {
            drop((identity, pending_logins));
            self.record_refusal("wrong_password", "the password is not valid for this port");
            return None;
        };
        identity.key = Some(key.clone());
        pending_logins.remove(&self.state.id);
        Some(PortRights::from_key(key))
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        lock(&self.ports.0.pending_logins).remove(&self.state.id);
        lock(&self.ports.0.connections).remove(&self.state.id);
        self.ports.metrics(self.state.protocol).connections.fetch_sub(1, Ordering::Relaxed);
    }
}

fn display_name(name: &[u8]) -> String {
    single_line(&String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]))
}
