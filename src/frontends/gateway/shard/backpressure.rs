//! Applies backpressure to clients that send a burst of commands, such as those that an application buffered while
//! offline. The commands wait, first in the node and then in the socket, until earlier ones have their replies and the
//! rate limit allows more. A client is disconnected if its queue of deferred commands is full.
use super::Shard;
use super::read::spawn_reader;
use crate::connection::ConnectionKey;
use crate::refusals::Cause;
use crate::socket::Socket;
use orbweb_centrifuge::Commands;
use orbweb_protocol::codes::DisconnectCode;

impl<S: Socket> Shard<S> {
    /// Executes the commands of a frame, or defers them behind earlier ones.
    pub(super) fn handle_message(
        &mut self,
        key: ConnectionKey,
        frame: &[u8],
        parser: Commands<'_>,
    ) {
        let has_deferred = self.connections.get_mut(key).is_some_and(|it| !it.deferred.is_empty());
        let consumed = if has_deferred { 0 } else { self.handle_frame(key, frame, parser) };
        self.defer_commands(key, &frame[consumed..], false);
    }

    /// Like [`Self::handle_message`], for commands that didn't arrive in a frame. Returns whether they can be parsed.
    pub(super) fn handle_commands(&mut self, key: ConnectionKey, commands: &[u8]) -> bool {
        let Some(connection) = self.connections.get_open(key) else { return false };
        let Some(parser) = connection.commands(commands) else { return false };
        match connection.has_too_many_unread_replies() {
            // The client must read its replies first. With a socket, the commands would wait in its buffer.
            true => self.defer_commands(key, commands, false),
            false => self.handle_message(key, commands, parser),
        }
        true
    }

    /// Like [`Self::handle_message`], for commands that arrived before the deferred ones.
    pub(super) fn handle_resumed_commands(&mut self, key: ConnectionKey, commands: &[u8]) {
        let connection = self.connections.get_open(key);
        if let Some(parser) = connection.and_then(|connection| connection.commands(commands)) {
            let consumed = self.handle_frame(key, commands, parser);
            self.defer_commands(key, &commands[consumed..], true);
        }
    }

    /// Defers commands. `at_front` means that they arrived before those that are already deferred.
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
            let reason = "the client sends too many commands without waiting for replies";
            return self.refuse(key, DisconnectCode::TooManyRequests, Cause::Rate, reason);
        }
        connection.schedule_resume(&mut self.wheel, &self.rules);
    }

    /// Executes as many deferred commands as the limits allow, and resumes reading if none are left.
    pub(super) fn resume(&mut self, key: ConnectionKey) {
        let now = self.wheel.now();
        let Some(connection) = self.connections.get_mut(key) else { return };
        if connection.deferred.is_empty() && connection.reader.is_some() {
            return;
        }
        if connection.can_resume(now, &self.rules.client_limits) {
            let bytes_before = connection.buffered_input_bytes();
            let mut deferred = std::mem::take(&mut connection.deferred);
            let consumed = match connection.commands(deferred.pending()) {
                Some(parser) => self.handle_frame(key, deferred.pending(), parser),
                None => deferred.pending().len(),
            };
            deferred.consume(consumed);
            if let Some(connection) = self.connections.get_open(key) {
                connection.deferred = deferred;
            }
            self.track_partial_message(key, bytes_before, true);
        }
        let Some(connection) = self.connections.get_mut(key) else { return };
        let must_pause = connection.must_pause(now, &self.rules.client_limits);
        if connection.reader.is_none() && !must_pause {
            spawn_reader(&self.weak_self, connection);
        } else if !connection.deferred.is_empty() || !connection.has_too_many_unread_replies() {
            connection.schedule_resume(&mut self.wheel, &self.rules);
        }
    }
}
