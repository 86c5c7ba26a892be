//! The connections of clients, and the output to them.
use std::collections::{HashMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout};

use super::Endpoint;
use super::restore::RestoredSession;
use super::writes::PendingWrites;
use crate::backup::{ClientBackup, ClientBindings};
use crate::directory::Directory;
use crate::frame::ClientOrigin;
use crate::framing::Outgoing;
use crate::resume::Device;
use crate::router::Assignment;
use crate::settings::{GatewayWorkerSettings, ListenerSettings};
use crate::stats::GatewayWorkerStats;
use crate::stream::Stream;
use crate::unauthenticated::{UNAUTHENTICATED_MAX, Unauthenticated};
use crate::write_buffer::WriteBuffer;
use orbweb_config::Resume;
use orbweb_gateway::socket::Socket;
use orbweb_gateway::{AdmissionPermit, Cause};
use orbweb_runtime::tasks;

/// With a larger backlog, further messages to a client are dropped.
pub const CLIENT_BACKLOG_MAX: usize = 1_024_000;
/// The memory that an idle client uses.
const CLIENT_BYTES: usize = 2 * 1024;
/// The memory that TLS adds to it.
const TLS_BYTES: usize = 8 * 1024;
/// For this long after a new client, it may still be logging in, and more are likely to follow.
const LOGIN_TIME: Duration = Duration::from_secs(2);
/// A partial message up to this size is buffered even when memory is short.
const PARTIAL_BYTES_ALLOWED: usize = 64 * 1024;
/// How long a closing client may take to read its remaining output.
pub(super) const GRACEFUL_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The same if PHP has closed it: a device on a bad link must still get its last message.
const PHP_CLOSE_TIMEOUT: Duration = Duration::from_secs(60);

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
    last_admitted_at: Option<Instant>,
    stats: Arc<GatewayWorkerStats>,
}

/// A client's connection.
pub(super) struct Client {
    pub(super) id: u32,
    pub(super) listener: Rc<ListenerSettings>,
    pub(super) from: SocketAddr,
    pub(super) connected_at: Instant,
    pub(super) output: WriteBuffer,
    /// The worker that gets its events.
    pub(super) worker: Assignment,
    pub(super) state: ClientState,
    /// Whether a worker has got `onConnect` for it, and no `onClose`.
    pub(super) connect_event_sent: bool,
    /// Whether PHP has closed it.
    pub(super) is_closed_by_php: bool,
    /// Whether it counts in the metrics.
    is_admitted: bool,
    /// How many idle checks have run since this client's last message; see [`super::pings`].
    pub(super) idle_checks: u32,
    pub(super) device: Device,
    /// The running search for the lost client that it continues.
    pub(super) search: Option<AbortHandle>,
    /// One entry for each unanswered ping of a login that has ended. A closing client stays connected for them.
    pub(super) last_pongs: VecDeque<oneshot::Sender<()>>,
    pub(super) restored: Option<Box<RestoredSession>>,
    /// The memory of its inbox reader.
    pub(super) reader_bytes: usize,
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
    /// Workers no longer know it. It is closed once they have handled its `onClose`.
    Detached,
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

    pub(super) fn close_timeout(&self) -> Duration {
        if self.is_closed_by_php { PHP_CLOSE_TIMEOUT } else { GRACEFUL_CLOSE_TIMEOUT }
    }

    pub(super) fn origin(&self, settings: &GatewayWorkerSettings) -> ClientOrigin {
        let (node_address, port) = (settings.node_address, self.listener.port);
        ClientOrigin { node_address, port, from: self.from, client: self.id }
    }

    /// The state from which its `onClose` can be sent later, and its user can resume.
    pub(super) fn to_backup(
        &self,
        directory: &Directory,
        settings: &GatewayWorkerSettings,
    ) -> ClientBackup {
        let Self { id, from, .. } = *self;
        let user = directory.user(id).map(|user| Bytes::copy_from_slice(user));
        let groups = match user.is_some() && settings.resume == Resume::Sessions {
            true => directory.groups(id).map(|group| Bytes::copy_from_slice(group)).collect(),
            false => Vec::new(),
        };
        let bindings = ClientBindings { user, worker: self.worker.to_ref(), groups };
        let session = Bytes::copy_from_slice(directory.session(id));
        ClientBackup { id, port: self.listener.port, from, session, bindings }
    }

    fn send(&mut self, frame: Bytes, writes: &mut PendingWrites) -> bool {
        let pending = self.output.bytes();
        if self.is_closing() || pending > 0 && !writes.has_capacity(frame.len()) {
            return false;
        }

        let is_queued = pending < CLIENT_BACKLOG_MAX
            && writes.push(Endpoint::Client(self.id), &mut self.output, frame).is_ok();
        if !is_queued {
            writes.admission.record_refusal(Cause::Slow, || {
                format!("a client reads too slowly: messages to it are dropped while its backlog has {pending} bytes")
            });
        }
        is_queued
    }

    /// The memory that it uses in addition to its write buffer.
    fn bytes(&self, session: &[u8]) -> usize {
        let tls = if self.listener.certificate.is_some() { TLS_BYTES } else { 0 };
        CLIENT_BYTES + tls + session.len() + self.partial_bytes + self.reader_bytes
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
    pub(super) fn new(stats: Arc<GatewayWorkerStats>) -> Self {
        Self { stats, ..Self::default() }
    }

    pub(super) fn add(
        &mut self,
        id: u32,
        listener: Rc<ListenerSettings>,
        socket: &Rc<Stream>,
        from: SocketAddr,
    ) {
        let client = Client {
            id,
            listener,
            from,
            connected_at: Instant::now(),
            output: WriteBuffer::corked(socket.clone()),
            worker: Assignment::default(),
            state: ClientState::Handshaking,
            connect_event_sent: false,
            is_closed_by_php: false,
            is_admitted: false,
            idle_checks: 0,
            device: Device::default(),
            search: None,
            last_pongs: VecDeque::new(),
            restored: None,
            reader_bytes: 0,
            partial_bytes: 0,
            permit: AdmissionPermit::default(),
            reader: None,
        };
        self.unauthenticated.add(id, from.ip(), client.connected_at);
        self.by_id.insert(id, client);
    }

    /// Records that a client has passed all checks.
    pub(super) fn admit(&mut self, id: u32) {
        let Some(client) = self.by_id.get_mut(&id) else { return };
        client.is_admitted = true;
        self.stats.clients.add(1);
        self.unauthenticated.remove(id);
        self.last_admitted_at = Some(Instant::now());
    }

    /// Whether a client was admitted moments ago.
    pub(super) fn has_logins(&self) -> bool {
        self.last_admitted_at.is_some_and(|at| at.elapsed() < LOGIN_TIME)
    }

    /// Queues a message for a client. It is dropped if the client is a slow consumer.
    pub(super) fn send(&mut self, id: u32, message: &mut Outgoing<'_>, writes: &mut PendingWrites) {
        if let Some(client) = self.by_id.get_mut(&id) {
            client.send(message.encode(client.listener.framing), writes);
        }
    }

    /// The same for an encoded message. Returns whether it was queued.
    pub(super) fn send_frame(&mut self, id: u32, frame: Bytes, writes: &mut PendingWrites) -> bool {
        self.by_id.get_mut(&id).is_some_and(|client| client.send(frame, writes))
    }

    /// Writes a client's pending output. Returns whether its connection must be closed.
    pub(super) fn flush(&mut self, id: u32, session: &[u8], writes: &mut PendingWrites) -> bool {
        let Some(client) = self.by_id.get_mut(&id) else { return false };
        let overhead = client.bytes(session);
        let flushed = writes.flush(Endpoint::Client(id), &mut client.output, overhead);
        flushed.map_or(true, |is_empty| {
            is_empty && client.is_closing() && client.last_pongs.is_empty()
        })
    }

    /// Removes a client, and closes its connection.
    pub(super) fn remove(&mut self, id: u32, writes: &mut PendingWrites) -> Option<Client> {
        let is_unauthenticated = self.unauthenticated.remove(id);
        let mut client = self.by_id.remove(&id)?;
        writes.account(&mut client.output.accounted_bytes, 0);
        self.stats.clients.sub(client.is_admitted.into());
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
                client.close_timeout(),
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
    socket: Rc<Stream>,
    limit: Duration,
    permit: AdmissionPermit,
    rejected: Option<Rc<()>>,
) {
    socket.shutdown_write();
    let read = async {
        let mut discarded = [0; 1024];
        loop {
            socket.raw_readable().await;
            match socket.read_raw(&mut discarded) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => socket.clear_readable(),
                Ok(0) | Err(_) => return,
                Ok(_) => {}
            }
        }
    };
    let _timed_out = timeout(limit, read).await;
    drop((permit, rejected));
}
