//! Hears clients: takes their connections, tells workers here or at a sibling what they do, and ends them. `handshake` has
//! their handshakes.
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
use super::{Endpoint, EventLoop, EventLoopRef, configure_socket, run_turn};
use crate::gateway::Cause;
use crate::gateway::socket::Socket;
use crate::gateway::ws::{self, Flow, Incoming, SizedDecoder, WsError};
use crate::gatewayworker::backup::ClientBackup;
use crate::gatewayworker::frame::{
    BodyFormat, FRAME_BYTES_MAX, HEADER_BYTES, ON_CLOSE, ON_CONNECT, ON_MESSAGE,
};
use crate::gatewayworker::peer_gateways::PeerMessage;
use crate::gatewayworker::router::Route;
use crate::gatewayworker::unauthenticated::UNAUTHENTICATED_MAX;
use crate::tasks;

/// The close codes of WebSocket (RFC 6455, section 7.4.1).
const NORMAL: u16 = 1000;
const GOING_AWAY: u16 = 1001;
const TOO_BIG: u16 = 1009;
const TRY_AGAIN_LATER: u16 = 1013;

type MessageDecoder = SizedDecoder<FRAME_BYTES_MAX>;

/// Serves a client that has just connected, as soon as there is a worker for it.
pub(in crate::gatewayworker) fn serve(
    event_loop: &EventLoopRef,
    socket: TcpStream,
    from: SocketAddr,
) {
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

/// Waits until something is so. The hall tells when that may have changed.
pub(in crate::gatewayworker) async fn wait_until(
    event_loop: &EventLoopRef,
    condition: impl Fn(&EventLoop) -> bool,
) {
    let state_changed = event_loop.borrow().state_changed.clone();
    loop {
        let changed = state_changed.notified();
        if condition(&event_loop.borrow()) {
            return;
        }
        changed.await;
    }
}

/// Reads from a client until it is gone.
async fn read_loop(event_loop: EventLoopRef, socket: Rc<TcpStream>, id: u32) {
    let mut decoder = MessageDecoder::default();
    let is_new = |client: &Client| !client.announced;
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
    // A task that is aborted ends only where it waits, and for a client that is gone nothing waits.
    while event_loop.borrow().clients.by_id.contains_key(&id) {
        wait_until(&event_loop, |event_loop| !event_loop.has_backpressure(id)).await;
        // An error means that the client is gone, which reading finds out.
        // Unlike the socket's own method, this one lets other tasks have their turn.
        let _closed = Socket::readable(&*socket).await;
        run_turn(&event_loop, |event_loop| {
            event_loop.read_worker_of(id);
            // Perhaps the worker has gone meanwhile.
            if event_loop.has_backpressure(id) {
                return;
            }
            let mut buffer = std::mem::take(&mut event_loop.read_buffer);
            // Unlike the socket's own method, this one notices that nothing more is there.
            let read = Socket::try_read(&*socket, &mut buffer).map(|length| &mut buffer[..length]);
            event_loop.handle_input(id, &mut decoder, read);
            event_loop.read_buffer = buffer;
        });
    }
}

/// Waits until no client is there.
pub(in crate::gatewayworker) async fn all_clients_closed(event_loop: &EventLoopRef) {
    wait_until(event_loop, |event_loop| event_loop.clients.by_id.is_empty()).await;
}

impl EventLoop {
    /// Gives a new client a number, and tells a worker if there is one. Returns `None` if the client is turned away.
    fn add_client(&mut self, socket: &Rc<TcpStream>, from: SocketAddr) -> Option<u32> {
        if self.clients.is_draining {
            return None;
        }
        let id = self.peers.allocate_id();
        self.clients.add(id, socket, from);
        while let Some(evicted) = self.clients.unauthenticated.next_to_evict() {
            self.admission.record_refusal(Cause::Requests, || {
                format!(
                    "{UNAUTHENTICATED_MAX} clients are in their handshakes: one of the address with most of them was closed"
                )
            });
            self.drop_client(evicted);
        }
        if self.has_workers() {
            self.send_connect_event(id);
        }
        Some(id)
    }

    /// Tells a worker of a new client. Without one, the client is turned away.
    fn send_connect_event(&mut self, id: u32) {
        if !self.clients.by_id.contains_key(&id) {
            return;
        }
        self.directory.add(id);
        if !self.send_event(id, ON_CONNECT, BodyFormat::Raw, b"") {
            let reason = "no worker of GatewayWorker is connected that could serve clients";
            self.admission.record_refusal(Cause::NoWorker, || reason.to_owned());
            return self.drop_client(id);
        }
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            client.announced = true;
        }
        self.backup_reports.mark_dirty(id);
    }

    /// Reads what a client's worker has sent. Otherwise the client's answer to it could reach the worker with a session
    /// that is older than the one that the worker wrote meanwhile.
    fn read_worker_of(&mut self, id: u32) {
        let client = self.clients.by_id.get(&id);
        let route = client.and_then(|client| {
            self.php_connections.router.current_route(&client.worker, &self.peers)
        });
        if let Some(Route::Local(connection)) = route {
            self.read_connection(connection, READ_BUDGET_BYTES);
        }
    }

    /// Handles what came from a client.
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
            self.admission.record_refusal(Cause::Framing, || error.to_string());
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
            self.admission.record_refusal(Cause::Framing, || format!("{reason}: {length} bytes"));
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

    /// Tells the worker of a client about an event. False if there is none that could take it.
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

    /// False if the event can't be brought there.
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

    /// Whether so much waits for a client's worker that the client must wait, too, or none is there just now.
    pub(super) fn has_backpressure(&self, id: u32) -> bool {
        let Some(client) = self.clients.by_id.get(&id) else { return false };
        match self.php_connections.router.current_route(&client.worker, &self.peers) {
            Some(route) if !self.outage.is_active() => {
                self.php_connections.is_congested(route, &self.peers)
            }
            _ => self.is_waiting_for_workers(),
        }
    }

    /// Sends a client the last words, and ends its connection behind them. If the socket has room, the client is gone
    /// when this returns.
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

    /// Ends a client's connection at once, and tells its worker.
    pub(super) fn drop_client(&mut self, id: u32) {
        let Some(mut client) = self.clients.remove(id, &mut self.writes) else { return };
        let session = self.directory.remove(id).unwrap_or_default();
        match self.php_connections.router.route(&mut client.worker, &self.peers) {
            None if client.announced => {
                let (port, from) = (self.settings.port, client.from);
                let backup = ClientBackup { id: id, port, from, session: session.into() };
                if !self.outage.buffer_closed_client(backup, &mut self.writes) {
                    self.backup_reports.mark_dirty(id);
                }
            }
            Some(route) if client.announced => {
                let origin = client.origin(&self.settings);
                let event = origin.encode_event(ON_CLOSE, BodyFormat::Raw, &session, b"");
                self.send_event_via(route, id, event);
                self.backup_reports.mark_dirty(id);
            }
            _ => {}
        }
        self.php_connections.router.release(client.worker.local.as_ref());
        self.peers.release_id(id);
        if self.clients.by_id.is_empty() {
            self.state_changed.notify_waiters();
        }
    }

    /// Closes some of the clients, because this node leaves. Returns how many haven't been told to go yet.
    pub(in crate::gatewayworker) fn close_batch(&mut self, count: usize) -> usize {
        self.clients.is_draining = true;
        let remaining = self.clients.by_id.iter().filter(|(_, client)| !client.is_closing());
        let remaining: Vec<u32> = remaining.map(|(id, _)| *id).collect();
        for id in remaining.iter().take(count) {
            self.close_client(*id, Some(ws::close(GOING_AWAY, "this node leaves")));
        }
        remaining.len().saturating_sub(count)
    }

    /// Ends the connections of all clients at once.
    pub(in crate::gatewayworker) fn drop_all_clients(&mut self) {
        let clients: Vec<u32> = self.clients.by_id.keys().copied().collect();
        clients.into_iter().for_each(|client| self.drop_client(client));
    }
}
