//! One connection as its shard holds it: session, socket, messages that wait in either direction, and the
//! ticks at which something is due. Its methods reach nothing but the connection and the facts that they are given.
use std::rc::Rc;

use tokio::task::AbortHandle;

use super::backlog::Backlog;
use super::later::Later;
use super::places::ConnectionPlace;
use super::reads::LongReads;
use super::rules::Rules;
use super::session::Session;
use super::shard::{Arrival, Listed};
use super::socket::Socket;
use super::wheel::ticks;
use super::wire::Wire;
use super::ws::Decoder;
use crate::protocol::ids::ClientId;

mod commands;
mod due;
mod writing;

use commands::Bucket;
pub use commands::{COMMANDS_BURST, COMMANDS_PER_SECOND};
pub(super) use due::Due;
pub(super) use writing::WriteOutcome;

/// Identifies a connection of a shard. A later connection in the same place has another generation.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct ConnectionKey {
    pub(super) index: usize,
    pub(super) generation: u32,
}

/// A connection.
#[derive(Debug)]
pub(super) struct Connection<S> {
    pub(super) key: ConnectionKey,
    pub(super) wire: Wire,
    pub(super) socket: Rc<S>,
    pub(super) session: Session,
    pub(super) decoder: Decoder,
    pub(super) backlog: Backlog,
    /// Its requests for long answers; `None` before the first.
    pub(super) reads: Option<Box<LongReads>>,
    /// Commands and deliveries that wait for the connect reply.
    pub(super) held: Option<Box<Held>>,
    /// Commands that wait for answers to earlier ones.
    pub(super) later: Later,
    bucket: Bucket,
    pub(super) listed: Listed,
    pub(super) closing: bool,
    /// Set when a draining node has chosen the connection to leave. It may stay a little for its answers.
    pub(super) leaving: Option<Box<LeavingTicks>>,
    /// Whether the shard discards what the client sends over this socket, because the client broke the framing,
    /// or has a feed. The shard still reads it: closing a socket with unread bytes would destroy the last frame.
    pub(super) deaf: bool,
    /// The task that reads from the socket. `None` while the client is held back; see
    /// [`Connection::must_pause`].
    pub(super) reader: Option<AbortHandle>,
    /// The task that writes to the socket. Set while the socket is full.
    pub(super) writer: Option<AbortHandle>,
    /// Whether the socket was full at the last ping and has taken nothing since.
    pub(super) stuck: bool,
    pub(super) due: Due,
    _place: ConnectionPlace,
}

/// The ticks of a connection that leaves a draining node.
#[derive(Debug, Clone, Copy)]
pub(super) struct LeavingTicks {
    /// From this tick on, the shard takes no command. Otherwise a client that always has one open would never
    /// leave.
    pub(super) deaf: u64,
    /// At this tick, the connection is closed even if answers are missing.
    pub(super) end: u64,
}

/// Commands and deliveries that came before the connect reply.
#[derive(Debug, Default)]
pub(super) struct Held {
    pub(super) commands: Vec<u8>,
    pub(super) frames: Backlog,
}

impl<S: Socket> Connection<S> {
    pub(super) fn new(
        key: ConnectionKey,
        arrival: Arrival,
        socket: S,
        rules: &Rules,
        now: u64,
    ) -> Self {
        let wire = arrival.wire;
        if !wire.answers_pings() {
            // The client's machine confirms what it gets, as long as it is there.
            socket.give_up_after(rules.times.ping_interval + rules.times.pong_timeout);
        }
        let mut session = Session::new(ClientId(rand::random()), arrival.query_user);
        session.allowance = arrival.allowance;
        session.inquiries.keep(arrival.headers, &rules.memory);
        session.frame_pings = arrival.frame_pings;
        session.bookmark = arrival.bookmark;
        Self {
            key,
            wire,
            socket: Rc::new(socket),
            session,
            decoder: match wire == wire.plain() {
                true => Decoder::default(),
                false => Decoder::unpacking(),
            },
            backlog: Backlog::new(rules.bounds.unread_bytes()),
            reads: None,
            held: None,
            later: Later::default(),
            bucket: Bucket::new(now, &rules.bounds),
            listed: Listed::default(),
            closing: false,
            leaving: None,
            deaf: wire.is_feed(),
            reader: None,
            writer: None,
            stuck: false,
            due: Due { end: now + ticks(rules.times.connect_timeout), ..Due::default() },
            _place: arrival.place,
        }
    }
}

impl<S> Connection<S> {
    /// Whether the client still has to read what was sent before, or the node what the client has sent. Its pongs may be
    /// late then.
    pub(super) fn is_behind(&self) -> bool {
        self.writer.is_some() || self.reader.is_none() || !self.later.is_empty()
    }

    /// Whether the client waits for no answer.
    pub(super) fn is_idle(&self) -> bool {
        !self.session.awaits() && self.later.is_empty()
    }

    /// Whether the client is connected, waits for nothing, and has sent nothing since this tick.
    pub(super) fn is_quiet_since(&self, tick: u64) -> bool {
        let waits = self.closing || self.session.awaits() || self.is_behind();
        self.session.is_connected() && !waits && self.bucket.used < tick
    }

    /// Whether requests for long answers wait until the client has read earlier ones.
    pub(super) fn waits_to_read(&self) -> bool {
        self.reads.as_ref().is_some_and(|reads| reads.wait())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each idle client takes these bytes. A field that most connections leave empty belongs into a box.
    #[test]
    fn a_connection_stays_small() {
        let (session, all) = (size_of::<Session>(), size_of::<Connection<tokio::net::TcpStream>>());
        assert!(session <= 432 && all <= 768, "{session} bytes of {all} are the session");
    }
}
