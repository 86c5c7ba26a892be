//! Writes to connections, and closes them.
use std::rc::Rc;

use crate::gateway::backlog::{Backlog, WRITE_BYTES_MAX};
use crate::protocol::codes::Disconnect;
use crate::tasks;

use super::{Shard, SharedShard, WeakShard, timers};
use crate::gateway::connection::{ConnectionKey, WriteOutcome};
use crate::gateway::refusals::Cause;
use crate::gateway::session::Effects;
use crate::gateway::socket::Socket;
use crate::gateway::wire::Wire;

/// Bytes that the shard writes to subscribers of large channels before others have their turn: some 0.2 ms.
const TURN_BYTES_MAX: usize = 512 * 1024;
/// Answers of more bytes are long. Many of them at once would hold up a shard.
const LONG_ANSWER_BYTES: usize = 32 * 1024;

impl<S: Socket> Shard<S> {
    /// Writes what the batch brought, with one vectored write for each connection. When a client has read, its waiting
    /// requests go on, and may have answers at once.
    pub(super) fn write_batch(&mut self) {
        while let Some(key) = self.queue.next() {
            self.write_one(key);
        }
        if self.queue.batch_written(|| self.rules.unix_us()) {
            take_turns(&self.me, "crowds", Self::write_crowds);
        }
    }

    /// Writes to a connection for which the batch brought something.
    fn write_one(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        connection.listed.batch = false;
        let waits = connection.writer.is_some();
        if !waits && !is_long(&connection.backlog) {
            return self.write_or_wait(key);
        }
        self.unsent.count(&mut connection.backlog);
        if !waits {
            self.write_later(key);
        }
    }

    /// Lists a connection for which much waits, so that the shard writes to it when its turn comes.
    fn write_later(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        if self.queue.push_long(connection) {
            take_turns(&self.me, "long answers", Self::write_long);
        }
    }

    /// Writes to the next connection for which much waits. Returns whether there was one.
    fn write_long(&mut self) -> bool {
        let Some(key) = self.queue.next_long() else { return false };
        if let Some(connection) = self.connections.get_mut(key) {
            connection.listed.long = false;
            if connection.writer.is_none() && !connection.backlog.is_empty() {
                self.write_or_wait(key);
                self.write_batch();
            }
        }
        true
    }

    /// Writes to a few connections of the crowds. Returns whether any are left.
    fn write_crowds(&mut self) -> bool {
        let mut bytes = 0;
        for _ in 0..self.queue.turn() {
            if bytes >= TURN_BYTES_MAX {
                break;
            }
            let Some((key, size)) = self.queue.crowds.pop() else { break };
            let Some(connection) = self.connections.get_mut(key) else { continue };
            connection.listed.crowds &= !(1 << size);
            // The backlog may be empty by now: a subscriber of channels of two sizes is listed twice.
            if connection.writer.is_none() && !connection.backlog.is_empty() {
                bytes += connection.backlog.bytes().min(WRITE_BYTES_MAX);
                self.write_or_wait(key);
            }
        }
        let are_left = self.queue.turn_written(|| self.rules.unix_us());
        self.write_batch();
        are_left
    }

    /// Writes to a connection that has no `writer`. If the socket is full, a task goes on as soon as it
    /// isn't.
    fn write_or_wait(&mut self, key: ConnectionKey) {
        match self.write(key) {
            WriteOutcome::AllAtOnce => return,
            WriteOutcome::SocketFull => {
                let connection = self.connections.get_mut(key);
                if let Some((connection, shard)) = connection.zip(self.me.upgrade()) {
                    let writer = write_loop(shard, connection.socket.clone(), key);
                    connection.writer = Some(tasks::here::single(writer).abort_handle());
                    connection.backlog.deliveries().for_each(|frame| self.unsent.hold(frame));
                }
            }
            WriteOutcome::Part => self.write_later(key),
            WriteOutcome::All | WriteOutcome::Gone => {}
        }
        self.follow_reading(key);
    }

    /// Goes on with a connection whose socket was full. `broken`: it can't be written to any more.
    fn write_rest(&mut self, key: ConnectionKey, broken: bool) -> WriteOutcome {
        if broken {
            self.remove(key);
        }
        let written = self.write(key);
        if written.is_all()
            && let Some(connection) = self.connections.get_mut(key)
        {
            connection.writer = None;
            connection.expect_pong(&mut self.wheel, &self.rules);
        }
        self.follow_reading(key);
        self.write_batch();
        written
    }

    pub(super) fn write(&mut self, key: ConnectionKey) -> WriteOutcome {
        let Some(connection) = self.connections.get_mut(key) else { return WriteOutcome::Gone };
        if connection.wire == Wire::OneWayEvents && connection.tell_place(self.wheel.now()) {
            connection.look_again(&mut self.wheel, &self.rules);
        }
        let end = connection.write(&self.stats.bytes_out);
        if end == WriteOutcome::Gone {
            self.remove(key);
        }
        end
    }

    /// Closes with a reason that is counted and logged under a cause.
    pub(super) fn refuse(&mut self, key: ConnectionKey, code: Disconnect, cause: Cause, why: &str) {
        if let Some(connection) = self.connections.open(key) {
            self.rules.refusals.note_of(&connection.session.info.user, cause, why);
            self.close(key, code, why);
        }
    }

    /// Closes a connection with a code of the protocol, behind the messages that wait. A slow client gets
    /// only the rest of a frame that was begun. The close frame says why, unless `why` is empty.
    pub(super) fn close(&mut self, key: ConnectionKey, code: Disconnect, why: &str) {
        let count = match code {
            Disconnect::Slow => Some(&self.stats.closed_slow),
            Disconnect::NoPong => Some(&self.stats.closed_silent),
            Disconnect::BadRequest | Disconnect::TooManyRequests => Some(&self.stats.closed_bad),
            _ => None,
        };
        count.into_iter().for_each(|count| count.add(1));
        self.close_with(key, code.code(), &code.text(why));
    }

    pub(super) fn close_with(&mut self, key: ConnectionKey, code: u16, reason: &str) {
        let Some(connection) = self.connections.open(key) else { return };
        if is_incident(code, reason) {
            let user = &connection.session.info.user;
            self.rules.refusals.remember(user, || {
                format!("closed a connection of {user} with code {code}: {reason}")
            });
        }
        connection.close(code, reason, self.wheel.now() + timers::CLOSE_WAIT_TICKS);
        tracing::debug!(client = %connection.session.info.client, code, reason, "connection.close");
        connection.arm(&mut self.wheel, &self.rules);
        self.queue.push(connection);
        self.end_session(key);
    }

    /// Takes the client's close frame. It may be the answer to the gateway's.
    pub(super) fn handle_close(&mut self, key: ConnectionKey, code: u16) {
        if self.connections.open(key).is_some() {
            let code = if code == 1005 { 1000 } else { code };
            self.close_with(key, code, "");
            self.write(key);
        }
        self.remove(key);
    }

    /// Forgets a connection: its socket closes.
    pub(super) fn remove(&mut self, key: ConnectionKey) {
        self.end_session(key);
        let Some(connection) = self.connections.remove(key) else { return };
        self.unsent.forget(&connection.backlog);
        self.unfinished.note(key, false, 0, false);
        if connection.wire.gets_post() {
            self.addressees.keys.remove(&connection.session.info.client);
        }
        self.stats.connections.sub(1);
        self.load.sub();
        // One of the two tasks may be the caller. It then ends when it next waits.
        for task in [connection.reader, connection.writer].into_iter().flatten() {
            task.abort();
        }
    }

    fn end_session(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let rules = self.rules.clone();
        let scene = rules.scene();
        let mut effects = Effects::of(connection);
        connection.session.end(scene, &mut effects);
        self.carry_out(key, effects, scene);
    }

    /// Closes all connections. Clients get the messages that their sockets take at once.
    pub(super) fn stop(&mut self) {
        for key in self.connections.keys(|_| true) {
            self.close(key, Disconnect::Shutdown, "");
            while self.write(key) == WriteOutcome::Part {}
            self.remove(key);
        }
    }
}

/// Whether so much waits for a client that others go first.
fn is_long(backlog: &Backlog) -> bool {
    backlog.bytes() > WRITE_BYTES_MAX || backlog.answer_bytes() > LONG_ANSWER_BYTES
}

/// Whether a user should know why a connection was closed. Clients that close it themselves give no reason, and those
/// that move to another node come back at once.
fn is_incident(code: u16, reason: &str) -> bool {
    let moves = [Disconnect::Shutdown, Disconnect::ForceReconnect];
    !reason.is_empty() && !moves.map(Disconnect::code).contains(&code)
}

/// Begins a task that calls `turn` until it returns false. All others have their turns in between.
fn take_turns<S: Socket>(
    shard: &WeakShard<S>,
    task: &'static str,
    turn: fn(&mut Shard<S>) -> bool,
) {
    let Some(shard) = shard.upgrade() else { return };
    tasks::here::errand(task, async move {
        while turn(&mut shard.borrow_mut()) {
            tokio::task::yield_now().await;
        }
    });
}

/// Writes to a connection whose socket is full, until nothing waits any more.
async fn write_loop<S: Socket>(shard: SharedShard<S>, socket: Rc<S>, key: ConnectionKey) {
    loop {
        let broken = socket.writable().await.is_err();
        let written = shard.borrow_mut().write_rest(key, broken);
        match written {
            WriteOutcome::All | WriteOutcome::AllAtOnce | WriteOutcome::Gone => return,
            WriteOutcome::Part => tokio::task::yield_now().await,
            WriteOutcome::SocketFull => {}
        }
    }
}
