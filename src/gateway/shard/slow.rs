//! Clients that read too slowly, or don't finish what they send. The shard drops publications for them, lets their
//! requests for long answers wait, and closes some when the node has no memory left for them.
use bytes::Bytes;

use super::{Shard, timers};
use crate::gateway::backlog::{BACKLOG_BYTES_MAX, FrameMark};
use crate::gateway::connection::ConnectionKey;
use crate::gateway::refusals::Cause;
use crate::gateway::session::Effects;
use crate::gateway::socket::Socket;
use crate::gateway::unfinished::SHORT_BYTES;
use crate::gateway::ws::Decoder;
use crate::protocol::codes::Disconnect;

/// Why a client is parted with that reads too slowly.
pub(super) const TOO_MUCH_WAITS: &str = "more waits for this client than is allowed";

impl<S: Socket> Shard<S> {
    /// Adds a frame that the client didn't ask for. If there is no room, it replaces older publications whose
    /// channels allow that.
    pub(super) fn push(&mut self, key: ConnectionKey, frame: Bytes, mark: FrameMark) {
        let Some(connection) = self.connections.open(key) else { return };
        if connection.frames().try_push(frame.clone(), mark).is_ok() {
            return self.queue.push(connection);
        }
        let dropped = connection.frames().drop_oldest(frame.len());
        let pushed = connection.frames().try_push(frame, mark);
        self.stats.dropped_oldest.add(dropped as u64);
        match pushed {
            Ok(()) => self.queue.push(connection),
            Err(_) => self.refuse(key, Disconnect::Slow, Cause::Slow, TOO_MUCH_WAITS),
        }
    }

    /// Adds an answer or a ping. These have room of their own, however much is published.
    pub(super) fn push_reply(&mut self, key: ConnectionKey, frame: Bytes) {
        let Some(connection) = self.connections.open(key) else { return };
        match connection.backlog.try_push_reply(frame) {
            Ok(()) => self.queue.push(connection),
            Err(_) => self.refuse(key, Disconnect::Slow, Cause::Slow, TOO_MUCH_WAITS),
        }
    }

    /// Asks for the long answers for which the client has room now.
    pub(super) fn read_on(&mut self, key: ConnectionKey) {
        let waits = self.connections.open(key).filter(|connection| connection.waits_to_read());
        let Some(connection) = waits else { return };
        let rules = self.rules.clone();
        let scene = rules.scene();
        let mut effects = Effects::of(connection);
        self.requests.read_on(connection, scene, &mut effects);
        self.carry_out(key, effects, scene);
    }

    /// Lets a client go on that may have read something: its waiting requests are sent, and its commands are
    /// read again.
    pub(super) fn follow_reading(&mut self, key: ConnectionKey) {
        if let Some(connection) = self.connections.get_mut(key) {
            self.unsent.count(&mut connection.backlog);
        }
        self.go_on(key);
        self.read_on(key);
    }

    /// Closes the connections for which the most waits, while the node has no memory for what clients haven't
    /// read. They come back and recover. Called each tick.
    pub(super) fn shed(&mut self) {
        let memory = self.rules.memory.clone();
        if memory.has_room(0) {
            self.shedding = Shedding::default();
            return;
        }
        let now = self.wheel.now();
        if now < self.shedding.next {
            return;
        }
        self.shedding.above /= 2;
        let open = self.connections.places.iter().filter(|(_, it)| !it.closing);
        let mut most: Vec<_> = open.map(|(_, it)| (it.backlog.bytes(), it.key)).collect();
        // At most a quarter of all waiting bytes at a time: then the shard sees how much memory that has
        // freed.
        let mut wanted = most.iter().map(|(bytes, _)| bytes).sum::<usize>() / 4;
        most.retain(|&(bytes, _)| bytes > self.shedding.above);
        most.sort_unstable_by_key(|&(bytes, _)| std::cmp::Reverse(bytes));
        for (bytes, key) in most {
            if wanted == 0 || memory.has_room(0) {
                break;
            }
            wanted = wanted.saturating_sub(bytes);
            self.shedding.next = now + timers::CLOSE_WAIT_TICKS;
            let why = "this node has no memory left for what the client hasn't read";
            self.refuse(key, Disconnect::Slow, Cause::Memory, why);
            if let Some(connection) = self.connections.get_mut(key) {
                self.unsent.count(&mut connection.backlog);
            }
        }
    }

    /// Counts what a client has sent and not finished. `before`: the bytes of that until now. `whole`: a message has
    /// come to its end since.
    pub(super) fn count_unfinished(&mut self, key: ConnectionKey, before: usize, whole: bool) {
        let Some(connection) = self.connections.get_mut(key) else { return };
        let (bytes, known) = (connection.unfinished_bytes(), connection.session.is_known());
        if before.max(bytes) > SHORT_BYTES {
            self.unfinished.note(key, known, bytes, whole);
            self.make_room();
        }
    }

    /// Closes connections with unfinished messages until the others have room.
    pub(super) fn make_room(&mut self) {
        while let Some(key) = self.unfinished.excess() {
            let known = self.connections.get_mut(key).is_some_and(|it| it.session.is_known());
            let (code, why) = match known {
                true => (Disconnect::Slow, "this node has no memory left for unfinished messages"),
                false => (
                    Disconnect::Stale,
                    "this node has no memory left for clients that don't finish their connect command",
                ),
            };
            self.refuse(key, code, Cause::Memory, why);
            if let Some(connection) = self.connections.get_mut(key) {
                // The rest of the message means nothing, and a close frame behind it neither.
                (connection.decoder, connection.deaf) = (Decoder::default(), true);
            }
            self.unfinished.note(key, known, 0, false);
        }
    }
}

/// The next connections that a node without memory closes. All shards go down the same steps, so that the
/// largest go first, whichever shard has them.
#[derive(Debug)]
pub(super) struct Shedding {
    /// The next step closes connections for which more than half of this waits, in bytes.
    above: usize,
    /// The tick of the next step. The memory for the rest of a begun frame is free only when the client has
    /// read it or is given up.
    next: u64,
}

impl Default for Shedding {
    fn default() -> Self {
        Self { above: 4 * BACKLOG_BYTES_MAX, next: 0 }
    }
}
