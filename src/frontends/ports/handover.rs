//! The sockets that pass from one process of a node to the next, so that application processes notice a restart only as
//! a delay. Listening sockets stay open, and new connections wait in their backlog. Open connections are *suspended*
//! between two requests, and the next process resumes them.
//!
//! The node decides how the descriptors reach the next process.
mod queue;
#[cfg(test)]
mod tests;

use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use socket2::Socket;

use super::PortProtocol;
use super::listener::{bind_socket, is_socket_file, local_address};
use orbweb_config::PortAddress;
use orbweb_runtime::tasks::lock;

/// Beyond this size of all saved subscribers, further ones are closed. Each has its own copy of a shared message.
const SUBSCRIBER_BYTES_MAX: usize = 64 << 20;

/// The sockets that this process has inherited, or will pass on. Clones share the same state. The default keeps none.
#[derive(Clone, Debug, Default)]
pub struct Handover(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    has_successor: AtomicBool,
    listeners: Mutex<Vec<KeptListener>>,
    /// The connections of the previous process that no port has resumed yet.
    inherited: Mutex<Vec<SuspendedConnection>>,
    /// The connections for the next process.
    suspended: Mutex<Vec<SuspendedConnection>>,
    subscribers: Mutex<Vec<SuspendedSubscriber>>,
}

/// A connection for the next process whose subscriptions collect messages until this process ends.
pub(super) struct SuspendedSubscriber {
    pub(super) connection: SuspendedConnection,
    pub(super) save: Box<dyn FnOnce() -> Option<SavedSession> + Send>,
}

impl fmt::Debug for SuspendedSubscriber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.connection.fmt(f)
    }
}

#[derive(Debug)]
struct KeptListener {
    address: PortAddress,
    /// `None` until the address is bound.
    socket: Option<Socket>,
    is_inherited: bool,
}

/// A connection between two processes of the node. It has no unanswered request and no unsent reply.
#[derive(Debug)]
pub(super) struct SuspendedConnection {
    pub(super) socket: Socket,
    pub(super) saved: SavedConnection,
}

/// The state of a suspended connection. The next process may be another release, so fields are encoded with their
/// names, and a new one needs a default.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SavedConnection {
    pub(super) protocol: String,
    pub(super) address: String,
    pub(super) name: String,
    pub(super) library: String,
    /// The hash of the password with which the client has logged in.
    pub(super) key_hash: Option<Bytes>,
    /// The beginning of the next request.
    pub(super) input: Bytes,
    pub(super) session: SavedSession,
    #[serde(default)]
    pub(super) subscriber: Option<SavedSession>,
}

/// The state that a protocol has saved for a suspended connection.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedSession(Bytes);

impl SavedSession {
    pub(super) fn encode(state: &impl Serialize) -> Option<Self> {
        rmp_serde::to_vec_named(state).ok().map(|bytes| Self(bytes.into()))
    }

    /// Returns `None` if another release has saved it in an incompatible form.
    pub fn decode<T: DeserializeOwned>(&self) -> Option<T> {
        orbweb_protocol::msgpack::decode_named(&self.0).ok()
    }
}

impl Handover {
    /// Keeps the listening sockets of these addresses. An address with port 0 is different in each process, and is
    /// ignored.
    pub fn new(addresses: impl IntoIterator<Item = PortAddress>) -> Self {
        let listeners = addresses
            .into_iter()
            .filter(|address| !matches!(address, PortAddress::Tcp(tcp) if tcp.port() == 0))
            .map(|address| KeptListener { address, socket: None, is_inherited: false });
        Self(Arc::new(Inner { listeners: Mutex::new(listeners.collect()), ..Inner::default() }))
    }

    /// Takes over a listening socket of the previous process. If the configuration no longer has its address, the
    /// socket stops listening, even if the service manager still has a descriptor of it.
    pub fn inherit_listener(&self, socket: Socket) {
        let address = local_address(&socket).ok().filter(|address| match address {
            PortAddress::Tcp(_) => true,
            PortAddress::Unix(path) => is_socket_file(path),
        });
        let mut listeners = lock(&self.0.listeners);
        match listeners.iter_mut().find(|it| Some(&it.address) == address.as_ref()) {
            Some(kept) => (kept.socket, kept.is_inherited) = (Some(socket), true),
            // If this fails, the socket isn't listening anyway.
            None => drop(socket.shutdown(Shutdown::Both)),
        }
    }

    /// Takes over the connections that [`Self::take_suspended`] returned in the previous process. Returns their number.
    pub fn inherit_connections(&self, queue: &UnixDatagram) -> io::Result<usize> {
        let connections = queue::receive(queue)?;
        let count = connections.len();
        lock(&self.0.inherited).extend(connections);
        Ok(count)
    }

    /// Returns a non-blocking socket that listens on the address: the inherited one, or else a new one.
    pub fn listen(&self, address: &PortAddress) -> io::Result<Socket> {
        let mut listeners = lock(&self.0.listeners);
        let Some(kept) = listeners.iter_mut().find(|it| it.address == *address) else {
            return bind_socket(address);
        };
        let socket = match &mut kept.socket {
            Some(socket) => socket,
            none => none.insert(bind_socket(address)?),
        };
        socket.set_nonblocking(true)?;
        socket.try_clone()
    }

    /// Whether the listening socket of this address comes from the previous process.
    pub fn is_inherited(&self, address: &PortAddress) -> bool {
        lock(&self.0.listeners).iter().any(|it| it.address == *address && it.is_inherited)
    }

    /// Whether the listening socket of this address outlives this process.
    pub(super) fn outlives_process(&self, address: &PortAddress) -> bool {
        self.has_successor() && lock(&self.0.listeners).iter().any(|it| it.address == *address)
    }

    pub(super) fn take_inherited(&self, protocol: PortProtocol) -> Vec<SuspendedConnection> {
        lock(&self.0.inherited).extract_if(.., |it| it.saved.protocol == protocol.name()).collect()
    }

    /// Closes the inherited connections of ports that this process doesn't serve.
    pub fn close_unclaimed(&self) {
        lock(&self.0.inherited).clear();
    }

    /// Whether a next process is expected to take over the sockets.
    pub fn has_successor(&self) -> bool {
        self.0.has_successor.load(Ordering::Relaxed)
    }

    /// Whether any listening socket outlives this process, so that clients wait for the next one.
    pub fn keeps_listeners(&self) -> bool {
        self.has_successor() && !lock(&self.0.listeners).is_empty()
    }

    /// From now on, ports that close keep their socket files, and suspend their connections.
    pub fn expect_successor(&self) {
        self.0.has_successor.store(true, Ordering::Relaxed);
    }

    /// Gives up all sockets, because no process will take them over. Each then closes with its port.
    pub fn release(&self) {
        self.0.has_successor.store(false, Ordering::Relaxed);
        lock(&self.0.listeners).clear();
        lock(&self.0.suspended).clear();
        lock(&self.0.subscribers).clear();
    }

    /// Returns new descriptors of the listening sockets, for the next process.
    pub fn listeners(&self) -> io::Result<Vec<OwnedFd>> {
        let listeners = lock(&self.0.listeners);
        let sockets = listeners.iter().filter_map(|it| it.socket.as_ref());
        sockets.map(|socket| socket.try_clone().map(OwnedFd::from)).collect()
    }

    /// Passes on a connection that no port serves. Its only state is `input`, which the next process reads first.
    pub fn suspend_stream(&self, protocol: &str, stream: TcpStream, input: Bytes) {
        let saved =
            SavedConnection { protocol: protocol.to_owned(), input, ..SavedConnection::default() };
        self.suspend(SuspendedConnection { socket: stream.into(), saved });
    }

    /// The connections that the previous process passed to [`Self::suspend_stream`], in the same order.
    pub fn take_streams(&self, protocol: &str) -> Vec<(TcpStream, Bytes)> {
        let mut inherited = lock(&self.0.inherited);
        let connections = inherited.extract_if(.., |it| it.saved.protocol == protocol);
        connections.map(|it| (it.socket.into(), it.saved.input)).collect()
    }

    pub(super) fn suspend(&self, connection: SuspendedConnection) {
        lock(&self.0.suspended).push(connection);
    }

    pub(super) fn suspend_subscriber(&self, subscriber: SuspendedSubscriber) {
        lock(&self.0.subscribers).push(subscriber);
    }

    /// Returns one descriptor that holds all suspended connections for the next process, or `None` if there are none.
    /// Closing it closes them.
    pub fn take_suspended(&self) -> io::Result<Option<OwnedFd>> {
        let mut connections = std::mem::take(&mut *lock(&self.0.suspended));
        let mut bytes = 0;
        for SuspendedSubscriber { mut connection, save } in
            std::mem::take(&mut *lock(&self.0.subscribers))
        {
            if bytes < SUBSCRIBER_BYTES_MAX
                && let Some(subscriber) = save()
            {
                bytes += subscriber.0.len();
                connection.saved.subscriber = Some(subscriber);
                connections.push(connection);
            }
        }

        if connections.is_empty() {
            return Ok(None);
        }
        Ok(Some(queue::send(connections)?.into()))
    }
}
