//! Holds clients back that send many commands at once, such as all that an application kept while it was offline. Their
//! commands wait, first in the node and then in their sockets, until earlier ones have their answers and the limit of
//! commands a second allows more. Nothing is refused.
use super::Shard;
use super::read::read_from;
use crate::gateway::connection::ConnectionKey;
use crate::gateway::refusals::Cause;
use crate::gateway::socket::Socket;
use crate::protocol::client::Commands;
use crate::protocol::codes::Disconnect;

impl<S: Socket> Shard<S> {
    /// Carries out the commands of a frame, or lets them wait behind earlier ones.
    pub(super) fn handle_message(
        &mut self,
        key: ConnectionKey,
        frame: &[u8],
        stream: Commands<'_>,
    ) {
        let waits = self.connections.get_mut(key).is_some_and(|it| !it.later.is_empty());
        let done = if waits { 0 } else { self.handle_frame(key, frame, stream) };
        self.keep(key, &frame[done..], false);
    }

    /// The same for commands that didn't come in a frame of their own. Returns whether they can be read.
    pub(super) fn handle_commands(&mut self, key: ConnectionKey, commands: &[u8]) -> bool {
        let Some(connection) = self.connections.open(key) else { return false };
        let Some(stream) = connection.commands(commands) else { return false };
        match connection.owes_reading() {
            // The client must read its answers first. Over a socket, the commands would wait in it.
            true => self.keep(key, commands, false),
            false => self.handle_message(key, commands, stream),
        }
        true
    }

    /// The same for commands that came before those that wait.
    pub(super) fn handle_first(&mut self, key: ConnectionKey, commands: &[u8]) {
        let connection = self.connections.open(key);
        if let Some(stream) = connection.and_then(|connection| connection.commands(commands)) {
            let done = self.handle_frame(key, commands, stream);
            self.keep(key, &commands[done..], true);
        }
    }

    /// Lets commands wait. `first`: they came before those that wait already.
    fn keep(&mut self, key: ConnectionKey, commands: &[u8], first: bool) {
        if commands.is_empty() {
            return;
        }
        let Some(connection) = self.connections.open(key) else { return };
        let (format, later) = (connection.wire.format(), &mut connection.later);
        self.stats.held_back.add(u64::from(later.is_empty()));
        let fits = match first {
            true => later.push_first(commands, format),
            false => later.push(commands, format),
        };
        if !fits {
            let why = "the client sends many commands and doesn't wait for the answers";
            return self.refuse(key, Disconnect::TooManyRequests, Cause::Rate, why);
        }
        connection.look_again(&mut self.wheel, &self.rules);
    }

    /// Carries out commands that waited, as many as may be now, and reads on if none are left.
    pub(super) fn go_on(&mut self, key: ConnectionKey) {
        let now = self.wheel.now();
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.later.is_empty() && connection.reader.is_some() {
            return;
        }
        if connection.may_go_on(now, &self.rules.bounds) {
            let had = connection.unfinished_bytes();
            let mut later = std::mem::take(&mut connection.later);
            let done = match connection.commands(later.waiting()) {
                Some(stream) => self.handle_frame(key, later.waiting(), stream),
                None => later.waiting().len(),
            };
            later.pass(done);
            if let Some(connection) = self.connections.open(key) {
                connection.later = later;
            }
            self.count_unfinished(key, had, true);
        }
        let Some(connection) = self.connections.get_mut(key) else { return };
        let pauses = connection.must_pause(now, &self.rules.bounds);
        if connection.reader.is_none() && !pauses {
            read_from(&self.me, connection);
        } else if !connection.later.is_empty() || !connection.owes_reading() {
            connection.look_again(&mut self.wheel, &self.rules);
        }
    }
}
