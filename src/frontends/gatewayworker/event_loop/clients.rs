//! The connections of clients, and the output to them.
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::Endpoint;
use super::writes::PendingWrites;
use crate::frame::ClientOrigin;
use crate::router::Assignment;
use crate::settings::GatewayWorkerSettings;
use crate::unauthenticated::{UNAUTHENTICATED_MAX, Unauthenticated};
use crate::write_buffer::WriteBuffer;
use orbweb_gateway::socket::Socket;
use orbweb_gateway::{AdmissionPermit, Cause};
use orbweb_runtime::tasks;

/// With a larger backlog, further messages to a client are dropped.
pub const CLIENT_BACKLOG_MAX: usize = 1_024_000;
/// The memory that an idle client uses.
const CLIENT_BYTES: usize = 2 * 1024;
/// A partial message up to this size is buffered even when memory is short.
const PARTIAL_BYTES_ALLOWED: usize = 64 * 1024;
/// How long a closing client may take to read its remaining output.
pub(super) const GRACEFUL_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// All client connections of this frontend.
#[derive(Default)]
pub(super) struct Clients {
    pub(super) by_id: HashMap<u32, Client>,
    /// Clients that haven't finished their handshake.
    pub(super) unauthenticated: Unauthenticated<u32>,
    /// The reference count is the number of rejected clients that are still connected to read their error response.
    rejected: Rc<()>,
    /// Whether new clients are refused.
    pub(super) is_draining: bool,
}

/// A client's connection.
pub(super) struct Client {
    pub(super) id: u32,
    pub(super) from: SocketAddr,
    pub(super) connected_at: Instant,
    pub(super) output: WriteBuffer,
    /// The worker that gets its events.
    pub(super) worker: Assignment,
    pub(super) state: ClientState,
    /// Whether a worker has got `onConnect` for it.
    pub(super) connect_event_sent: bool,
    /// How many idle checks have run since this client's last message; see [`super::pings`].
    pub(super) idle_checks: u32,
    /// The size of a partially received message.
    partial_bytes: usize,
    /// Counts the client towards the connection limits until it is dropped.
    pub(super) permit: AdmissionPermit,
    pub(super) reader: Option<AbortHandle>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientState {
    /// The handshake isn't finished.
    Handshaking,
    Open,
    /// The backlog is being written, and then the connection is closed.
    Closing,
}

impl Client {
    pub(super) fn is_open(&self) -> bool {
        self.state == ClientState::Open
    }

    pub(super) fn is_closing(&self) -> bool {
        self.state == ClientState::Closing
    }

    pub(super) fn origin(&self, settings: &GatewayWorkerSettings) -> ClientOrigin {
        let GatewayWorkerSettings { node_address: node, port, .. } = *settings;
        ClientOrigin { node_address: node, port, from: self.from, client: self.id }
    }

    /// The memory that it uses in addition to its write buffer.
    fn bytes(&self, session: &[u8]) -> usize {
        CLIENT_BYTES + session.len() + self.partial_bytes
    }

    /// Accounts for the memory of a partially received message. Returns whether reading may continue.
    pub(super) fn account_partial<'a>(
        &mut self,
        partial_bytes: usize,
        session: impl FnOnce() -> &'a [u8],
        writes: &mut PendingWrites,
    ) -> bool {
        if std::mem::replace(&mut self.partial_bytes, partial_bytes) == partial_bytes {
            return true;
        }
        let total = self.bytes(session()) + self.output.bytes();
        writes.account(&mut self.output.accounted_bytes, total);
        partial_bytes <= PARTIAL_BYTES_ALLOWED || writes.has_capacity(0)
    }
}

impl Clients {
    pub(super) fn add(&mut self, id: u32, socket: &Rc<TcpStream>, from: SocketAddr) {
        let client = Client {
            id,
            from,
            connected_at: Instant::now(),
            output: WriteBuffer::corked(socket.clone()),
            worker: Assignment::default(),
            state: ClientState::Handshaking,
            connect_event_sent: false,
            idle_checks: 0,
            partial_bytes: 0,
            permit: AdmissionPermit::default(),
            reader: None,
        };
        self.unauthenticated.add(id, from.ip(), client.connected_at);
        self.by_id.insert(id, client);
    }

    /// Queues a frame for a client. The frame is dropped if the client is a slow consumer.
    pub(super) fn send(&mut self, id: u32, frame: Bytes, writes: &mut PendingWrites) {
        let client = self.by_id.get_mut(&id).filter(|client| !client.is_closing());
        let Some(client) = client else { return };
        let pending = client.output.bytes();
        if pending > 0 && !writes.has_capacity(frame.len()) {
            return;
        }
        if pending >= CLIENT_BACKLOG_MAX
            || writes.push(Endpoint::Client(id), &mut client.output, frame).is_err()
        {
            writes.admission.record_refusal(Cause::Slow, || {
                format!("a client reads too slowly: messages to it are dropped while its backlog has {pending} bytes")
            });
        }
    }

    /// Writes a client's pending output. Returns whether its connection must be closed.
    pub(super) fn flush(&mut self, id: u32, session: &[u8], writes: &mut PendingWrites) -> bool {
        let Some(client) = self.by_id.get_mut(&id) else { return false };
        let overhead = client.bytes(session);
        let flushed = writes.flush(Endpoint::Client(id), &mut client.output, overhead);
        flushed.map_or(true, |is_empty| is_empty && client.is_closing())
    }

    /// Removes a client, and closes its connection.
    pub(super) fn remove(&mut self, id: u32, writes: &mut PendingWrites) -> Option<Client> {
        let is_unauthenticated = self.unauthenticated.remove(id);
        let mut client = self.by_id.remove(&id)?;
        writes.account(&mut client.output.accounted_bytes, 0);
        if let Some(reader) = client.reader.take() {
            reader.abort();
        }
        // Admitted clients hold permits, which already limit their number.
        let rejected = is_unauthenticated.then(|| self.rejected.clone());
        if client.is_closing()
            && (rejected.is_none() || Rc::strong_count(&self.rejected) <= UNAUTHENTICATED_MAX)
        {
            _ = tasks::local::spawn_isolated(close_gracefully(
                client.output.socket.clone(),
                std::mem::take(&mut client.permit),
                rejected,
            ));
        } else {
            client.output.shutdown();
        }
        Some(client)
    }
}

/// Lets a client read the last output. Closing a socket with unread input would reset the connection and discard that
/// output.
async fn close_gracefully(
    socket: Rc<TcpStream>,
    permit: AdmissionPermit,
    rejected: Option<Rc<()>>,
) {
    socket.shutdown_write();
    let read = async {
        let mut discarded = [0; 1024];
        loop {
            let _closed = socket.readable().await;
            match socket.try_read(&mut discarded) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    };
    let _timed_out = timeout(GRACEFUL_CLOSE_TIMEOUT, read).await;
    drop((permit, rejected));
}
