//! Handles slow consumers, and clients that don't finish sending a message. The shard drops publications for them,
//! defers their requests for large replies, and closes some of them when the node runs out of memory.
use bytes::Bytes;

use super::{Shard, timers};
use crate::backlog::{BACKLOG_BYTES_MAX, DropPolicy};
use crate::connection::ConnectionKey;
use crate::pending_input::UNTRACKED_BYTES_MAX;
use crate::refusals::Cause;
use crate::session::Context;
use crate::socket::Socket;
use crate::ws::Decoder;
use orbweb_protocol::codes::DisconnectCode;

/// The close reason for a slow consumer.
pub(super) const BACKLOG_FULL: &str = "the client's backlog exceeds its limit";

impl<S: Socket> Shard<S> {
    /// Queues a push frame. If the backlog is full, drops older publications whose channels allow that.
    pub(super) fn push(&mut self, key: ConnectionKey, frame: Bytes, drop_policy: DropPolicy) {
        let Some(connection) = self.connections.get_open(key) else { return };
        if connection.delivery_backlog().try_push(frame.clone(), drop_policy).is_ok() {
            return self.queue.push(connection);
        }
        let dropped = connection.delivery_backlog().drop_oldest(frame.len());
        let pushed = connection.delivery_backlog().try_push(frame, drop_policy);
        self.stats.dropped_oldest.add(dropped as u64);
        match pushed {
            Ok(()) => self.queue.push(connection),
            Err(_) => self.refuse(key, DisconnectCode::Slow, Cause::Slow, BACKLOG_FULL),
        }
    }

    /// Queues a reply or a ping. They have their own capacity, which publications can't use up.
    pub(super) fn push_reply(&mut self, key: ConnectionKey, frame: Bytes) {
        let Some(connection) = self.connections.get_open(key) else { return };
        match connection.backlog.try_push_reply(frame) {
            Ok(()) => self.queue.push(connection),
            Err(_) => self.refuse(key, DisconnectCode::Slow, Cause::Slow, BACKLOG_FULL),
        }
    }

    /// Sends the deferred requests for large replies that fit in the client's backlog now.
    pub(super) fn resume_large_reads(&mut self, key: ConnectionKey) {
        let waiting =
            self.connections.get_open(key).filter(|connection| connection.has_delayed_reads());
        let Some(connection) = waiting else { return };
        let rules = self.rules.clone();
        let ctx = Context::new(&rules);
        let mut effects = connection.new_effects();
        self.requests.resume_large_reads(connection, ctx, &mut effects);
        self.apply_effects(key, effects, ctx);
    }

    /// Resumes a client whose backlog may have shrunk: sends its deferred requests and reads its commands again.
    pub(super) fn handle_write_progress(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connections.get_mut(key) {
            self.unsent.account(&mut connection.backlog);
        }
        self.resume(key);
        self.resume_large_reads(key);
    }

    /// Closes the connections with the largest backlogs while the node is out of memory for unsent data. The clients
    /// reconnect and recover. Called on each tick.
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
        // Shed at most a quarter of the queued bytes per step, then check how much memory that has freed.
        let mut bytes_to_free = largest.iter().map(|(bytes, _)| bytes).sum::<usize>() / 4;
        largest.retain(|&(bytes, _)| bytes > self.shedding.threshold_bytes);
        largest.sort_unstable_by_key(|&(bytes, _)| std::cmp::Reverse(bytes));
        for (bytes, key) in largest {
            if bytes_to_free == 0 || memory.has_unsent_capacity(0) {
                break;
            }
            bytes_to_free = bytes_to_free.saturating_sub(bytes);
            self.shedding.next_step = now + timers::CLOSE_WAIT_TICKS;
            let reason = "this node has no memory left for the client's backlog";
            self.refuse(key, DisconnectCode::Slow, Cause::Memory, reason);
            if let Some(connection) = self.connections.get_mut(key) {
                self.unsent.account(&mut connection.backlog);
            }
        }
    }

    /// Accounts for the memory of a client's partial message. `bytes_before` is its previous size. `message_completed`
    /// means that a message was completed since then.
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

    /// Closes connections with partial messages until the rest fit in the memory budget.
    pub(super) fn evict_partial_messages(&mut self) {
        while let Some(key) = self.partial_messages.eviction_candidate() {
            let is_authenticated =
                self.connections.get_mut(key).is_some_and(|it| it.session.is_authenticated());
            let (code, reason) = match is_authenticated {
                true => (DisconnectCode::Slow, "this node has no memory left for partial messages"),
                false => (
                    DisconnectCode::Stale,
                    "this node has no memory left for clients that don't finish their connect command",
                ),
            };
            self.refuse(key, code, Cause::Memory, reason);
            if let Some(connection) = self.connections.get_mut(key) {
                // Discard the rest of the message, and any close frame after it.
                (connection.decoder, connection.discard_input) = (Decoder::default(), true);
            }
            self.partial_messages.update(key, is_authenticated, 0, false);
        }
    }
}

/// The state of load shedding on a node that is out of memory. All shards step through the same thresholds, so the
/// largest backlogs are shed first, whichever shard has them.
#[derive(Debug)]
pub(super) struct LoadShedding {
    /// The next step closes connections whose backlog exceeds half of this.
    threshold_bytes: usize,
    /// The tick of the next step. A partially written frame is freed only when the client has read it or its close has
    /// timed out.
    next_step: u64,
}

impl Default for LoadShedding {
    fn default() -> Self {
        Self { threshold_bytes: 4 * BACKLOG_BYTES_MAX, next_step: 0 }
    }
}
