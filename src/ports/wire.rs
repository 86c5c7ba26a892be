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

use super::listener::PortSocket;
use super::seat::Occupant;
use super::{PortSeat, Ports};
use crate::memory::Meter;

/// The usual size of each buffer. It grows for long commands and answers, and shrinks while the connection waits.
pub(super) const BUFFER_BYTES: usize = 8 << 10;
/// Room for a read after one that filled the buffer.
const LONG_READ_BYTES: usize = 64 << 10;
/// With so much in `output`, the protocol should add no more.
const BACKED_UP_BYTES: usize = 256 << 10;
/// How long a connection that ends may take nothing of its last bytes.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Most bytes that are read after the node has asked a connection to end: more than the system buffers.
const REST_BYTES_MAX: usize = 8 << 20;

/// What happened to a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WireNews {
    /// `input` has more bytes.
    Read,
    /// `output` had to wait or was backed up, and is empty now.
    Written,
    /// The process sends no more. `input` may still hold commands. Told once.
    Ended,
    /// The node drains, or the connection's password is gone: finish the work and return. Told once.
    Closing,
}

/// Why the node ends a connection.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum WireError {
    /// The process reads too slowly.
    #[error("closed, because the process doesn't read: see `unread_max` and `memory_max`")]
    Unread,
    /// There is no memory for what it sends.
    #[error("closed, because the node has no memory for so long a command: raise `memory_max`")]
    NoMemory,
    /// The protocol's own reason.
    #[error("closed: {detail}")]
    Refused {
        /// The label in the metrics.
        reason: &'static str,
        /// The words in the log.
        detail: String,
    },
}

impl WireError {
    pub(super) fn reason(&self) -> &'static str {
        match self {
            Self::Unread => "unread",
            Self::NoMemory => "no_memory",
            Self::Refused { reason, .. } => reason,
        }
    }
}

/// See the module.
#[derive(Debug)]
pub struct PortWire {
    /// Bytes from the process. The protocol takes whole commands from the front, and limits their length.
    pub input: BytesMut,
    /// Bytes for the process. The protocol appends them.
    pub output: BytesMut,
    socket: Box<dyn PortSocket>,
    ports: Ports,
    occupant: Arc<Occupant>,
    /// The bytes by which each buffer has outgrown its usual size.
    input_growth: Meter,
    output_growth: Meter,
    /// Whether the last read filled the buffer.
    comes_fast: bool,
    /// Whether the socket took less than `output` had.
    is_blocked: bool,
    /// Whether a write has failed.
    is_broken: bool,
    has_ended: bool,
    was_asked_to_close: bool,
}

impl PortWire {
    pub(super) fn new(socket: Box<dyn PortSocket>, seat: &PortSeat) -> Self {
        let memory = &seat.ports.0.memory;
        Self {
            input: BytesMut::with_capacity(BUFFER_BYTES),
            output: BytesMut::new(),
            socket,
            ports: seat.ports.clone(),
            occupant: seat.occupant.clone(),
            input_growth: memory.arriving(),
            output_growth: memory.unsent(),
            comes_fast: false,
            is_blocked: false,
            is_broken: false,
            has_ended: false,
            was_asked_to_close: false,
        }
    }

    /// Writes `output` as far as the socket takes it, and waits for news. Reads only if `read` is true. Cancel-safe.
    pub async fn exchange(&mut self, read: bool) -> Result<WireNews, WireError> {
        poll_fn(|context| self.poll_exchange(context, read)).await
    }

    /// Writes all of `output`, unless the process takes nothing for a long time.
    pub async fn flush(&mut self) -> Result<(), WireError> {
        while !self.output.is_empty() {
            let written = poll_fn(|context| self.poll_write_some(context));
            timeout(FLUSH_TIMEOUT, written).await.map_err(|_| WireError::Unread)?;
        }
        Ok(())
    }

    /// Writes as much of `output` as the socket takes now.
    pub async fn write_at_once(&mut self) {
        poll_fn(|context| {
            self.write_what_fits(context);
            Poll::Ready(())
        })
        .await;
        self.is_blocked |= !self.output.is_empty();
    }

    /// Whether the socket has taken everything that was ever in `output`.
    pub fn has_written_all(&self) -> bool {
        self.output.is_empty() && !self.is_broken
    }

    /// Whether so much waits in `output` that the protocol should take no more commands.
    pub fn is_backed_up(&self) -> bool {
        self.output.len() >= BACKED_UP_BYTES
    }

    /// Adds to `input` what the system has received already, and reads nothing after that. For commands that have no
    /// answer, whose senders would never learn that they were lost.
    pub fn read_rest(&mut self) {
        let mut rest = Vec::new();
        // It ends with the error that there is no more.
        let _blocked =
            (&*SockRef::from(&self.socket)).take(REST_BYTES_MAX as u64).read_to_end(&mut rest);
        self.input.extend_from_slice(&rest);
        self.has_ended = true;
    }

    /// Sends a few bytes if the socket takes them at once, and closes it.
    pub(super) fn close_with(self, farewell: &[u8]) {
        let socket = SockRef::from(&self.socket);
        // With unread bytes, closing would reset the connection, and the process might not get to read.
        let _none = (&*socket).read(&mut [0; BUFFER_BYTES]);
        let _gone = socket.send(farewell);
    }

    fn poll_exchange(
        &mut self,
        context: &mut Context<'_>,
        read: bool,
    ) -> Poll<Result<WireNews, WireError>> {
        // A protocol that has stopped for its output must hear that it may go on, even if the socket takes all at once.
        let was_blocked = self.is_blocked || self.is_backed_up();
        self.write_what_fits(context);
        self.is_blocked = !self.output.is_empty();
        if self.is_blocked || was_blocked {
            self.count_output()?;
        }
        if was_blocked && !self.is_blocked {
            return Poll::Ready(Ok(WireNews::Written));
        }
        if !self.was_asked_to_close && self.occupant.is_to_close(context) {
            self.was_asked_to_close = true;
            return Poll::Ready(Ok(WireNews::Closing));
        }
        let news = if read && !self.has_ended { self.poll_read(context) } else { Poll::Pending };
        if news.is_pending() {
            self.shrink();
        }
        news
    }

    fn write_what_fits(&mut self, context: &mut Context<'_>) {
        while !self.output.is_empty() && self.poll_write_some(context).is_ready() {}
    }

    fn poll_write_some(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let growth = growth(&self.output, &self.output_growth);
        self.output_growth.add(growth);
        match ready!(Pin::new(&mut *self.socket).poll_write(context, &self.output)) {
            Ok(written) if written < self.output.len() => self.output.advance(written),
            Ok(_) => self.output.clear(),
            // The process has gone. The commands that it sent before are still read.
            Err(_) => {
                self.output.clear();
                self.is_broken = true;
            }
        }
        Poll::Ready(())
    }

    fn count_output(&mut self) -> Result<(), WireError> {
        let (ports, protocol, unread) = (&self.ports, self.occupant.protocol, self.output.len());
        self.occupant.unread_bytes.store(unread as u64, Ordering::Relaxed);
        let connections = usize::try_from(ports.connections(protocol)).unwrap_or(usize::MAX);
        let has_room = self.output_growth.fits() || self.output_growth.is_modest(connections);
        let is_allowed = unread <= ports.0.rules.load().of_port(protocol).unread_bytes_max;
        if unread == 0 || (has_room && is_allowed) { Ok(()) } else { Err(WireError::Unread) }
    }

    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<Result<WireNews, WireError>> {
        self.input.reserve(BUFFER_BYTES / 2);
        if self.comes_fast && self.input_growth.fits() {
            self.input.reserve(LONG_READ_BYTES);
        }
        let growth = growth(&self.input, &self.input_growth);
        if growth > 0 && !self.input_growth.try_add(growth) {
            // Short commands go on while long ones of other connections have taken the memory.
            if self.input.len() > BUFFER_BYTES {
                return Poll::Ready(Err(WireError::NoMemory));
            }
            self.input_growth.add(growth);
        }
        let read = pin!(self.socket.read_buf(&mut self.input)).poll(context);
        self.comes_fast = self.input.len() == self.input.capacity();
        self.has_ended = !matches!(ready!(read), Ok(1..));
        Poll::Ready(Ok(if self.has_ended { WireNews::Ended } else { WireNews::Read }))
    }

    /// Gives grown buffers back that hold little.
    fn shrink(&mut self) {
        for (buffer, growth) in
            [(&mut self.input, &mut self.input_growth), (&mut self.output, &mut self.output_growth)]
        {
            if growth.bytes() > 0 && buffer.len() <= BUFFER_BYTES / 2 {
                let mut usual = BytesMut::with_capacity(BUFFER_BYTES);
                usual.extend_from_slice(buffer);
                *buffer = usual;
                growth.sub(growth.bytes() as usize);
                // A meter tells the budget of small changes only when it is asked.
                growth.fits();
            }
        }
    }
}

/// The bytes of a buffer that neither its usual size nor its meter accounts for.
fn growth(buffer: &BytesMut, counted: &Meter) -> usize {
    buffer.capacity().saturating_sub(BUFFER_BYTES + counted.bytes() as usize)
}
