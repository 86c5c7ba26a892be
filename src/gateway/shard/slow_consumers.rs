//! Clients that read too slowly, or don't finish what they send. The shard drops publications for them, lets their
//! requests for long answers wait, and closes some when the node has no memory left for them.
use bytes::Bytes;

use super::{Shard, timers};
use crate::gateway::backlog::{BACKLOG_BYTES_MAX, DropPolicy};
use crate::gateway::connection::ConnectionKey;
use crate::gateway::pending_input::UNTRACKED_BYTES_MAX;
use crate::gateway::refusals::Cause;
use crate::gateway::session::Effects;
use crate::gateway::socket::Socket;
use crate::gateway::ws::Decoder;
use crate::protocol::codes::DisconnectCode;

/// Why a client is parted with that reads too slowly.
pub(super) const BACKLOG_FULL: &str = "more waits for this client than is allowed";

impl<S: Socket> Shard<S> {
    /// Adds a frame that the client didn't ask for. If there is no room, it replaces older publications whose
    /// channels allow that.
    pub(super) fn push(&mut self, key: ConnectionKey, frame: Bytes, mark: DropPolicy) {
        let Some(connection) = self.connections.get_open(key) else { return };
        if connection.delivery_backlog().try_push(frame.clone(), mark).is_ok() {
            return self.queue.push(connection);
        }
        let dropped = connection.delivery_backlog().drop_oldest(frame.len());
        let pushed = connection.delivery_backlog().try_push(frame, mark);
        self.stats.dropped_oldest.add(dropped as u64);
        match pushed {
            Ok(()) => self.queue.push(connection),
            Err(_) => self.refuse(key, DisconnectCode::Slow, Cause::Slow, BACKLOG_FULL),
        }
    }

    /// Adds an answer or a ping. These have room of their own, however much is published.
    pub(super) fn push_reply(&mut self, key: ConnectionKey, frame: Bytes) {
        let Some(connection) = self.connections.get_open(key) else { return };
        match connection.backlog.try_push_reply(frame) {
            Ok(()) => self.queue.push(connection),
            Err(_) => self.refuse(key, DisconnectCode::Slow, Cause::Slow, BACKLOG_FULL),
        }
    }

    /// Asks for the long answers for which the client has room now.
    pub(super) fn resume_large_reads(&mut self, key: ConnectionKey) {
        let waiting =
            self.connections.get_open(key).filter(|connection| connection.has_delayed_reads());
        let Some(connection) = waiting else { return };
        let rules = self.rules.clone();
        let ctx = rules.context();
        let mut effects = Effects::for_connection(connection);
        self.requests.resume_large_reads(connection, ctx, &mut effects);
        self.apply_effects(key, effects, ctx);
    }

    /// Lets a client go on that may have read something: its waiting requests are sent, and its commands are
    /// read again.
    pub(super) fn handle_write_progress(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connections.get_mut(key) {
            self.unsent.account(&mut connection.backlog);
        }
        self.resume(key);
        self.resume_large_reads(key);
    }

    /// Closes the connections for which the most waits, while the node has no memory for what clients haven't
    /// read. They come back and recover. Called each tick.
    pub(super) fn shed_load(&mut self) {
        let memory = self.rules.memory.clone();
        if memory.has_unsent_capacity(0) {
            self.shedding = LoadShedding::default();
            return;
        }
        let now = self.wheel.now();
        if now < self.shedding.next_step {
            return;
        }
        self.shedding.threshold_bytes /= 2;
        let open = self.connections.slab.iter().filter(|(_, it)| !it.closing);
        let mut largest: Vec<_> = open.map(|(_, it)| (it.backlog.bytes(), it.key)).collect();
        // At most a quarter of all waiting bytes at a time: then the shard sees how much memory that has
        // freed.
        let mut bytes_to_free = largest.iter().map(|(bytes, _)| bytes).sum::<usize>() / 4;
        largest.retain(|&(bytes, _)| bytes > self.shedding.threshold_bytes);
        largest.sort_unstable_by_key(|&(bytes, _)| std::cmp::Reverse(bytes));
        for (bytes, key) in largest {
            if bytes_to_free == 0 || memory.has_unsent_capacity(0) {
                break;
            }
            bytes_to_free = bytes_to_free.saturating_sub(bytes);
            self.shedding.next_step = now + timers::CLOSE_WAIT_TICKS;
            let reason = "this node has no memory left for what the client hasn't read";
            self.refuse(key, DisconnectCode::Slow, Cause::Memory, reason);
            if let Some(connection) = self.connections.get_mut(key) {
                self.unsent.account(&mut connection.backlog);
            }
        }
    }

    /// Counts what a client has sent and not finished. `bytes_before`: the bytes of that until now. `message_completed`: a message has
    /// come to its end since.
    pub(super) fn track_partial_message(
        &mut self,
        key: ConnectionKey,
        bytes_before: usize,
        message_completed: bool,
    ) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let (bytes, is_authenticated) =
            (connection.buffered_input_bytes(), connection.session.is_authenticated());
        if bytes_before.max(bytes) > UNTRACKED_BYTES_MAX {
            self.partial_messages.update(key, is_authenticated, bytes, message_completed);
            self.evict_partial_messages();
        }
    }

    /// Closes connections with unfinished messages until the others have room.
    pub(super) fn evict_partial_messages(&mut self) {
        while let Some(key) = self.partial_messages.eviction_candidate() {
            let is_authenticated =
                self.connections.get_mut(key).is_some_and(|it| it.session.is_authenticated());
            let (code, reason) = match is_authenticated {
                true => {
                    (DisconnectCode::Slow, "this node has no memory left for unfinished messages")
                }
                false => (
                    DisconnectCode::Stale,
                    "this node has no memory left for clients that don't finish their connect command",
                ),
            };
            self.refuse(key, code, Cause::Memory, reason);
            if let Some(connection) = self.connections.get_mut(key) {
                // The rest of the message means nothing, and a close frame behind it neither.
                (connection.decoder, connection.discard_input) = (Decoder::default(), true);
            }
            self.partial_messages.update(key, is_authenticated, 0, false);
        }
    }
}

/// The next connections that a node without memory closes. All shards go down the same steps, so that the
/// largest go first, whichever shard has them.
#[derive(Debug)]
pub(super) struct LoadShedding {
    /// The next step closes connections for which more than half of this waits, in bytes.
    threshold_bytes: usize,
    /// The tick of the next step. The memory for the rest of a begun frame is free only when the client has
    /// read it or is given up.
    next_step: u64,
}

impl Default for LoadShedding {
    fn default() -> Self {
        Self { threshold_bytes: 4 * BACKLOG_BYTES_MAX, next_step: 0 }
    }
}
