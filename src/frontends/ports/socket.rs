//! Buffered I/O for one connection. Both buffers are charged to the node's memory budget.
use std::future::poll_fn;
use std::io::Read as _;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, BytesMut};
use socket2::SockRef;
use thiserror::Error;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;

use super::connection_state::ConnectionState;
use super::entry::BUFFER_BYTES;
use super::listener::PortSocket;
use super::{ConnectionEntry, Ports};
use orbweb_runtime::memory::MemoryTracker;

/// Capacity to reserve after a read that filled the buffer.
const LARGE_READ_BYTES: usize = 64 << 10;
/// With this many bytes in `output`, the protocol should stop adding more.
const HIGH_WATERMARK_BYTES: usize = 256 << 10;
/// How long a closing connection may make no progress on its remaining output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum bytes read after the node has asked a connection to close. It exceeds the kernel's socket buffer.
const FINAL_READ_BYTES_MAX: usize = 8 << 20;

/// An I/O event on a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SocketEvent {
    /// `input` has new bytes.
    Read,
    /// `output` was blocked or at its high watermark, and has been written completely.
    Flushed,
    /// The client has stopped sending. `input` may still contain commands. Reported once.
    Eof,
    /// The node is draining, or the connection's password was revoked. The protocol must finish its work and return.
    /// Reported once.
    Closing,
}

/// Why the node closes a connection.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ConnectionError {
    /// The client reads too slowly.
    #[error("closed because the client reads too slowly: see `unread_max` and `memory_max`")]
    SlowConsumer,
    /// The node has no memory for the client's input.
    #[error("closed because the node has no memory for a command this large: raise `memory_max`")]
    OutOfMemory,
    /// A protocol-specific reason.
    #[error("closed: {detail}")]
    Refused {
        /// The metric label.
        reason: &'static str,
        /// The description for the log.
        detail: String,
    },
}

impl ConnectionError {
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::SlowConsumer => "unread",
            Self::OutOfMemory => "no_memory",
            Self::Refused { reason, .. } => reason,
        }
    }
}

/// A socket with a read buffer and a write buffer.
#[derive(Debug)]
pub struct BufferedSocket {
    /// Bytes from the client. The protocol consumes complete commands from the front and limits their length.
    pub input: BytesMut,
    /// Bytes for the client. The protocol appends to it.
    pub output: BytesMut,
    inner: Box<dyn PortSocket>,
    ports: Ports,
    state: Arc<ConnectionState>,
    /// Track the bytes by which each buffer exceeds its default size.
    input_growth: MemoryTracker,
    output_growth: MemoryTracker,
    last_read_was_full: bool,
    /// Whether the socket accepted only a part of `output`.
    is_write_blocked: bool,
    write_failed: bool,
    is_eof: bool,
    closing_reported: bool,
}

impl BufferedSocket {
    pub(super) fn new(socket: Box<dyn PortSocket>, entry: &ConnectionEntry) -> Self {
        let memory = &entry.ports.0.memory;
        Self {
            input: BytesMut::with_capacity(BUFFER_BYTES),
            output: BytesMut::new(),
            inner: socket,
            ports: entry.ports.clone(),
            state: entry.state.clone(),
            input_growth: memory.incoming_tracker(),
            output_growth: memory.unsent_tracker(),
            last_read_was_full: false,
            is_write_blocked: false,
            write_failed: false,
            is_eof: false,
            closing_reported: false,
        }
    }

    /// Writes as much of `output` as the socket accepts, and waits for the next event. Reads only if `may_read` is
    /// true. Cancel-safe.
    pub async fn next_event(&mut self, may_read: bool) -> Result<SocketEvent, ConnectionError> {
        poll_fn(|cx| self.poll_event(cx, may_read)).await
    }

    /// Writes all of `output`. Fails if the client reads nothing within the flush timeout.
    pub async fn flush(&mut self) -> Result<(), ConnectionError> {
        while !self.output.is_empty() {
            let written = poll_fn(|cx| self.poll_write_some(cx));
            timeout(FLUSH_TIMEOUT, written).await.map_err(|_| ConnectionError::SlowConsumer)?;
        }
        Ok(())
    }

    /// Writes as much of `output` as the socket accepts without waiting.
    pub async fn try_flush(&mut self) {
        poll_fn(|cx| {
            self.write_until_blocked(cx);
            Poll::Ready(())
        })
        .await;
        self.is_write_blocked |= !self.output.is_empty();
    }

    /// Whether the socket has accepted every byte that was ever added to `output`.
    pub fn is_flushed(&self) -> bool {
        self.output.is_empty() && !self.write_failed
    }

    /// Whether `output` has reached the high watermark, so that the protocol should stop processing commands.
    pub fn is_congested(&self) -> bool {
        self.output.len() >= HIGH_WATERMARK_BYTES
    }

    /// Appends the bytes that the kernel has already received to `input`, and stops reading. This matters for commands
    /// without a reply, whose senders would never notice their loss.
    pub fn read_remaining(&mut self) {
        let mut remaining = Vec::new();
        // The read ends with `WouldBlock`.
        let _would_block = (&*SockRef::from(&self.inner))
            .take(FINAL_READ_BYTES_MAX as u64)
            .read_to_end(&mut remaining);
        self.input.extend_from_slice(&remaining);
        self.is_eof = true;
    }

    /// Sends a short reply if the socket accepts it immediately, and closes the socket.
    pub(super) fn close_with(self, reply: &[u8]) {
        let socket = SockRef::from(&self.inner);
        // Closing with unread input would reset the connection, and the client might not see the reply.
        let _ignored = (&*socket).read(&mut [0; BUFFER_BYTES]);
        let _ignored = socket.send(reply);
    }

    fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
        may_read: bool,
    ) -> Poll<Result<SocketEvent, ConnectionError>> {
        // A protocol that paused for backpressure needs an event to resume, even if the socket accepts everything at
        // once.
        let was_blocked = self.is_write_blocked || self.is_congested();
        self.write_until_blocked(cx);
        self.is_write_blocked = !self.output.is_empty();
        if self.is_write_blocked || was_blocked {
            self.check_output_limits()?;
        }
        if was_blocked && !self.is_write_blocked {
            return Poll::Ready(Ok(SocketEvent::Flushed));
        }
        if !self.closing_reported && self.state.poll_close_requested(cx) {
            self.closing_reported = true;
            return Poll::Ready(Ok(SocketEvent::Closing));
        }
        let event = if may_read && !self.is_eof { self.poll_read(cx) } else { Poll::Pending };
        if event.is_pending() {
            self.shrink();
        }
        event
    }

    fn write_until_blocked(&mut self, cx: &mut Context<'_>) {
        while !self.output.is_empty() && self.poll_write_some(cx).is_ready() {}
    }

    fn poll_write_some(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let growth = untracked_bytes(&self.output, &self.output_growth);
        self.output_growth.add(growth);
        match ready!(Pin::new(&mut *self.inner).poll_write(cx, &self.output)) {
            Ok(written) if written < self.output.len() => self.output.advance(written),
            Ok(_) => self.output.clear(),
            // The client has disconnected. The commands that it sent earlier are still read.
            Err(_) => {
                self.output.clear();
                self.write_failed = true;
            }
        }
        Poll::Ready(())
    }

    fn check_output_limits(&mut self) -> Result<(), ConnectionError> {
        let (ports, protocol, unread) = (&self.ports, self.state.protocol, self.output.len());
        self.state.unread_bytes.store(unread as u64, Ordering::Relaxed);
        let connections = usize::try_from(ports.connection_count(protocol)).unwrap_or(usize::MAX);
        let has_memory = self.output_growth.is_within_capacity()
            || self.output_growth.is_within_fair_share(connections);
        let is_within_limit =
            unread <= ports.0.settings.load().for_protocol(protocol).unread_bytes_max;
        if unread == 0 || (has_memory && is_within_limit) {
            Ok(())
        } else {
            Err(ConnectionError::SlowConsumer)
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<SocketEvent, ConnectionError>> {
        self.input.reserve(BUFFER_BYTES / 2);
        if self.last_read_was_full && self.input_growth.is_within_capacity() {
            self.input.reserve(LARGE_READ_BYTES);
        }
        let growth = untracked_bytes(&self.input, &self.input_growth);
        if growth > 0 && !self.input_growth.try_add(growth) {
            // Small commands keep working while large ones on other connections use up the memory.
            if self.input.len() > BUFFER_BYTES {
                return Poll::Ready(Err(ConnectionError::OutOfMemory));
            }
            self.input_growth.add(growth);
        }
        let read = pin!(self.inner.read_buf(&mut self.input)).poll(cx);
        self.last_read_was_full = self.input.len() == self.input.capacity();
        self.is_eof = !matches!(ready!(read), Ok(1..));
        Poll::Ready(Ok(if self.is_eof { SocketEvent::Eof } else { SocketEvent::Read }))
    }

    /// Shrinks grown buffers that are nearly empty.
    fn shrink(&mut self) {
        for (buffer, growth) in
            [(&mut self.input, &mut self.input_growth), (&mut self.output, &mut self.output_growth)]
        {
            if growth.bytes() > 0 && buffer.len() <= BUFFER_BYTES / 2 {
                let mut shrunk = BytesMut::with_capacity(BUFFER_BYTES);
                shrunk.extend_from_slice(buffer);
                *buffer = shrunk;
                growth.sub(growth.bytes() as usize);
                // A memory tracker reports small changes to the budget only when it is queried.
                growth.is_within_capacity();
            }
        }
    }
}

/// The capacity of a buffer that neither its default size nor its memory tracker accounts for.
fn untracked_bytes(buffer: &BytesMut, tracker: &MemoryTracker) -> usize {
    buffer.capacity().saturating_sub(BUFFER_BYTES + tracker.bytes() as usize)
}
