//! Accepts and reads client connections, sends their events to workers here or at a peer gateway, and closes them. The
//! module `handshake` runs their handshakes.
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::clients::{Client, ClientState, GRACEFUL_CLOSE_TIMEOUT};
use super::commands::READ_BUDGET_BYTES;
use super::handshake::perform_handshake;
use super::worker_outage::WORKER_TIMEOUT;
use super::{Endpoint, EventLoop, EventLoopRef, configure_socket, run_turn, wait_until};
use crate::backup::ClientBackup;
use crate::frame::{BodyFormat, FRAME_BYTES_MAX, HEADER_BYTES, ON_CLOSE, ON_CONNECT, ON_MESSAGE};
use crate::peer_gateways::PeerMessage;
use crate::router::Route;
use crate::unauthenticated::UNAUTHENTICATED_MAX;
use orbweb_gateway::Cause;
use orbweb_gateway::socket::Socket;
use orbweb_gateway::ws::{self, Flow, Incoming, SizedDecoder, WsError};
use orbweb_runtime::log::span;
use orbweb_runtime::tasks;

/// WebSocket close codes (RFC 6455, section 7.4.1).
const NORMAL: u16 = 1000;
const GOING_AWAY: u16 = 1001;
const TOO_BIG: u16 = 1009;
const TRY_AGAIN_LATER: u16 = 1013;

type MessageDecoder = SizedDecoder<FRAME_BYTES_MAX>;

/// Serves a newly connected client as soon as a worker is available.
pub(crate) fn serve(event_loop: &EventLoopRef, socket: TcpStream, from: SocketAddr) {
    configure_socket(&socket);
    let socket = Rc::new(socket);
    let Some(id) = run_turn(event_loop, |event_loop| event_loop.add_client(&socket, from)) else {
        return;
    };
    let reader =
        tasks::local::spawn_isolated(read_loop(event_loop.clone(), socket, id)).abort_handle();
    match event_loop.borrow_mut().clients.by_id.get_mut(&id) {
        Some(client) => client.reader = Some(reader),
        None => reader.abort(),
    }
}

/// Reads from a client until it disconnects.
async fn read_loop(event_loop: EventLoopRef, socket: Rc<TcpStream>, id: u32) {
    let mut decoder = MessageDecoder::default();
    let is_new = |client: &Client| !client.connect_event_sent;
    if event_loop.borrow().clients.by_id.get(&id).is_some_and(is_new) {
        let _timed_out =
            timeout(WORKER_TIMEOUT, wait_until(&event_loop, EventLoop::has_workers)).await;
        run_turn(&event_loop, |event_loop| event_loop.send_connect_event(id));
    }
    if let Some(mut early_data) = perform_handshake(&event_loop, &socket, id).await
        && !early_data.is_empty()
    {
        run_turn(&event_loop, |event_loop| {
            event_loop.handle_input(id, &mut decoder, Ok(&mut early_data))
        });
    }
    // An aborted task stops only when it yields, and nothing below yields once the client is removed.
    while event_loop.borrow().clients.by_id.contains_key(&id) {
        wait_until(&event_loop, |event_loop| !event_loop.has_backpressure(id)).await;
        // An error means that the connection is closed, which the read detects. Unlike the socket's own method, this
        // one yields to other tasks.
        let _closed = Socket::readable(&*socket).await;
        run_turn(&event_loop, |event_loop| {
            event_loop.read_from_worker_of(id);
            // The worker may have disconnected in the meantime.
            if event_loop.has_backpressure(id) {
                return;
            }
            let mut buffer = std::mem::take(&mut event_loop.read_buffer);
            // Unlike the socket's own method, this one detects that the socket is drained.
            let read = Socket::try_read(&*socket, &mut buffer).map(|length| &mut buffer[..length]);
            event_loop.handle_input(id, &mut decoder, read);
            event_loop.read_buffer = buffer;
        });
    }
}

/// Waits until no client is connected.
pub(crate) async fn all_clients_closed(event_loop: &EventLoopRef) {
    wait_until(event_loop, |event_loop| event_loop.clients.by_id.is_empty()).await;
}

impl EventLoop {
    /// Assigns an ID to a new client, and notifies a worker if one is available. Returns `None` if the client is
    /// refused.
    fn add_client(&mut self, socket: &Rc<TcpStream>, from: SocketAddr) -> Option<u32> {
        if self.clients.is_draining {
            return None;
        }
        let id = self.peers.allocate_id();
        self.clients.add(id, socket, from);
        while let Some(evicted) = self.clients.unauthenticated.next_to_evict() {
            self.record_refusal(evicted, Cause::Requests, || {
                format!(
                    "{UNAUTHENTICATED_MAX} client handshakes are in progress: closed the oldest one from the address with the most"
                )
            });
            self.drop_client(evicted);
        }
        if self.has_workers() {
            self.send_connect_event(id);
        }
        Some(id)
    }

    /// Counts and logs a refusal that closes a client's connection.
    pub(super) fn record_refusal(&self, id: u32, cause: Cause, detail: impl FnOnce() -> String) {
        let _span = self.clients.by_id.get(&id).map(|it| span::connection(it.from).entered());
        self.admission.record_refusal(cause, detail);
    }

    /// Sends `onConnect` to a worker. If there is no worker, the client is disconnected.
    fn send_connect_event(&mut self, id: u32) {
        if !self.clients.by_id.contains_key(&id) {
            return;
        }
        self.directory.add(id);
        if !self.send_event(id, ON_CONNECT, BodyFormat::Raw, b"") {
            let reason = "no worker of GatewayWorker is connected to serve clients";
            self.record_refusal(id, Cause::NoWorker, || reason.to_owned());
            return self.drop_client(id);
        }
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            client.connect_event_sent = true;
        }
        self.backup_updates.mark_dirty(id);
    }

    /// Reads the pending input from a client's worker. Otherwise the client's reply could reach the worker with an
    /// older session than the one that the worker has written in the meantime.
    fn read_from_worker_of(&mut self, id: u32) {
        let client = self.clients.by_id.get(&id);
        let route = client.and_then(|client| {
            self.php_connections.router.current_route(&client.worker, &self.peers)
        });
        if let Some(Route::Local(connection)) = route {
            self.read_connection(connection, READ_BUDGET_BYTES);
        }
    }

    /// Handles the result of a read from a client.
    fn handle_input(&mut self, id: u32, decoder: &mut MessageDecoder, read: io::Result<&mut [u8]>) {
        let is_closing = self.clients.by_id.get(&id).is_none_or(Client::is_closing);
        let bytes = match read {
            Ok([]) => return self.drop_client(id),
            Ok(_) if is_closing => return,
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            Err(_) => return self.drop_client(id),
        };
        if let Err(error) = decoder.feed(bytes, |incoming| self.handle_incoming(id, &incoming)) {
            self.record_refusal(id, Cause::Framing, || error.to_string());
            let code = if error == WsError::TooBig { TOO_BIG } else { error.code() };
            return self.close_client(id, Some(ws::close(code, &error.to_string())));
        }
        if let Some(client) = self.clients.by_id.get_mut(&id)
            && !client.account_partial(
                decoder.buffered_bytes(),
                || self.directory.session(id),
                &mut self.writes,
            )
        {
            let reason = "this node has no memory for the message";
            self.close_client(id, Some(ws::close(TRY_AGAIN_LATER, reason)));
        }
    }

    fn handle_incoming(&mut self, id: u32, incoming: &Incoming<'_>) -> Flow {
        if !self.clients.by_id.get(&id).is_some_and(Client::is_open) {
            return Flow::Stop;
        }
        let message = match incoming {
            Incoming::Text(text) => text.as_bytes(),
            Incoming::Binary(bytes) => bytes,
            Incoming::Ping(payload) => {
                self.clients.send(id, ws::pong(payload), &mut self.writes);
                return Flow::Continue;
            }
            Incoming::Pong => return Flow::Continue,
            Incoming::Close(_) => {
                self.close_client(id, Some(ws::close(NORMAL, "")));
                return Flow::Stop;
            }
        };
        let length = HEADER_BYTES + self.directory.session(id).len() + message.len();
        if length > FRAME_BYTES_MAX {
            let reason = "the message and the session together are too long for a worker";
            self.record_refusal(id, Cause::Framing, || format!("{reason}: {length} bytes"));
            self.close_client(id, Some(ws::close(TOO_BIG, reason)));
            return Flow::Stop;
        }
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            client.idle_checks = 0;
        }
        self.writes.batching.record_input();
        if self.send_event(id, ON_MESSAGE, BodyFormat::Raw, message) {
            return Flow::Continue;
        }
        self.drop_client(id);
        Flow::Stop
    }

    /// Sends an event to a client's worker. Returns false if no worker can take it.
    pub(super) fn send_event(
        &mut self,
        id: u32,
        event: u8,
        format: BodyFormat,
        body: &[u8],
    ) -> bool {
        let Some(client) = self.clients.by_id.get_mut(&id) else { return false };
        let route = self.php_connections.router.route(&mut client.worker, &self.peers);
        let Some(route) = route else { return false };
        let origin = client.origin(&self.settings);
        let event = origin.encode_event(event, format, self.directory.session(id), body);
        self.send_event_via(route, id, event)
    }

    /// Returns false if the event can't be sent over this route.
    pub(super) fn send_event_via(&mut self, route: Route, client: u32, event: Bytes) -> bool {
        match route {
            Route::Local(connection) => {
                self.php_connections.send(connection, event, &mut self.writes)
            }
            Route::Peer(peer) => {
                self.peers.send(peer, PeerMessage::Event { client, frame: event });
                true
            }
        }
    }

    /// Whether reading from a client must pause, because its worker's backlog is too large or no worker is available.
    pub(super) fn has_backpressure(&self, id: u32) -> bool {
        let Some(client) = self.clients.by_id.get(&id) else { return false };
        match self.php_connections.router.current_route(&client.worker, &self.peers) {
            Some(route) if !self.outage.is_active() => {
                self.php_connections.is_congested(route, &self.peers)
            }
            _ => self.is_waiting_for_workers(),
        }
    }

    /// Sends a client its last frame, and then closes the connection. If the socket accepts all output, the client is
    /// removed before this returns.
    pub(super) fn close_client(&mut self, id: u32, last_frame: Option<Bytes>) {
        if let Some(last_frame) = last_frame {
            self.clients.send(id, last_frame, &mut self.writes);
        }
        let Some(client) = self.clients.by_id.get_mut(&id) else { return };
        if client.state == ClientState::Handshaking {
            return self.drop_client(id);
        }
        client.state = ClientState::Closing;
        client.output.socket.set_user_timeout(GRACEFUL_CLOSE_TIMEOUT);
        self.flush(Endpoint::Client(id));
    }

    /// Closes a client's connection at once, and sends `onClose` to its worker.
    pub(super) fn drop_client(&mut self, id: u32) {
        let Some(mut client) = self.clients.remove(id, &mut self.writes) else { return };
        let session = self.directory.remove(id).unwrap_or_default();
        match self.php_connections.router.route(&mut client.worker, &self.peers) {
            None if client.connect_event_sent => {
                let (port, from) = (self.settings.port, client.from);
                let backup = ClientBackup { id, port, from, session: session.into() };
                if !self.outage.buffer_closed_client(backup, &mut self.writes) {
                    self.backup_updates.mark_dirty(id);
                }
            }
            Some(route) if client.connect_event_sent => {
                let origin = client.origin(&self.settings);
                let event = origin.encode_event(ON_CLOSE, BodyFormat::Raw, &session, b"");
                self.send_event_via(route, id, event);
                self.backup_updates.mark_dirty(id);
            }
            _ => {}
        }
        self.php_connections.router.release(client.worker.local.as_ref());
        self.peers.release_id(id);
        if self.clients.by_id.is_empty() {
            self.state_changed.notify_waiters();
        }
    }

    /// Closes up to `count` clients, because this node is draining. Returns how many are left to close.
    pub(crate) fn close_batch(&mut self, count: usize) -> usize {
        self.clients.is_draining = true;
        let remaining = self.clients.by_id.iter().filter(|(_, client)| !client.is_closing());
        let remaining: Vec<u32> = remaining.map(|(id, _)| *id).collect();
        for id in remaining.iter().take(count) {
            self.close_client(*id, Some(ws::close(GOING_AWAY, "this node leaves")));
        }
        remaining.len().saturating_sub(count)
    }

    /// Closes the connections of all clients at once.
    pub(crate) fn drop_all_clients(&mut self) {
        let clients: Vec<u32> = self.clients.by_id.keys().copied().collect();
        for client in clients {
            self.drop_client(client);
        }
    }
}
