//! Clients: their connections, and what is written to them.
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
use crate::gateway::socket::Socket;
use crate::gateway::{AdmissionPermit, Cause};
use crate::gatewayworker::GatewayWorkerSettings;
use crate::gatewayworker::frame::ClientOrigin;
use crate::gatewayworker::router::Assignment;
use crate::gatewayworker::unauthenticated::{UNAUTHENTICATED_MAX, Unauthenticated};
use crate::gatewayworker::write_buffer::WriteBuffer;
use crate::tasks;

/// With more bytes waiting for a client, further messages to it are dropped.
pub const CLIENT_BACKLOG_MAX: usize = 1_024_000;
/// The memory that an idle client takes.
const CLIENT_BYTES: usize = 2 * 1024;
/// A part of a message that is shorter is always kept.
const PARTIAL_BYTES_ALLOWED: usize = 64 * 1024;
/// How long a client may take to read its last words.
pub(super) const GRACEFUL_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Default)]
pub(super) struct Clients {
    pub(super) by_id: HashMap<u32, Client>,
    /// Clients before the end of their handshakes.
    pub(super) unauthenticated: Unauthenticated<u32>,
    /// Held by each refused client that may still read why.
    rejected: Rc<()>,
    /// Whether no more clients are let in.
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
    /// Whether a worker knows of it.
    pub(super) announced: bool,
    /// How often the node looked at all clients since this one sent a message; see [`super::idle_checks`].
    pub(super) idle_checks: u32,
    /// Bytes of a message that hasn't arrived in full.
    partial_bytes: usize,
    /// Its place among the connections of this node.
    pub(super) permit: AdmissionPermit,
    pub(super) reader: Option<AbortHandle>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientState {
    /// Before the end of the handshake.
    Handshaking,
    Open,
    /// It gets what waits for it, and then the end.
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

    /// The memory that it takes beside its pipe.
    fn bytes(&self, session: &[u8]) -> usize {
        CLIENT_BYTES + session.len() + self.partial_bytes
    }

    /// Notes how much of a message has come so far. Returns whether it may go on.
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
            announced: false,
            idle_checks: 0,
            partial_bytes: 0,
            permit: AdmissionPermit::default(),
            reader: None,
        };
        self.unauthenticated.add(id, from.ip(), client.connected_at);
        self.by_id.insert(id, client);
    }

    /// Sends a frame to a client. One that reads too slowly misses it.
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
                format!("a client reads too slowly: messages to it are dropped while {pending} bytes wait for it")
            });
        }
    }

    /// Writes to a client now. Returns whether its connection is over.
    pub(super) fn flush(&mut self, id: u32, session: &[u8], writes: &mut PendingWrites) -> bool {
        let Some(client) = self.by_id.get_mut(&id) else { return false };
        let overhead = client.bytes(session);
        let flushed = writes.flush(Endpoint::Client(id), &mut client.output, overhead);
        flushed.map_or(true, |is_empty| is_empty && client.is_closing())
    }

    /// Removes a client, whose connection ends.
    pub(super) fn remove(&mut self, id: u32, writes: &mut PendingWrites) -> Option<Client> {
        let is_unauthenticated = self.unauthenticated.remove(id);
        let mut client = self.by_id.remove(&id)?;
        writes.account(&mut client.output.accounted_bytes, 0);
        if let Some(reader) = client.reader.take() {
            reader.abort();
        }
        // Those who may stay have places, and so a limit of their own.
        let rejected = is_unauthenticated.then(|| self.rejected.clone());
        if client.is_closing()
            && (rejected.is_none() || Rc::strong_count(&self.rejected) <= UNAUTHENTICATED_MAX)
        {
            let permits = (std::mem::take(&mut client.permit), rejected);
            _ = tasks::local::spawn_isolated(close_gracefully(
                client.output.socket.clone(),
                permits,
            ));
        } else {
            client.output.shutdown();
        }
        Some(client)
    }
}

/// Lets a client read what was sent last. To close a socket with unread bytes would destroy it.
async fn close_gracefully(socket: Rc<TcpStream>, permits: (AdmissionPermit, Option<Rc<()>>)) {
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
    drop(permits);
}
