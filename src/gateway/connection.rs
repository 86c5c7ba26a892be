//! One connection as its shard holds it: session, socket, messages that wait in either direction, and the
//! ticks at which something is due. Its methods reach nothing but the connection and the facts that they are given.
use std::rc::Rc;

use tokio::task::AbortHandle;

use super::backlog::Backlog;
use super::deferred::DeferredCommands;
use super::large_reads::LargeReads;
use super::permits::ConnectionPermit;
use super::rules::Rules;
use super::session::Session;
use super::shard::{ClientSetup, QueueFlags};
use super::socket::Socket;
use super::timer_wheel::ticks;
use super::wire::WireFormat;
use super::ws::Decoder;
use crate::protocol::ids::ClientId;

mod commands;
mod deadlines;
mod writing;

use commands::TokenBucket;
pub use commands::{COMMANDS_BURST, COMMANDS_PER_SECOND};
pub(super) use deadlines::Deadlines;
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
    pub(super) wire: WireFormat,
    pub(super) socket: Rc<S>,
    pub(super) session: Session,
    pub(super) decoder: Decoder,
    pub(super) backlog: Backlog,
    /// Its requests for long answers; `None` before the first.
    pub(super) large_reads: Option<Box<LargeReads>>,
    /// Commands and deliveries that wait for the connect reply.
    pub(super) pre_connect: Option<Box<PreConnectBuffer>>,
    /// Commands that wait for answers to earlier ones.
    pub(super) deferred: DeferredCommands,
    bucket: TokenBucket,
    pub(super) queue_flags: QueueFlags,
    pub(super) closing: bool,
    /// Set when a draining node has chosen the connection to leave. It may stay a little for its answers.
    pub(super) draining: Option<Box<DrainDeadlines>>,
    /// Whether the shard discards what the client sends over this socket, because the client broke the framing,
    /// or has a feed. The shard still reads it: closing a socket with unread bytes would destroy the last frame.
    pub(super) discard_input: bool,
    /// The task that reads from the socket. `None` while the client is held back; see
    /// [`Connection::must_pause`].
    pub(super) reader: Option<AbortHandle>,
    /// The task that writes to the socket. Set while the socket is full.
    pub(super) writer: Option<AbortHandle>,
    /// Whether the socket was full at the last ping and has taken nothing since.
    pub(super) stalled: bool,
    pub(super) deadlines: Deadlines,
    _permit: ConnectionPermit,
}

/// The ticks of a connection that leaves a draining node.
#[derive(Debug, Clone, Copy)]
pub(super) struct DrainDeadlines {
    /// From this tick on, the shard takes no command. Otherwise a client that always has one open would never
    /// leave.
    pub(super) stop_commands_at: u64,
    /// At this tick, the connection is closed even if answers are missing.
    pub(super) close_at: u64,
}

/// Commands and deliveries that came before the connect reply.
#[derive(Debug, Default)]
pub(super) struct PreConnectBuffer {
    pub(super) commands: Vec<u8>,
    pub(super) frames: Backlog,
}

impl<S: Socket> Connection<S> {
    pub(super) fn new(
        key: ConnectionKey,
        setup: ClientSetup,
        socket: S,
        rules: &Rules,
        now: u64,
    ) -> Self {
        let wire = setup.wire;
        if !wire.sends_pongs() {
            // The client's machine confirms what it gets, as long as it is there.
            socket.set_user_timeout(rules.timeouts.ping_interval + rules.timeouts.pong_timeout);
        }
        let mut session = Session::new(ClientId(rand::random()), setup.query_user);
        session.quota = setup.quota;
        session.hooks.set_headers(setup.headers, &rules.memory);
        session.frame_pings = setup.frame_pings;
        session.sse_cursor = setup.sse_cursor;
        Self {
            key,
            wire,
            socket: Rc::new(socket),
            session,
            decoder: match wire == wire.uncompressed() {
                true => Decoder::default(),
                false => Decoder::with_compression(),
            },
            backlog: Backlog::new(rules.bounds.unread_bytes()),
            large_reads: None,
            pre_connect: None,
            deferred: DeferredCommands::default(),
            bucket: TokenBucket::new(now, &rules.bounds),
            queue_flags: QueueFlags::default(),
            closing: false,
            draining: None,
            discard_input: wire.is_streaming_response(),
            reader: None,
            writer: None,
            stalled: false,
            deadlines: Deadlines {
                close: now + ticks(rules.timeouts.connect_timeout),
                ..Deadlines::default()
            },
            _permit: setup.permit,
        }
    }
}

impl<S> Connection<S> {
    /// Whether the client still has to read what was sent before, or the node what the client has sent. Its pongs may be
    /// late then.
    pub(super) fn is_backlogged(&self) -> bool {
        self.writer.is_some() || self.reader.is_none() || !self.deferred.is_empty()
    }

    /// Whether the client waits for no answer.
    pub(super) fn is_idle(&self) -> bool {
        !self.session.has_pending_requests() && self.deferred.is_empty()
    }

    /// Whether the client is connected, waits for nothing, and has sent nothing since this tick.
    pub(super) fn is_inactive_since(&self, tick: u64) -> bool {
        let is_busy = self.closing || self.session.has_pending_requests() || self.is_backlogged();
        self.session.is_connected() && !is_busy && self.bucket.last_used_at < tick
    }

    /// Whether requests for long answers wait until the client has read earlier ones.
    pub(super) fn has_delayed_reads(&self) -> bool {
        self.large_reads.as_ref().is_some_and(|reads| reads.has_queued())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each idle client takes these bytes. A field that most connections leave empty belongs into a box.
    #[test]
    fn a_connection_stays_small() {
        let (session, total) =
            (size_of::<Session>(), size_of::<Connection<tokio::net::TcpStream>>());
        assert!(session <= 432 && total <= 768, "{session} bytes of {total} are the session");
    }
}
