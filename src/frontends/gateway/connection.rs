//! The state of one connection in its shard: session, socket, queued input and output, and deadlines. Its methods use
//! only the connection and their arguments.
use std::rc::Rc;

use tokio::task::AbortHandle;

use super::backlog::Backlog;
use super::deferred::DeferredCommands;
use super::large_reads::LargeReads;
use super::permits::ConnectionPermit;
use super::rules::Rules;
use super::session::{Effects, Session};
use super::socket::Socket;
use super::timer_wheel::ticks;
use super::wire::WireFormat;
use super::ws::Decoder;
use orbweb_protocol::ids::ClientId;
use orbweb_runtime::rate_limit::TokenBucket;

mod commands;
mod deadlines;
mod receipt;
mod setup;
mod writing;

pub use commands::{COMMANDS_BURST, COMMANDS_PER_SECOND};
pub(super) use deadlines::Deadlines;
use receipt::Receipt;
pub(super) use setup::ClientSetup;
pub(super) use writing::WriteOutcome;

/// Identifies a connection within a shard. A later connection that reuses the index has a different generation.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) struct ConnectionKey {
    pub(super) index: usize,
    pub(super) generation: u32,
}

/// A client connection.
#[derive(Debug)]
pub(super) struct Connection<S> {
    pub(super) key: ConnectionKey,
    pub(super) wire: WireFormat,
    pub(super) socket: Rc<S>,
    pub(super) session: Session,
    pub(super) decoder: Decoder,
    pub(super) backlog: Backlog,
    /// Its requests that have large replies; `None` before the first.
    pub(super) large_reads: Option<Box<LargeReads>>,
    /// Commands and deliveries that wait for the connect reply.
    pub(super) pre_connect: Option<Box<PreConnectBuffer>>,
    /// Commands that wait for the replies to earlier ones.
    pub(super) deferred: DeferredCommands,
    /// Set while the owner of the inbox doesn't know that the client has received its latest messages.
    pub(super) receipt: Option<Box<Receipt>>,
    /// Limits the rate of commands.
    bucket: TokenBucket,
    /// The tick of the last command, or else of the handshake.
    last_command_at: u64,
    pub(super) queue_flags: QueueFlags,
    pub(super) closing: bool,
    /// Whether the node has closed it only to move its client elsewhere. The client's commands then run until its own
    /// close frame arrives, although they get no replies.
    pub(super) is_migrating: bool,
    /// Set when a draining node has selected the connection for closing. It may stay open briefly for outstanding
    /// replies.
    pub(super) draining: Option<Box<DrainDeadlines>>,
    /// Whether the shard discards input from this socket, because the client violated the framing or uses a streaming
    /// response. The shard still reads it: closing a socket with unread bytes resets the connection, and the last frame
    /// would be lost.
    pub(super) discard_input: bool,
    /// The task that reads from the socket. `None` while reading is paused for backpressure; see
    /// [`Connection::must_pause`].
    pub(super) reader: Option<AbortHandle>,
    /// The task that writes to the socket. Set while the socket is full.
    pub(super) writer: Option<AbortHandle>,
    /// Whether the socket was full at the last ping and has accepted no bytes since.
    pub(super) stalled: bool,
    pub(super) deadlines: Deadlines,
    _permit: ConnectionPermit,
}

/// The shard's write queues that a connection is in.
#[derive(Debug, Default)]
pub(super) struct QueueFlags {
    /// Whether it is written at the end of the current batch of mailbox messages.
    pub(super) batch: bool,
    /// One bit for each size class of large channels. A size class is a range of subscriber counts.
    pub(super) size_classes: u16,
    pub(super) large_backlog: bool,
}

/// The deadlines, in ticks, of a connection that a draining node is closing.
#[derive(Debug, Clone, Copy)]
pub(super) struct DrainDeadlines {
    /// From this tick on, the shard reads no commands until it has closed the connection. Otherwise a client that always
    /// has one in flight would never be closed.
    pub(super) stop_commands_at: u64,
    /// At this tick, the connection is closed even if replies are outstanding.
    pub(super) close_at: u64,
}

/// Commands and deliveries that arrived before the connect reply.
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
            // Without pongs, missing TCP acknowledgements reveal a dead client.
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
            backlog: Backlog::new(rules.client_limits.unread_bytes()),
            large_reads: None,
            pre_connect: None,
            deferred: DeferredCommands::default(),
            receipt: None,
            bucket: TokenBucket::default(),
            last_command_at: now,
            queue_flags: QueueFlags::default(),
            closing: false,
            is_migrating: false,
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
    /// Creates empty effects for a call into the session.
    pub(super) fn new_effects(&self) -> Effects {
        Effects::new(self.wire, self.session.dialect.clone())
    }

    /// Whether output or input is backed up. The client's pongs may then be late.
    pub(super) fn is_backlogged(&self) -> bool {
        self.writer.is_some() || self.reader.is_none() || !self.deferred.is_empty()
    }

    /// Whether the client has no outstanding command.
    pub(super) fn is_idle(&self) -> bool {
        !self.session.has_pending_requests() && self.deferred.is_empty()
    }

    /// Whether the client is connected, has nothing outstanding, and has sent nothing since this tick.
    pub(super) fn is_inactive_since(&self, tick: u64) -> bool {
        let is_busy = self.closing || self.session.has_pending_requests() || self.is_backlogged();
        self.session.is_connected() && !is_busy && self.last_command_at < tick
    }

    /// Whether the client would receive, after a reconnect, everything that was published meanwhile.
    pub(super) fn can_recover(&self, rules: &Rules) -> bool {
        let Session { dialect, sse_cursor, subscriptions, .. } = &self.session;
        let keeps_positions =
            dialect.is_none() && (!self.wire.is_unidirectional() || sse_cursor.is_some());
        keeps_positions && subscriptions.are_recoverable(rules)
    }

    /// Whether requests for large replies are delayed until the client has read earlier ones.
    pub(super) fn has_delayed_reads(&self) -> bool {
        self.large_reads.as_ref().is_some_and(|reads| reads.has_queued())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every idle client costs this many bytes. A field that is empty for most connections should be boxed.
    #[test]
    fn a_connection_stays_small() {
        let (session, total) =
            (size_of::<Session>(), size_of::<Connection<tokio::net::TcpStream>>());
        assert!(session <= 432 && total <= 768, "{session} bytes of {total} are the session");
    }
}
