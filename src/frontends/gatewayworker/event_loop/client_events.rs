//! Accepts client connections, sends their events to workers here or at a peer gateway, and closes them. The module
//! `handshake` runs their handshakes, and `client_input` reads their messages.
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;

use super::client_input::read_loop;
use super::clients::ClientState;
use super::last_receipts::LoginEnd;
use super::{Endpoint, EventLoop, EventLoopRef, configure_socket, run_turn};
use crate::frame::{BodyFormat, ON_CLOSE, ON_CONNECT};
use crate::framing::Outgoing;
use crate::peer_gateways::PeerMessage;
use crate::router::Route;
use crate::settings::ListenerSettings;
use crate::stream::Stream;
use crate::unauthenticated::UNAUTHENTICATED_MAX;
use orbweb_gateway::socket::Socket as _;
use orbweb_gateway::socket::tls::TlsSocket;
use orbweb_gateway::{Cause, ws};
use orbweb_runtime::log::span;
use orbweb_runtime::tasks;

/// Serves a newly connected client as soon as a worker is available.
pub(crate) fn serve(
    event_loop: &EventLoopRef,
    listener: &Rc<ListenerSettings>,
    socket: Stream,
    from: SocketAddr,
) {
    configure_socket(&socket);
    let socket = Rc::new(match (socket, &listener.certificate) {
        (Stream::Plain(socket), Some(certificate)) => {
            match TlsSocket::new(socket, certificate.config()) {
                Ok(tls) => Stream::Tls(Box::new(tls)),
                Err(error) => {
                    return event_loop
                        .borrow()
                        .admission
                        .record_refusal(Cause::Tls, || error.to_string());
                }
            }
        }
        (socket, _) => socket,
    });
    let Some(id) =
        run_turn(event_loop, |event_loop| event_loop.add_client(listener, &socket, from))
    else {
        return;
    };
    let reader = read_loop(event_loop.clone(), socket, id, listener.framing);
    let reader = tasks::local::spawn_isolated(reader).abort_handle();
    match event_loop.borrow_mut().clients.by_id.get_mut(&id) {
        Some(client) => client.reader = Some(reader),
        None => reader.abort(),
    }
}

impl EventLoop {
    /// Assigns an ID to a new client, and notifies a worker if one is available. Returns `None` if the client is
    /// refused.
    fn add_client(
        &mut self,
        listener: &Rc<ListenerSettings>,
        socket: &Rc<Stream>,
        from: SocketAddr,
    ) -> Option<u32> {
        if self.clients.is_draining {
            return None;
        }
        let id = self.peers.allocate_id();
        self.clients.add(id, listener.clone(), socket, from);
        while let Some(evicted) = self.clients.unauthenticated.next_to_evict() {
            self.record_refusal(evicted, Cause::Requests, || {
                format!(
                    "{UNAUTHENTICATED_MAX} client handshakes are in progress: closed the oldest one from the address with the most"
                )
            });
            self.drop_client(evicted);
        }
        // For other clients, `onConnect` is the only sign of their admission.
        if listener.framing.is_websocket() && self.has_workers() {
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
    pub(super) fn send_connect_event(&mut self, id: u32) {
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

    /// Sends an event to a client's worker. Returns false if no worker can take it.
    pub(super) fn send_event(
        &mut self,
        id: u32,
        event: u8,
        format: BodyFormat,
        body: &[u8],
    ) -> bool {
        let Some(client) = self.clients.by_id.get_mut(&id) else { return false };
        let previous = client.worker.clone();
        let route = self.php_connections.router.route(&mut client.worker, &self.peers);
        let Some(route) = route else { return false };
        if client.worker != previous {
            self.backup_updates.mark_dirty(id);
        }
        if let Some(restored) = &mut client.restored {
            restored.is_sent = true;
        }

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

    /// Like [`Self::close_client`], but a WebSocket client first gets a close frame.
    pub(super) fn close_with_reason(&mut self, id: u32, code: u16, reason: &str) {
        self.end_login(id, LoginEnd::Disconnected);
        if self.clients.by_id.get(&id).is_some_and(|client| client.listener.framing.is_websocket())
        {
            self.clients.send(
                id,
                &mut Outgoing::framed(&ws::close(code, reason)),
                &mut self.writes,
            );
        }
        self.close_client(id);
    }

    /// Writes a client's backlog, and then closes the connection. If the socket accepts all output, the client is
    /// unknown to PHP when this returns.
    pub(super) fn close_client(&mut self, id: u32) {
        self.end_login(id, LoginEnd::Dismissed);
        let Some(client) = self.clients.by_id.get_mut(&id) else { return };
        if client.state == ClientState::Handshaking {
            return self.drop_client(id);
        }
        client.state = ClientState::Closing;
        client.output.socket.set_user_timeout(client.close_timeout());
        if !client.last_pongs.is_empty() {
            self.send_close_event(id);
        }
        self.flush(Endpoint::Client(id));
    }

    /// Closes a client's connection at once, and sends `onClose` to its worker.
    pub(super) fn drop_client(&mut self, id: u32) {
        self.end_login(id, LoginEnd::Disconnected);
        self.send_close_event(id);
        let Some(client) = self.clients.remove(id, &mut self.writes) else { return };
        self.php_connections.router.release(client.worker.local.as_ref());
        self.peers.release_id(id);
        if self.clients.by_id.is_empty() {
            self.state_changed.notify_waiters();
        }
    }

    /// Makes a client unknown to PHP, and sends `onClose` if that is due. Returns the route that the event took.
    pub(super) fn send_close_event(&mut self, id: u32) -> Option<Route> {
        let Some(client) = self.clients.by_id.get_mut(&id).filter(|it| it.connect_event_sent)
        else {
            self.directory.remove(id);
            return None;
        };
        let route = self.php_connections.router.route(&mut client.worker, &self.peers);
        match route {
            Some(route) => {
                let (origin, session) = (client.origin(&self.settings), self.directory.session(id));
                let event = origin.encode_event(ON_CLOSE, BodyFormat::Raw, session, b"");
                self.send_event_via(route, id, event);
            }
            None => self.outage.buffer_closed_client(
                client.to_backup(&self.directory, &self.settings),
                &mut self.writes,
            ),
        }
        self.forget_client(id);
        route
    }

    /// Makes a client unknown to PHP, without `onClose`.
    pub(super) fn forget_client(&mut self, id: u32) {
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            client.connect_event_sent = false;
        }
        self.directory.remove(id);
        self.backup_updates.mark_dirty(id);
    }
}
