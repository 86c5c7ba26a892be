//! A connection's row in the list of connections: who it is, how it has logged in, and what it has done.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::Context;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{PortProtocol, PortRights, PortRules, Ports};
use crate::config::ApiKey;
use crate::memory::Meter;
use crate::plain::in_line;
use crate::tasks::lock;

/// Bytes that a connection takes while its buffers have their usual size.
const CONNECTION_BYTES: usize = 2 * super::wire::BUFFER_BYTES + (4 << 10);
/// Bytes of a name that lists and logs show.
const NAME_BYTES_MAX: usize = 128;

/// One connection, as lists show it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortRow {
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
    pub key: String,
    /// Time since it connected.
    pub age: Duration,
    /// Commands that it has sent.
    pub commands: u64,
    /// Bytes that wait for it.
    pub unread_bytes: u64,
}

/// See the module. The row is gone when this is dropped.
#[derive(Debug)]
pub struct PortSeat {
    pub(super) ports: Ports,
    pub(super) occupant: Arc<Occupant>,
    /// How long the connection waited until the node was ready.
    pub waited: Duration,
    _memory: Meter,
}

/// The part of a seat that others read.
#[derive(Debug)]
pub(super) struct Occupant {
    id: u64,
    pub(super) protocol: PortProtocol,
    address: String,
    pub(super) since: Instant,
    introduction: Mutex<ProcessIdentity>,
    commands: AtomicU64,
    pub(super) unread_bytes: AtomicU64,
    is_to_close: AtomicBool,
    waker: AtomicWaker,
}

#[derive(Debug, Default)]
struct ProcessIdentity {
    name: String,
    library: String,
    key: Option<ApiKey>,
}

impl PortSeat {
    pub(super) fn take(ports: &Ports, protocol: PortProtocol, address: String) -> Self {
        let occupant = Arc::new(Occupant {
            id: ports.0.last_id.fetch_add(1, Ordering::Relaxed) + 1,
            protocol,
            address,
            since: Instant::now(),
            introduction: Mutex::default(),
            commands: AtomicU64::new(0),
            unread_bytes: AtomicU64::new(0),
            is_to_close: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        });
        lock(&ports.0.occupants).insert(occupant.id, occupant.clone());
        ports.counts(protocol).connections.fetch_add(1, Ordering::Relaxed);
        if ports.0.closing.is_cancelled() {
            occupant.ask_to_close();
        }
        let _memory = ports.0.memory.taken(CONNECTION_BYTES);
        Self { ports: ports.clone(), occupant, waited: Duration::ZERO, _memory }
    }

    /// The number of the connection, from 1.
    pub fn id(&self) -> u64 {
        self.occupant.id
    }

    /// The address of the process, or `unix`.
    pub fn address(&self) -> &str {
        &self.occupant.address
    }

    /// The connection as lists show it.
    pub fn row(&self) -> PortRow {
        self.occupant.row()
    }

    /// Notes the name that the process gives itself.
    pub fn set_name(&self, name: &[u8]) {
        lock(&self.occupant.introduction).name = shown(name);
    }

    /// Notes the library that it uses.
    pub fn set_library(&self, library: &[u8]) {
        lock(&self.occupant.introduction).library = shown(library);
    }

    /// Counts commands of the process.
    pub fn count_commands(&self, count: u64) {
        self.occupant.commands.fetch_add(count, Ordering::Relaxed);
        self.ports.counts(self.occupant.protocol).commands.fetch_add(count, Ordering::Relaxed);
    }

    /// Counts a refused command, without a line in the log.
    pub fn count_refusal(&self, reason: &'static str) {
        self.ports.counts(self.occupant.protocol).count_refusal(reason);
    }

    /// Counts a refused command, and logs it. Each reason has at most one line a minute.
    pub fn refuse(&self, reason: &'static str, detail: impl std::fmt::Display) {
        self.ports.refuse(&self.occupant, reason, &detail);
    }

    /// A new token that is cancelled when the node announces that it leaves.
    pub fn until_node_leaves(&self) -> CancellationToken {
        self.ports.0.leaving.child_token()
    }

    /// Whether the port asks for a password, by the present settings.
    pub fn needs_password(&self) -> bool {
        self.ports.0.rules.load().of_port(self.occupant.protocol).passwords.is_some()
    }

    /// The rights that a password gives; `None` if it is wrong, and then an earlier login stays.
    pub fn log_in(&self, password: &[u8]) -> Option<PortRights> {
        // Under the lock, so that a reload either comes first or sees this login.
        let mut introduction = lock(&self.occupant.introduction);
        let rules = self.ports.0.rules.load();
        let passwords = rules.of_port(self.occupant.protocol).passwords.as_deref();
        let Some(key) = ApiKey::among(passwords.unwrap_or_default(), [password]) else {
            drop(introduction);
            self.refuse("wrong_password", "the password is none that this port takes");
            return None;
        };
        introduction.key = Some(key.clone());
        Some(PortRights::of(key))
    }
}

impl Drop for PortSeat {
    fn drop(&mut self) {
        lock(&self.ports.0.occupants).remove(&self.occupant.id);
        self.ports.counts(self.occupant.protocol).connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Occupant {
    pub(super) fn row(&self) -> PortRow {
        let ProcessIdentity { name, library, key } = &*lock(&self.introduction);
        PortRow {
            id: self.id,
            protocol: self.protocol,
            address: self.address.clone(),
            name: name.clone(),
            library: library.clone(),
            key: key.as_ref().map(|key| key.name.clone()).unwrap_or_default(),
            age: self.since.elapsed(),
            commands: self.commands.load(Ordering::Relaxed),
            unread_bytes: self.unread_bytes.load(Ordering::Relaxed),
        }
    }

    /// Whether it has logged in as these rules demand.
    pub(super) fn is_allowed_by(&self, rules: &PortRules) -> bool {
        let Some(passwords) = &rules.of_port(self.protocol).passwords else { return true };
        let Some(own) = &lock(&self.introduction).key else { return false };
        passwords
            .iter()
            .any(|key| key.hash == own.hash && PortRights::of(key) == PortRights::of(own))
    }

    pub(super) fn ask_to_close(&self) {
        self.is_to_close.store(true, Ordering::Release);
        self.waker.wake();
    }

    /// If it isn't, the task is woken when that changes.
    pub(super) fn is_to_close(&self, context: &Context<'_>) -> bool {
        self.waker.register(context.waker());
        self.is_to_close.load(Ordering::Acquire)
    }
}

fn shown(name: &[u8]) -> String {
    in_line(&String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]))
}
