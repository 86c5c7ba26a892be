//! Reads from PHP processes, and executes their commands.
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;

use bytes::Bytes;
use tokio::task::yield_now;

use super::last_receipts::LoginEnd;
use super::php_connection::PhpConnection;
use super::{EventLoop, EventLoopRef, configure_socket, run_turn};
use crate::error_log::PhpErrorKind;
use crate::frame::{BodyFormat, ClientOrigin, FRAME_BYTES_MAX, Frame, PING};
use crate::framing::Outgoing;
use crate::request::ClientChange::{Join, Leave, SetSession};
use crate::request::{ClientChange, PhpMessage, PhpRequest};
use crate::resume::Withdrawal;
use crate::stream::Stream;
use orbweb_config::Resume;
use orbweb_php::{EMPTY_ARRAY, to_json};
use orbweb_runtime::tasks;

/// Maximum number of bytes read from one connection before other tasks get a turn.
pub(super) const READ_BUDGET_BYTES: usize = 256 * 1024;
/// More than a socket's receive buffer holds.
const READ_ALL_BYTES: usize = 2 * FRAME_BYTES_MAX;

/// Serves a newly connected PHP process.
pub(crate) fn serve(event_loop: &EventLoopRef, socket: Stream, from: SocketAddr) {
    start(event_loop, socket, from);
}

/// Starts to read from a connection, and returns its ID.
pub(super) fn start(event_loop: &EventLoopRef, socket: Stream, from: SocketAddr) -> u64 {
    configure_socket(&socket);
    let socket = Rc::new(socket);
    let id = run_turn(event_loop, |event_loop| {
        event_loop.php_connections.add(&socket, from, &mut event_loop.writes)
    });
    let reader =
        tasks::local::spawn_isolated(read_loop(event_loop.clone(), socket, id)).abort_handle();
    if let Some(connection) = event_loop.borrow_mut().php_connections.by_id.get_mut(&id) {
        connection.reader = Some(reader);
    }
    id
}

/// Reads from a connection until EOF.
async fn read_loop(event_loop: EventLoopRef, socket: Rc<Stream>, id: u64) {
    while event_loop
        .borrow()
        .php_connections
        .by_id
        .get(&id)
        .is_some_and(|connection| !connection.eof)
    {
        let pending_query = |connection: &PhpConnection| {
            connection.pending_query.is_some().then(|| connection.query_done.clone())
        };
        let pending = event_loop.borrow().php_connections.by_id.get(&id).and_then(pending_query);
        if let Some(query_done) = pending {
            query_done.notified().await;
            continue;
        }
        socket.raw_readable().await;
        let drained = run_turn(&event_loop, |event_loop| event_loop.read_in_order(id));
        if !drained {
            yield_now().await;
            continue;
        }
        socket.clear_readable();
    }
}

impl EventLoop {
    /// Reads from a connection. A GatewayClient opens a connection for each command, so earlier connections from the
    /// same host are read first.
    fn read_in_order(&mut self, id: u64) -> bool {
        let Some(connection) = self.php_connections.by_id.get(&id) else { return true };
        let from = connection.from;
        if connection.worker.is_none() {
            for earlier in self.php_connections.readable_from_host(from, 0..id) {
                self.read_connection(earlier, READ_ALL_BYTES);
            }
        }
        self.read_connection(id, READ_BUDGET_BYTES)
    }

    /// Reads and executes the input of a connection, up to a query or about `limit` bytes. Returns whether the socket
    /// is drained.
    pub(super) fn read_connection(&mut self, id: u64, limit: usize) -> bool {
        let (mut budget, mut is_empty) = (limit, false);
        loop {
            self.process_input(id);
            let Some(connection) = self.php_connections.by_id.get_mut(&id) else { return true };
            if connection.eof || connection.pending_query.is_some() || budget == 0 {
                return false;
            }
            if is_empty {
                return true;
            }
            match connection.read(&mut self.read_buffer) {
                Ok(length @ 1..) => {
                    budget = budget.saturating_sub(length);
                    // A read that doesn't fill the buffer has drained the socket.
                    is_empty = length < self.read_buffer.len();
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(_) | Err(_) => {
                    connection.eof = true;
                    self.php_connections.handle_eof(id, &mut self.writes);
                }
            }
        }
    }

    /// Executes the buffered input of a connection, up to a query.
    pub(super) fn process_input(&mut self, id: u64) {
        while let Some(connection) = self.php_connections.by_id.get_mut(&id)
            && connection.pending_query.is_none()
        {
            match connection.next_frame() {
                Ok(None) => return,
                Ok(Some(line)) if line.starts_with(b"{") => {
                    connection.remember_hello(&line);
                    self.php_connections.handle_register_line(id, &line, &mut self.writes);
                }
                Ok(Some(frame)) => self.handle_frame(id, frame),
                Err(reason) => {
                    self.php_connections.refuse(
                        id,
                        PhpErrorKind::Malformed,
                        || reason,
                        &mut self.writes,
                    );
                }
            }
        }
    }

    /// Answers the pending queries. A query must see the commands that its sender wrote earlier on other connections,
    /// so those are read first.
    pub(super) fn process_queries(&mut self) {
        while !self.php_connections.with_query.is_empty() {
            let ids = std::mem::take(&mut self.php_connections.with_query);
            let from = |id: &u64| Some(self.php_connections.by_id.get(id)?.from);
            let mut hosts: Vec<SocketAddr> = ids.iter().filter_map(from).collect();
            hosts.sort_unstable_by_key(|from| from.ip());
            hosts.dedup_by_key(|from| from.ip());
            for host in hosts {
                for other in self.php_connections.readable_from_host(host, ..) {
                    self.read_connection(other, READ_ALL_BYTES);
                }
            }
            for id in ids {
                self.start_query(id);
                self.read_connection(id, READ_BUDGET_BYTES);
            }
        }
    }

    /// Executes a frame. A query is deferred until [`EventLoop::process_queries`].
    fn handle_frame(&mut self, id: u64, bytes: Bytes) {
        let Self { php_connections: connections, writes, .. } = self;
        writes.batching.record_input();
        let request = match Frame::parse(&bytes) {
            Ok(frame) => PhpRequest::parse(&frame),
            Err(error) => {
                return connections.refuse(
                    id,
                    PhpErrorKind::Malformed,
                    || error.to_string(),
                    writes,
                );
            }
        };
        let Some(connection) = connections.by_id.get_mut(&id) else { return };
        let is_hello =
            matches!(request, Ok(PhpRequest::WorkerHello(_) | PhpRequest::GatewayClientHello(_)));
        if is_hello {
            connection.remember_hello(&bytes);
        }
        if !connection.authenticated && !is_hello {
            let reason = || "received a command before the secret key".to_owned();
            return connections.refuse(id, PhpErrorKind::WrongSecret, reason, writes);
        }
        if connection.authenticated && request.is_ok() && !connections.admit(id, writes) {
            return;
        }
        match request {
            Ok(PhpRequest::WorkerHello(hello)) => {
                connections.handle_hello(id, &hello, true, writes)
            }
            Ok(PhpRequest::GatewayClientHello(hello)) => {
                connections.handle_hello(id, &hello, false, writes)
            }
            Ok(PhpRequest::Query(_)) => {
                if let Some(connection) = connections.by_id.get_mut(&id) {
                    connection.pending_query = Some(bytes);
                }
                writes.batching.record_query();
                connections.with_query.push(id);
            }
            Ok(command) => {
                self.peers.forward_command(&command, &bytes);
                if let PhpRequest::Send(recipients, message) = &command
                    && let Some(bridge) = &mut self.bridge
                {
                    bridge.publish(recipients, *message);
                }
                self.execute(&command);
            }
            // The connection stays open.
            Err(error) => {
                let from = connections.by_id.get(&id).map(|connection| connection.from.ip());
                connections.errors.record(PhpErrorKind::InvalidCommand, from, || error.to_string());
                if error.expects_response() {
                    connections.reply(id, EMPTY_ARRAY, writes);
                }
            }
        }
    }

    /// Executes a command on the local clients.
    pub(super) fn execute(&mut self, command: &PhpRequest<'_>) {
        if self.settings.resume != Resume::Off {
            let is_gone = |id| !self.directory.contains(id) && !self.peers.is_at_live_peer(id);
            self.withdraw(Withdrawal::of_command(command, is_gone));
        }

        match command {
            PhpRequest::Send(recipients, message) => {
                let clients = self.directory.recipients(recipients);
                if !clients.is_empty() {
                    self.send_to_clients(&clients, *message, recipients.are_inboxes());
                }
            }
            PhpRequest::Kick(client, last_message) => {
                if let Some(message) = last_message {
                    self.send_to_clients(&[*client], *message, false);
                }
                self.kick(*client);
            }
            PhpRequest::Destroy(client) => {
                // A PHP gateway has written earlier messages at once, so it discards only what the socket didn't accept.
                self.kick(*client);
                self.drop_client(*client);
            }
            PhpRequest::Change(client, change) => self.change_client(*client, *change),
            PhpRequest::Ungroup(group) => {
                let members = self.directory.ungroup(group);
                if self.resumes_sessions() {
                    for id in members {
                        self.backup_updates.mark_dirty(id);
                    }
                }
            }
            PhpRequest::WorkerHello(_)
            | PhpRequest::GatewayClientHello(_)
            | PhpRequest::Query(_) => {}
        }
    }

    pub(super) fn change_client(&mut self, id: u32, change: ClientChange<'_>) {
        let previous_user = self.directory.user(id).cloned();
        if let Err(error) = self.directory.change(id, change) {
            return self
                .php_connections
                .errors
                .record(PhpErrorKind::InvalidCommand, None, || error.to_string());
        }

        if matches!(change, SetSession(_)) {
            self.add_restored_keys(id);
        }
        if self.resumes_sessions() || !matches!(change, Join(_) | Leave(_)) {
            self.backup_updates.mark_dirty(id);
        }
        if self.settings.resume != Resume::Off && self.directory.user(id) != previous_user.as_ref()
        {
            self.end_login(id, LoginEnd::Dismissed);
            self.start_login(id);
        }
    }

    fn kick(&mut self, id: u32) {
        if let Some(client) = self.clients.by_id.get_mut(&id) {
            client.is_closed_by_php = true;
        }
        self.close_client(id);
    }

    /// Queues a message from PHP for local clients.
    fn send_to_clients(
        &mut self,
        clients: &[u32],
        PhpMessage { format, body }: PhpMessage<'_>,
        is_for_inbox: bool,
    ) {
        let json = (format == BodyFormat::Serialized).then(|| to_json(body, FRAME_BYTES_MAX));
        let text = match &json {
            None => body,
            Some(Some(json)) => json,
            Some(None) => {
                let reason =
                    "a message is neither a string nor an array that can be encoded as JSON";
                let errors = &mut self.php_connections.errors;
                return errors.record(PhpErrorKind::InvalidMessage, None, || reason.to_owned());
            }
        };
        let is_framed = format == BodyFormat::Framed;
        let mut message = if is_framed { Outgoing::framed(text) } else { Outgoing::new(text) };

        let is_stored = is_for_inbox
            && !is_framed
            && self.settings.resume != Resume::Off
            && self.bridge.as_ref().is_some_and(|bridge| bridge.can_publish(text));
        for client in clients {
            self.send_in_order(*client, &mut message, is_stored.then_some(text));
        }
    }

    /// Sends each worker a heartbeat, so that no firewall or proxy drops the idle connection.
    pub(crate) fn ping_workers(&mut self) {
        let unspecified = "0.0.0.0:0".parse().expect("an address");
        let origin = ClientOrigin {
            node_address: self.settings.node_address,
            port: 0,
            from: unspecified,
            client: 0,
        };
        let ping = origin.encode_event(PING, BodyFormat::Raw, b"", b"");
        self.php_connections.send_to_matching(
            |connection| connection.worker.is_some(),
            &ping,
            &mut self.writes,
        );
    }
}
