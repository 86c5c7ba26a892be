//! A connection's row in the list of connections: who it is, how it has logged in, and what it has done.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Context;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{PortProtocol, PortRights, PortSettings, Ports};
use crate::config::ApiKey;
use crate::memory::MemoryTracker;
use crate::sanitize::single_line;
use crate::tasks::lock;

/// Bytes that a connection takes while its buffers have their usual size.
const CONNECTION_BYTES: usize = 2 * super::socket::BUFFER_BYTES + (4 << 10);
/// Bytes of a name that lists and logs show.
const NAME_BYTES_MAX: usize = 128;

/// One connection, as lists show it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectionInfo {
    /// Its number, unique since the start of the node.
    pub id: u64,
    /// The protocol that it speaks.
    pub protocol: PortProtocol,
    /// The address of the process, or `unix`.
    pub address: String,
    /// The name that it gave itself.
    pub name: String,
    /// Its library, as it says.
    pub library: String,
    /// The name of the API key with which it logged in.
    pub key_name: String,
    /// Time since it connected.
    pub age: Duration,
    /// Commands that it has sent.
    pub commands: u64,
    /// Bytes that wait for it.
    pub unread_bytes: u64,
}

/// See the module. The row is gone when this is dropped.
#[derive(Debug)]
pub struct ConnectionEntry {
    pub(super) ports: Ports,
    pub(super) state: Arc<ConnectionState>,
    /// How long the connection waited until the node was ready.
    pub ready_wait: Duration,
    _memory: MemoryTracker,
}

/// The part of a seat that others read.
#[derive(Debug)]
pub(super) struct ConnectionState {
    id: u64,
    pub(super) protocol: PortProtocol,
    address: String,
    pub(super) connected_at: Instant,
    identity: Mutex<ClientIdentity>,
    commands: AtomicU64,
    pub(super) unread_bytes: AtomicU64,
    close_requested: AtomicBool,
    waker: AtomicWaker,
}

#[derive(Debug, Default)]
struct ClientIdentity {
    name: String,
    library: String,
    key: Option<ApiKey>,
}

impl ConnectionEntry {
    pub(super) fn register(ports: &Ports, protocol: PortProtocol, address: String) -> Self {
        let state = Arc::new(ConnectionState {
            id: ports.0.last_id.fetch_add(1, Ordering::Relaxed) + 1,
            protocol,
            address,
            connected_at: Instant::now(),
            identity: Mutex::default(),
            commands: AtomicU64::new(0),
            unread_bytes: AtomicU64::new(0),
            close_requested: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        lock(&ports.0.connections).insert(state.id, state.clone());
        ports.metrics(protocol).connections.fetch_add(1, Ordering::Relaxed);
        if ports.0.closing.is_cancelled() {
            state.request_close();
        }
        let _memory = ports.0.memory.charge_clients(CONNECTION_BYTES);
        Self { ports: ports.clone(), state, ready_wait: Duration::ZERO, _memory }
    }

    /// The number of the connection, from 1.
    pub fn id(&self) -> u64 {
        self.state.id
    }

    /// The address of the process, or `unix`.
    pub fn address(&self) -> &str {
        &self.state.address
    }

    /// The connection as lists show it.
    pub fn info(&self) -> ConnectionInfo {
        self.state.info()
    }

    /// Notes the name that the process gives itself.
    pub fn set_name(&self, name: &[u8]) {
        lock(&self.state.identity).name = display_name(name);
    }

    /// Notes the library that it uses.
    pub fn set_library(&self, library: &[u8]) {
        lock(&self.state.identity).library = display_name(library);
    }

    /// Counts commands of the process.
    pub fn count_commands(&self, count: u64) {
        self.state.commands.fetch_add(count, Ordering::Relaxed);
        self.ports.metrics(self.state.protocol).commands.fetch_add(count, Ordering::Relaxed);
    }

    /// Counts a refused command, without a line in the log.
    pub fn count_refusal(&self, reason: &'static str) {
        self.ports.metrics(self.state.protocol).count_refusal(reason);
    }

    /// Counts a refused command, and logs it. Each reason has at most one line a minute.
    pub fn record_refusal(&self, reason: &'static str, detail: impl std::fmt::Display) {
        self.ports.record_refusal(&self.state, reason, &detail);
    }

    /// A new token that is cancelled when the node announces that it leaves.
    pub fn leaving_token(&self) -> CancellationToken {
        self.ports.0.leaving.child_token()
    }

    /// Whether the port asks for a password, by the present settings.
    pub fn needs_password(&self) -> bool {
        self.ports.0.settings.load().for_protocol(self.state.protocol).passwords.is_some()
    }

    /// The rights that a password gives; `None` if it is wrong, and then an earlier login stays.
    pub fn authenticate(&self, password: &[u8]) -> Option<PortRights> {
        // Under the lock, so that a reload either comes first or sees this login.
        let mut identity = lock(&self.state.identity);
        let settings = self.ports.0.settings.load();
        let passwords = settings.for_protocol(self.state.protocol).passwords.as_deref();
        let Some(key) = ApiKey::find_match(passwords.unwrap_or_default(), [password]) else {
            drop(identity);
            self.record_refusal("wrong_password", "the password is none that this port takes");
            return None;
        };
        identity.key = Some(key.clone());
        Some(PortRights::from_key(key))
    }
}

impl Drop for ConnectionEntry {
    fn drop(&mut self) {
        lock(&self.ports.0.connections).remove(&self.state.id);
        self.ports.metrics(self.state.protocol).connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl ConnectionState {
    pub(super) fn info(&self) -> ConnectionInfo {
        let ClientIdentity { name, library, key } = &*lock(&self.identity);
        ConnectionInfo {
            id: self.id,
            protocol: self.protocol,
            address: self.address.clone(),
            name: name.clone(),
            library: library.clone(),
            key_name: key.as_ref().map(|key| key.name.clone()).unwrap_or_default(),
            age: self.connected_at.elapsed(),
            commands: self.commands.load(Ordering::Relaxed),
            unread_bytes: self.unread_bytes.load(Ordering::Relaxed),
        }
    }

    /// Whether it has logged in as these rules demand.
    pub(super) fn is_allowed_by(&self, settings: &PortSettings) -> bool {
        let Some(passwords) = &settings.for_protocol(self.protocol).passwords else { return true };
        let Some(current_key) = &lock(&self.identity).key else { return false };
        passwords.iter().any(|key| {
            key.hash == current_key.hash
                && PortRights::from_key(key) == PortRights::from_key(current_key)
        })
    }

    pub(super) fn request_close(&self) {
        self.close_requested.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// If it isn't, the task is woken when that changes.
    pub(super) fn poll_close_requested(&self, cx: &Context<'_>) -> bool {
        self.waker.register(cx.waker());
        self.close_requested.load(Ordering::Acquire)
    }
}

fn display_name(name: &[u8]) -> String {
    single_line(&String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]))
}
