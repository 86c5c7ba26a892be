//! Accepts connections, and reads from them.
use std::rc::Rc;

use crate::protocol::client::{Commands, binary_commands, commands};
use crate::protocol::codes::Disconnect;
use crate::tasks;

use super::{Accepted, Shard, SharedShard, Transport, WeakShard};
use crate::gateway::connection::{Connection, ConnectionKey};
use crate::gateway::refusals::Cause;
use crate::gateway::session::Effects;
use crate::gateway::socket::Socket;
use crate::gateway::wire::{Wire, connect_command};
use crate::gateway::ws::{self, Flow, Incoming};
use crate::linger;

/// Reads of one connection before others have their turn.
const READS_A_TURN: usize = 4;

/// How a turn of reading ended.
#[derive(PartialEq, Eq)]
enum ReadTurn {
    AllRead,
    /// There may be more.
    Over,
    /// The client is gone, or must read its answers first.
    Last,
}

impl<S: Socket> Shard<S> {
    pub(super) fn accept<T: Transport<Socket = S>>(&mut self, accepted: Accepted<T>) {
        let Accepted { transport, mut early, mut arrival } = accepted;
        let socket = match transport.attach() {
            Ok(socket) => socket,
            Err(error) => {
                tracing::warn!(%error, "connection.not_attached");
                return self.load.sub();
            }
        };
        let commands = std::mem::take(&mut arrival.commands);
        let introduction = arrival.introduction.take();
        let (rules, now) = (&self.rules, self.wheel.now());
        let connection = |key| Connection::new(key, arrival, socket, rules, now);
        let connection = self.connections.insert(connection);
        let (key, client) = (connection.key, connection.session.info.client);
        if connection.wire.gets_post() {
            let address = self.addressees.add(key, client, &rules.node);
            connection.session.address = Some(Box::new(address));
        }
        connection.session.dialect = introduction.as_ref().map(|it| it.dialect.clone());
        connection.arm(&mut self.wheel, rules);
        read_from(&self.me, connection);
        self.stats.connections.add(1);
        self.stats.connections_opened.add(1);
        if let Some(introduction) = introduction {
            self.session(key, |session, scene, effects| {
                session.meet(*introduction, scene, effects);
            });
        }
        if !commands.is_empty() {
            self.handle_commands(key, &commands);
        }
        if !early.is_empty() {
            self.handle_bytes(key, &mut early);
        }
        self.write_batch();
    }

    /// Reads what is there, as much as one turn allows. `broken`: the socket can't be read any more.
    fn read(&mut self, key: ConnectionKey, broken: bool) -> ReadTurn {
        if broken {
            self.remove(key);
        }
        let mut buffer = std::mem::take(&mut self.read_buffer);
        let now = self.wheel.now();
        let mut turn = ReadTurn::Over;
        for _ in 0..READS_A_TURN {
            let Some(connection) = self.connections.get_mut(key) else { break };
            if connection.must_pause(now, &self.rules.bounds) {
                connection.reader = None;
                match connection.owes_reading() {
                    true => self.stats.held_back.add(1),
                    false => connection.look_again(&mut self.wheel, &self.rules),
                }
                turn = ReadTurn::Last;
                break;
            }
            match connection.socket.try_read(&mut buffer) {
                Ok(0) => self.remove(key),
                Ok(read) => self.handle_bytes(key, &mut buffer[..read]),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                    turn = ReadTurn::AllRead;
                    break;
                }
                Err(_) => self.remove(key),
            }
        }
        self.read_buffer = buffer;
        self.write_batch();
        if self.connections.get_mut(key).is_some() { turn } else { ReadTurn::Last }
    }

    fn handle_bytes(&mut self, key: ConnectionKey, bytes: &mut [u8]) {
        self.stats.bytes_in.add(bytes.len() as u64);
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.deaf {
            return self.count(key);
        }
        let had = connection.unfinished_bytes();
        let mut decoder = std::mem::take(&mut connection.decoder);
        let mut whole = false;
        let fed = decoder.feed(bytes, |incoming| {
            whole |= matches!(incoming, Incoming::Text(_) | Incoming::Binary(_));
            self.handle_incoming(key, incoming)
        });
        for _ in 0..decoder.further_commands() {
            self.count(key);
        }
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.decoder = decoder;
        if let Err(error) = fed {
            connection.deaf = true;
            self.queue.push(connection);
            // The client's close frame can't be read any more, so the shard waits for the end of what it
            // sends.
            self.stats.closed_bad.add(1);
            self.rules.refusals.note(Cause::Framing, || error.to_string());
            self.close_with(key, error.code(), &error.to_string());
        }
        self.count_unfinished(key, had, whole);
    }

    fn handle_incoming(&mut self, key: ConnectionKey, incoming: Incoming<'_>) -> Flow {
        if let Incoming::Close(code) = incoming {
            self.handle_close(key, code);
            return Flow::Stop;
        }
        let now = self.wheel.now();
        let Some(connection) = self.connections.open(key).filter(|it| it.may_begin(now)) else {
            // The connection is closing or about to. Only the client's close frame matters now. Anything else
            // crossed the close on its way, and the shard ignores it.
            return Flow::Continue;
        };
        match (incoming, connection.wire.plain()) {
            (Incoming::Text(text), Wire::Text | Wire::Foreign) => {
                self.handle_message(key, text.as_bytes(), commands(text));
            }
            (Incoming::Binary(frame), Wire::Binary) => {
                self.handle_message(key, frame, binary_commands(frame));
            }
            (Incoming::Text(text), Wire::OneWayText) => self.handle_greeting(key, text),
            (Incoming::Text(_) | Incoming::Binary(_), wire) => {
                let why = match wire {
                    Wire::Binary => "a text message came; use Protobuf",
                    _ => "a binary message came; use JSON",
                };
                self.refuse(key, Disconnect::InappropriateProtocol, Cause::Protocol, why);
            }
            (Incoming::Ping(payload), _) => {
                self.count(key);
                self.push_reply(key, ws::pong(payload));
            }
            (Incoming::Pong, wire) => {
                if connection.session.frame_pings || wire.is_one_way() {
                    // Clients may send a pong without a ping, too.
                    connection.due.pong = 0;
                }
                self.count(key);
            }
            (Incoming::Close(_), _) => {}
        }
        Flow::Continue
    }

    /// Takes a message of a client that otherwise only receives. The first is its request to connect, unless
    /// that came with the handshake. Others mean nothing.
    fn handle_greeting(&mut self, key: ConnectionKey, text: &str) {
        let Some(connection) = self.connections.open(key) else { return };
        let session = &connection.session;
        if session.is_connecting() || session.is_connected() || session.inquiries.has_pending() {
            return self.count(key);
        }
        match connect_command(text.as_bytes()) {
            Ok(command) => drop(self.handle_commands(key, &command)),
            Err(why) => self.refuse(key, Disconnect::BadRequest, Cause::Command, &why),
        }
    }

    /// Counts a frame without commands as one command.
    fn count(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.open(key) else { return };
        if let Err(over) = connection.count_command(self.wheel.now(), &self.rules.bounds) {
            self.close(key, Disconnect::TooManyRequests, &over.to_string());
        }
    }

    /// Carries out the commands of a frame, as many as may be now. Their replies leave in one frame. Returns the length
    /// of those that needn't be kept.
    pub(super) fn handle_frame(
        &mut self,
        key: ConnectionKey,
        frame: &[u8],
        stream: Commands<'_>,
    ) -> usize {
        let rules = self.rules.clone();
        let scene = rules.scene();
        let Some(connection) = self.connections.open(key) else { return frame.len() };
        let mut effects = Effects::of(connection);
        let done = connection.carry_out(frame, stream, &mut self.wheel, scene, &mut effects);
        self.stats.commands.add(done.commands);
        self.carry_out(key, effects, scene);
        if done.commands == 0 && !done.others {
            self.count(key);
        }
        done.bytes
    }
}

/// Begins a task that reads from a connection.
pub(super) fn read_from<S: Socket>(shard: &WeakShard<S>, connection: &mut Connection<S>) {
    let Some(shard) = shard.upgrade() else { return };
    let reader = read_loop(shard, connection.socket.clone(), connection.key);
    connection.reader = Some(tasks::here::single(reader).abort_handle());
}

/// Reads from a client until it is gone or must read its answers first.
async fn read_loop<S: Socket>(shard: SharedShard<S>, socket: Rc<S>, key: ConnectionKey) {
    loop {
        let broken = socket.readable().await.is_err();
        linger::arrived(1);
        let turn = shard.borrow_mut().read(key, broken);
        match turn {
            ReadTurn::AllRead => {}
            // Waiting for the socket would end at once, and give the others no turn.
            ReadTurn::Over => tokio::task::yield_now().await,
            ReadTurn::Last => return,
        }
    }
}
