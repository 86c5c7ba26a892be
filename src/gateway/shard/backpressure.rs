//! Holds clients back that send many commands at once, such as all that an application kept while it was offline. Their
//! commands wait, first in the node and then in their sockets, until earlier ones have their answers and the limit of
//! commands a second allows more. Nothing is refused.
use super::Shard;
use super::read::spawn_reader;
use crate::gateway::connection::ConnectionKey;
use crate::gateway::refusals::Cause;
use crate::gateway::socket::Socket;
use crate::protocol::client::Commands;
use crate::protocol::codes::DisconnectCode;

impl<S: Socket> Shard<S> {
    /// Carries out the commands of a frame, or lets them wait behind earlier ones.
    pub(super) fn handle_message(
        &mut self,
        key: ConnectionKey,
        frame: &[u8],
        stream: Commands<'_>,
    ) {
        let has_deferred = self.connections.get_mut(key).is_some_and(|it| !it.deferred.is_empty());
        let consumed = if has_deferred { 0 } else { self.handle_frame(key, frame, stream) };
        self.defer_commands(key, &frame[consumed..], false);
    }

    /// The same for commands that didn't come in a frame of their own. Returns whether they can be read.
    pub(super) fn handle_commands(&mut self, key: ConnectionKey, commands: &[u8]) -> bool {
        let Some(connection) = self.connections.get_open(key) else { return false };
        let Some(stream) = connection.commands(commands) else { return false };
        match connection.has_too_many_unread_replies() {
            // The client must read its answers first. Over a socket, the commands would wait in it.
            true => self.defer_commands(key, commands, false),
            false => self.handle_message(key, commands, stream),
        }
        true
    }

    /// The same for commands that came before those that wait.
    pub(super) fn handle_resumed_commands(&mut self, key: ConnectionKey, commands: &[u8]) {
        let connection = self.connections.get_open(key);
        if let Some(stream) = connection.and_then(|connection| connection.commands(commands)) {
            let consumed = self.handle_frame(key, commands, stream);
            self.defer_commands(key, &commands[consumed..], true);
        }
    }

    /// Lets commands wait. `at_front`: they came before those that wait already.
    fn defer_commands(&mut self, key: ConnectionKey, commands: &[u8], at_front: bool) {
        if commands.is_empty() {
            return;
        }
        let Some(connection) = self.connections.get_open(key) else { return };
        let (format, deferred) = (connection.wire.format(), &mut connection.deferred);
        self.stats.held_back.add(u64::from(deferred.is_empty()));
        let is_queued = match at_front {
            true => deferred.push_front(commands, format),
            false => deferred.push(commands, format),
        };
        if !is_queued {
            let reason = "the client sends many commands and doesn't wait for the answers";
            return self.refuse(key, DisconnectCode::TooManyRequests, Cause::Rate, reason);
        }
        connection.schedule_resume(&mut self.wheel, &self.rules);
    }

    /// Carries out commands that waited, as many as may be now, and reads on if none are left.
    pub(super) fn resume(&mut self, key: ConnectionKey) {
        let now = self.wheel.now();
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.deferred.is_empty() && connection.reader.is_some() {
            return;
        }
        if connection.can_resume(now, &self.rules.bounds) {
            let bytes_before = connection.buffered_input_bytes();
            let mut deferred = std::mem::take(&mut connection.deferred);
            let consumed = match connection.commands(deferred.pending()) {
                Some(stream) => self.handle_frame(key, deferred.pending(), stream),
                None => deferred.pending().len(),
            };
            deferred.consume(consumed);
            if let Some(connection) = self.connections.get_open(key) {
                connection.deferred = deferred;
            }
            self.track_partial_message(key, bytes_before, true);
        }
        let Some(connection) = self.connections.get_mut(key) else { return };
        let must_pause = connection.must_pause(now, &self.rules.bounds);
        if connection.reader.is_none() && !must_pause {
            spawn_reader(&self.weak_self, connection);
        } else if !connection.deferred.is_empty() || !connection.has_too_many_unread_replies() {
            connection.schedule_resume(&mut self.wheel, &self.rules);
        }
    }
}
