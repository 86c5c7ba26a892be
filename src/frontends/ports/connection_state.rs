//! The state of a connection that other tasks can see: its identity, credentials, statistics and close request.
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock};
use std::task::Context;
use std::time::Duration;

use futures_util::task::AtomicWaker;
use socket2::Socket;
use tokio::time::Instant;

use super::{ConnectionError, PortProtocol, PortRights, PortSettings};
use orbweb_config::ApiKey;
use orbweb_runtime::tasks::lock;

/// A snapshot of one connection, for listings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConnectionInfo {
    /// The connection id, unique since the node started.
    pub id: u64,
    /// The connection's protocol.
    pub protocol: PortProtocol,
    /// The client's address, or `unix`.
    pub address: String,
    /// The node's end of the connection.
    pub socket: SocketInfo,
    /// The name that the client has set.
    pub name: String,
    /// The client library, as reported by the client.
    pub library: String,
    /// The name of the API key that the client authenticated with.
    pub key_name: String,
    /// Time since the client connected.
    pub age: Duration,
    /// The number of commands received.
    pub commands: u64,
    /// Bytes in the write buffer, which the client hasn't read yet.
    pub unread_bytes: u64,
}

/// The node's end of a connection.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SocketInfo {
    /// The address that the client has connected to, or `unix`.
    pub local_address: String,
    /// The file descriptor in the node's process.
    pub descriptor: RawFd,
}

impl SocketInfo {
    pub(super) fn new(socket: &Socket) -> Self {
        let address = socket.local_addr().ok().and_then(|address| address.as_socket());
        let local_address = address.map_or_else(|| "unix".to_owned(), |it| it.to_string());
        Self { local_address, descriptor: socket.as_raw_fd() }
    }
}

/// The state of a connection that is shared with other tasks.
#[derive(Debug)]
pub(super) struct ConnectionState {
    pub(super) id: u64,
    pub(super) protocol: PortProtocol,
    pub(super) address: String,
    /// Set when the connection is admitted.
    pub(super) socket: OnceLock<SocketInfo>,
    pub(super) connected_at: Instant,
    pub(super) identity: Mutex<ClientIdentity>,
    pub(super) commands: AtomicU64,
    pub(super) unread_bytes: AtomicU64,
    close_requested: AtomicBool,
    /// Set when the connection must end at once, without finishing its work.
    abort_reason: OnceLock<ConnectionError>,
    waker: AtomicWaker,
}

/// The names that a client has reported, and the API key that it authenticated with.
#[derive(Debug, Default)]
pub(super) struct ClientIdentity {
    pub(super) name: String,
    pub(super) library: String,
    pub(super) key: Option<ApiKey>,
}

impl ConnectionState {
    pub(super) fn new(id: u64, protocol: PortProtocol, address: String) -> Self {
        Self {
            id,
            protocol,
            address,
            socket: OnceLock::new(),
            connected_at: Instant::now(),
            identity: Mutex::default(),
            commands: AtomicU64::new(0),
            unread_bytes: AtomicU64::new(0),
            close_requested: AtomicBool::new(false),
            abort_reason: OnceLock::new(),
            waker: AtomicWaker::new(),
        }
    }

    pub(super) fn info(&self) -> ConnectionInfo {
        let ClientIdentity { name, library, key } = &*lock(&self.identity);
        ConnectionInfo {
            id: self.id,
            protocol: self.protocol,
            address: self.address.clone(),
            socket: self.socket.get().cloned().unwrap_or_default(),
            name: name.clone(),
            library: library.clone(),
            key_name: key.as_ref().map(|key| key.name.clone()).unwrap_or_default(),
            age: self.connected_at.elapsed(),
            commands: self.commands.load(Ordering::Relaxed),
            unread_bytes: self.unread_bytes.load(Ordering::Relaxed),
        }
    }

    /// Whether the connection's credentials are valid under these settings, with unchanged rights.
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

    pub(super) fn abort(&self, reason: ConnectionError) {
        self.abort_reason.get_or_init(|| reason);
        self.waker.wake();
    }

    pub(super) fn check_aborted(&self) -> Result<(), ConnectionError> {
        self.abort_reason.get().cloned().map_or(Ok(()), Err)
    }

    /// Fails if the connection was aborted, and registers the task to be woken when that happens.
    pub(super) fn poll_aborted(&self, cx: &Context<'_>) -> Result<(), ConnectionError> {
        self.waker.register(cx.waker());
        self.check_aborted()
    }

    /// Returns whether the connection must close, and registers the task to be woken on such a request.
    pub(super) fn poll_close_requested(&self, cx: &Context<'_>) -> bool {
        self.waker.register(cx.waker());
        self.close_requested.load(Ordering::Acquire)
    }
}
