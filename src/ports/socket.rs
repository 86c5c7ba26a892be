//! The bytes of one connection: reads and writes them, and counts both buffers in the node's memory.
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

use super::entry::ConnectionState;
use super::listener::PortSocket;
use super::{ConnectionEntry, Ports};
use crate::memory::MemoryTracker;

/// The usual size of each buffer. It grows for long commands and answers, and shrinks while the connection waits.
pub(super) const BUFFER_BYTES: usize = 8 << 10;
/// Room for a read after one that filled the buffer.
const LARGE_READ_BYTES: usize = 64 << 10;
/// With so much in `output`, the protocol should add no more.
const HIGH_WATERMARK_BYTES: usize = 256 << 10;
/// How long a connection that ends may take nothing of its last bytes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Most bytes that are read after the node has asked a connection to end: more than the system buffers.
const FINAL_READ_BYTES_MAX: usize = 8 << 20;

/// What happened to a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SocketEvent {
    /// `input` has more bytes.
    Read,
    /// `output` had to wait or was backed up, and is empty now.
    Flushed,
    /// The process sends no more. `input` may still hold commands. Told once.
    Eof,
    /// The node drains, or the connection's password is gone: finish the work and return. Told once.
    Closing,
}

/// Why the node ends a connection.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ConnectionError {
    /// The process reads too slowly.
    #[error("closed, because the process doesn't read: see `unread_max` and `memory_max`")]
    SlowConsumer,
    /// There is no memory for what it sends.
    #[error("closed, because the node has no memory for so long a command: raise `memory_max`")]
    OutOfMemory,
    /// The protocol's own reason.
    #[error("closed: {detail}")]
    Refused {
        /// The label in the metrics.
        reason: &'static str,
        /// The words in the log.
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

/// See the module.
#[derive(Debug)]
pub struct BufferedSocket {
    /// Bytes from the process. The protocol takes whole commands from the front, and limits their length.
    pub input: BytesMut,
    /// Bytes for the process. The protocol appends them.
    pub output: BytesMut,
    inner: Box<dyn PortSocket>,
    ports: Ports,
    state: Arc<ConnectionState>,
    /// The bytes by which each buffer has outgrown its usual size.
    input_growth: MemoryTracker,
    output_growth: MemoryTracker,
    /// Whether the last read filled the buffer.
    last_read_was_full: bool,
    /// Whether the socket took less than `output` had.
    is_write_blocked: bool,
    /// Whether a write has failed.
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

    /// Writes `output` as far as the socket takes it, and waits for news. Reads only if `read` is true. Cancel-safe.
    pub async fn next_event(&mut self, may_read: bool) -> Result<SocketEvent, ConnectionError> {
        poll_fn(|cx| self.poll_event(cx, may_read)).await
    }

    /// Writes all of `output`, unless the process takes nothing for a long time.
    pub async fn flush(&mut self) -> Result<(), ConnectionError> {
        while !self.output.is_empty() {
            let written = poll_fn(|cx| self.poll_write_some(cx));
            timeout(FLUSH_TIMEOUT, written).await.map_err(|_| ConnectionError::SlowConsumer)?;
        }
        Ok(())
    }

    /// Writes as much of `output` as the socket takes now.
    pub async fn try_flush(&mut self) {
        poll_fn(|cx| {
            self.write_until_blocked(cx);
            Poll::Ready(())
        })
        .await;
        self.is_write_blocked |= !self.output.is_empty();
    }

    /// Whether the socket has taken everything that was ever in `output`.
    pub fn is_flushed(&self) -> bool {
        self.output.is_empty() && !self.write_failed
    }

    /// Whether so much waits in `output` that the protocol should take no more commands.
    pub fn is_congested(&self) -> bool {
        self.output.len() >= HIGH_WATERMARK_BYTES
    }

    /// Adds to `input` what the system has received already, and reads nothing after that. For commands that have no
    /// answer, whose senders would never learn that they were lost.
    pub fn read_remaining(&mut self) {
        let mut remaining = Vec::new();
        // It ends with the error that there is no more.
        let _would_block = (&*SockRef::from(&self.inner))
            .take(FINAL_READ_BYTES_MAX as u64)
            .read_to_end(&mut remaining);
        self.input.extend_from_slice(&remaining);
        self.is_eof = true;
    }

    /// Sends a few bytes if the socket takes them at once, and closes it.
    pub(super) fn close_with(self, reply: &[u8]) {
        let socket = SockRef::from(&self.inner);
        // With unread bytes, closing would reset the connection, and the process might not get to read.
        let _ignored = (&*socket).read(&mut [0; BUFFER_BYTES]);
        let _ignored = socket.send(reply);
    }

    fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
        may_read: bool,
    ) -> Poll<Result<SocketEvent, ConnectionError>> {
        // A protocol that has stopped for its output must hear that it may go on, even if the socket takes all at once.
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
            // The process has gone. The commands that it sent before are still read.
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
            // Short commands go on while long ones of other connections have taken the memory.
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

    /// Gives grown buffers back that hold little.
    fn shrink(&mut self) {
        for (buffer, growth) in
            [(&mut self.input, &mut self.input_growth), (&mut self.output, &mut self.output_growth)]
        {
            if growth.bytes() > 0 && buffer.len() <= BUFFER_BYTES / 2 {
                let mut shrunk = BytesMut::with_capacity(BUFFER_BYTES);
                shrunk.extend_from_slice(buffer);
                *buffer = shrunk;
                growth.sub(growth.bytes() as usize);
                // A meter tells the budget of small changes only when it is asked.
                growth.is_within_capacity();
            }
        }
    }
}

/// The bytes of a buffer that neither its usual size nor its meter accounts for.
fn untracked_bytes(buffer: &BytesMut, tracker: &MemoryTracker) -> usize {
    buffer.capacity().saturating_sub(BUFFER_BYTES + tracker.bytes() as usize)
}
