//! Accepts connections, and reads from them.
use std::rc::Rc;

use orbweb_centrifuge::{Commands, json_commands, protobuf_commands};
use orbweb_protocol::codes::DisconnectCode;
use orbweb_runtime::log::span;
use orbweb_runtime::tasks;

use super::{Accepted, Shard, SharedShard, Transport, WeakShard};
use crate::connection::{Connection, ConnectionKey};
use crate::dialect::client::DialectClient;
use crate::refusals::Cause;
use crate::session::Context;
use crate::socket::Socket;
use crate::wire::{WireFormat, connect_command};
use crate::ws::{self, Flow, Incoming};
use orbweb_runtime::linger;

/// Maximum number of reads from one connection before its task yields.
const READS_PER_SLICE: usize = 4;

/// Why a time slice of reading ended.
#[derive(PartialEq, Eq)]
enum ReadOutcome {
    WouldBlock,
    /// The time slice is used up, and more data may be available.
    Yield,
    /// The client has disconnected, or must read its replies first.
    Stop,
}

impl<S: Socket> Shard<S> {
    pub(super) fn accept<T: Transport<Socket = S>>(&mut self, accepted: Accepted<T>) {
        let Accepted { transport, mut early_data, setup: mut client_setup } = accepted;
        let socket = match transport.attach() {
            Ok(socket) => socket,
            Err(error) => {
                tracing::warn!(%error, "connection.not_attached");
                return self.load.remove_connection();
            }
        };
        let commands = std::mem::take(&mut client_setup.commands);
        let handshake = client_setup.dialect_handshake.take();
        let (rules, now) = (&self.rules, self.wheel.now());
        let connection = |key| Connection::new(key, client_setup, socket, rules, now);
        let connection = self.connections.insert(connection);
        let (key, client) = (connection.key, connection.session.info.client);
        if connection.wire.uses_emulation() {
            let address = self.forwarding.add(key, client, &rules.node);
            connection.session.address = Some(Box::new(address));
        }
        connection.session.dialect =
            handshake.as_ref().map(|it| DialectClient::new(it.dialect.clone()).into());
        connection.arm_timer(&mut self.wheel, rules);
        spawn_reader(&self.weak_self, connection);
        self.stats.connections.add(1);
        self.stats.connections_opened.add(1);
        if let Some(handshake) = handshake {
            self.with_session(key, |session, ctx, effects| {
                session.connect_dialect(*handshake, ctx, effects);
            });
        }
        if !commands.is_empty() {
            self.handle_commands(key, &commands);
        }
        if !early_data.is_empty() {
            self.handle_bytes(key, &mut early_data);
        }
        self.write_batch();
    }

    /// Reads the available data for one time slice. `broken` means that the socket is no longer readable.
    fn read(&mut self, key: ConnectionKey, broken: bool) -> ReadOutcome {
        if broken {
            self.remove(key);
        }
        let mut buffer = std::mem::take(&mut self.read_buffer);
        let now = self.wheel.now();
        let mut outcome = ReadOutcome::Yield;
        for _ in 0..READS_PER_SLICE {
            let Some(connection) = self.connections.get_mut(key) else { break };
            if connection.must_pause(now, &self.rules.client_limits) {
                connection.reader = None;
                match connection.has_too_many_unread_replies() {
                    true => self.stats.held_back.add(1),
                    false => connection.schedule_resume(&mut self.wheel, &self.rules),
                }
                outcome = ReadOutcome::Stop;
                break;
            }
            match connection.socket.try_read(&mut buffer) {
                Ok(0) => self.remove(key),
                Ok(len) => self.handle_bytes(key, &mut buffer[..len]),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    outcome = ReadOutcome::WouldBlock;
                    break;
                }
                Err(_) => self.remove(key),
            }
        }
        self.read_buffer = buffer;
        self.write_batch();
        if self.connections.get_mut(key).is_some() { outcome } else { ReadOutcome::Stop }
    }

    fn handle_bytes(&mut self, key: ConnectionKey, bytes: &mut [u8]) {
        self.stats.bytes_in.add(bytes.len() as u64);
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.discard_input {
            return self.count_frame(key);
        }
        let bytes_before = connection.buffered_input_bytes();
        let mut decoder = std::mem::take(&mut connection.decoder);
        let mut message_completed = false;
        let result = decoder.feed(bytes, |incoming| {
            message_completed |= matches!(incoming, Incoming::Text(_) | Incoming::Binary(_));
            self.handle_incoming(key, incoming)
        });
        for _ in 0..decoder.decompression_cost() {
            self.count_frame(key);
        }
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.decoder = decoder;
        if let Err(error) = result {
            let _span = span::client(connection.session.info.client).entered();
            connection.discard_input = true;
            self.queue.push(connection);
            // The client's close frame can't be parsed after a framing error, so the shard waits for EOF.
            self.stats.closed_bad.add(1);
            self.rules.refusals.record(Cause::Framing, || error.to_string());
            self.close_with(key, error.code(), &error.to_string());
        }
        self.track_partial_message(key, bytes_before, message_completed);
    }

    fn handle_incoming(&mut self, key: ConnectionKey, incoming: Incoming<'_>) -> Flow {
        if let Incoming::Close(code) = incoming {
            self.handle_close(key, code);
            return Flow::Stop;
        }
        let Some(connection) = self.connections.get_running(key) else {
            // Only the client's close frame matters. Any other frame raced with the close, and the shard ignores it.
            return Flow::Continue;
        };
        match (incoming, connection.wire.uncompressed()) {
            (Incoming::Text(text), WireFormat::Text | WireFormat::Dialect) => {
                self.handle_message(key, text.as_bytes(), json_commands(text));
            }
            (Incoming::Binary(frame), WireFormat::Binary) => {
                self.handle_message(key, frame, protobuf_commands(frame));
            }
            (Incoming::Text(text), WireFormat::UniText) => {
                self.handle_unidirectional_message(key, text)
            }
            (Incoming::Text(_) | Incoming::Binary(_), wire) => {
                let reason = match wire {
                    WireFormat::Binary => "unexpected text message; use Protobuf",
                    _ => "unexpected binary message; use JSON",
                };
                self.refuse(key, DisconnectCode::InappropriateProtocol, Cause::Protocol, reason);
            }
            (Incoming::Ping(_) | Incoming::Pong, _) if connection.closing => {}
            (Incoming::Ping(payload), _) => {
                self.count_frame(key);
                self.push_reply(key, ws::pong(payload));
            }
            (Incoming::Pong, wire) => {
                if connection.session.frame_pings || wire.is_unidirectional() {
                    self.handle_pong(key);
                }
                self.count_frame(key);
            }
            (Incoming::Close(_), _) => {}
        }
        Flow::Continue
    }

    /// Handles a message from a unidirectional client. The first message is its connect request, unless the handshake
    /// included one. Other messages are ignored.
    fn handle_unidirectional_message(&mut self, key: ConnectionKey, text: &str) {
        let Some(connection) = self.connections.get_open(key) else { return };
        let session = &connection.session;
        if session.is_connecting() || session.is_connected() || session.hooks.has_pending() {
            return self.count_frame(key);
        }
        match connect_command(text.as_bytes()) {
            Ok(command) => drop(self.handle_commands(key, &command)),
            Err(reason) => self.refuse(key, DisconnectCode::BadRequest, Cause::Command, &reason),
        }
    }

    /// Counts a frame without commands as one command toward the rate limit.
    fn count_frame(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_open(key) else { return };
        if let Err(exceeded) = connection.count_command(self.wheel.now(), &self.rules.client_limits)
        {
            self.close(key, DisconnectCode::TooManyRequests, &exceeded.to_string());
        }
    }

    /// Executes as many commands of a frame as the limits allow. Their replies are sent in one frame. Returns the
    /// number of bytes consumed.
    pub(super) fn handle_frame(
        &mut self,
        key: ConnectionKey,
        frame: &[u8],
        commands: Commands<'_>,
    ) -> usize {
        let rules = self.rules.clone();
        let ctx = Context::new(&rules);
        let Some(connection) = self.connections.get_running(key) else { return frame.len() };
        let mut effects = connection.new_effects();
        let progress =
            connection.process_commands(frame, commands, &mut self.wheel, ctx, &mut effects);
        self.stats.commands.add(progress.commands);
        self.apply_effects(key, effects, ctx);
        if progress.commands == 0 && !progress.has_uncounted {
            self.count_frame(key);
        }
        progress.bytes
    }
}

/// Spawns the task that reads from a connection.
pub(super) fn spawn_reader<S: Socket>(shard: &WeakShard<S>, connection: &mut Connection<S>) {
    let Some(shard) = shard.upgrade() else { return };
    let reader = read_loop(shard, connection.socket.clone(), connection.key);
    connection.reader = Some(tasks::local::spawn_isolated(reader).abort_handle());
}

/// Reads from a client until it disconnects or must read its replies first.
async fn read_loop<S: Socket>(shard: SharedShard<S>, socket: Rc<S>, key: ConnectionKey) {
    loop {
        let broken = socket.readable().await.is_err();
        linger::record_arrivals(1);
        let outcome = shard.borrow_mut().read(key, broken);
        match outcome {
            ReadOutcome::WouldBlock => {}
            // The socket is still readable, so awaiting it wouldn't yield to other tasks.
            ReadOutcome::Yield => tokio::task::yield_now().await,
            ReadOutcome::Stop => return,
        }
    }
}
