//! Buffered I/O for one connection. Both buffers are charged to the node's memory budget.
use std::future::{pending, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use serde::Serialize;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::connection_state::{ClientIdentity, ConnectionState};
use super::entry::BUFFER_BYTES;
use super::handover::{SavedConnection, SavedSession, SuspendedConnection, SuspendedSubscriber};
use super::listener::PortSocket;
use super::{ConnectionEntry, ConnectionError, Ports};
use orbweb_runtime::memory::{MemoryCategory, MemoryTracker};
use orbweb_runtime::tasks::lock;

/// Capacity to reserve after a read that filled the buffer.
const LARGE_READ_BYTES: usize = 64 << 10;
/// With this many bytes in `output`, the protocol should stop adding more.
const HIGH_WATERMARK_BYTES: usize = 256 << 10;
/// How long a closing connection may make no progress on its remaining output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// The same timeout in a restart, during which all other clients wait for the next process.
const RESTART_FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a large request waits for memory that other requests or replies use.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often it checks for memory meanwhile.
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A client that reads nothing of a large reply for this long is a slow consumer. Shorter than [`MEMORY_TIMEOUT`], so
/// that a waiting request gets its memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Memory is scarce if it has no room for this many bytes: the size of the largest value.
const VALUE_BYTES: usize = 10 << 20;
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
    /// The node is draining. The protocol must finish its work and return. Reported once.
    Closing,
    /// There is no memory for more input. The protocol must consume or discard what is in `input`.
    OutOfMemory,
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
    /// The length that `input` must reach to hold the current request, as far as the protocol knows.
    expected_input: usize,
    /// Since when the input has been waiting for memory, and the timer of the next attempt.
    memory_wait: Option<(Instant, Pin<Box<Sleep>>)>,
    /// Whether the budget has granted the memory of `output`.
    is_output_reserved: bool,
    /// Runs while the client reads nothing of a grown `output`.
    stall_timer: Option<Pin<Box<Sleep>>>,
    /// Whether the TLS layer may still hold bytes that it has accepted.
    needs_flush: bool,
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
            input_growth: memory.tracker(MemoryCategory::Ports),
            output_growth: memory.tracker(MemoryCategory::Ports),
            expected_input: 0,
            memory_wait: None,
            is_output_reserved: false,
            stall_timer: None,
            needs_flush: false,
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

    /// Fails if the connection must end at once, for example because its password was revoked.
    pub fn check_aborted(&self) -> Result<(), ConnectionError> {
        self.state.check_aborted()
    }

    /// Announces the length that `input` must reach, so that it grows once and no more than necessary.
    pub fn expect_input(&mut self, bytes: usize) {
        self.expected_input = bytes;
    }

    /// Makes room in `output` for a reply of this size. Returns `false` if the node has no memory for it.
    pub fn try_reserve_output(&mut self, bytes: usize) -> bool {
        let capacity = self.output.len() + bytes;
        let is_reserved = self.output.try_reclaim(bytes)
            || try_resize(&mut self.output, &mut self.output_growth, capacity);
        self.is_output_reserved |= is_reserved;
        is_reserved
    }

    /// Appends a small part of a reply that has no room in `output`, and waits until the client has read enough for the
    /// next part. A client that keeps reading is never disconnected for lack of memory.
    pub async fn write_through(&mut self, part: &[u8]) -> Result<(), ConnectionError> {
        self.output.extend_from_slice(part);
        self.is_output_reserved = true;
        if self.is_congested() { self.flush().await } else { Ok(()) }
    }

    /// Writes all of `output`. Fails if the client reads nothing within the flush timeout.
    pub async fn flush(&mut self) -> Result<(), ConnectionError> {
        let ports = self.ports.clone();
        while self.has_unwritten() {
            let restart_timeout = async {
                ports.0.closing.cancelled().await;
                match ports.0.handover.has_successor() {
                    true => sleep(RESTART_FLUSH_TIMEOUT).await,
                    false => pending().await,
                }
            };
            let written = poll_fn(|cx| {
                self.state.poll_aborted(cx)?;
                match self.poll_write_some(cx) {
                    Poll::Ready(()) => Poll::Ready(Ok(())),
                    Poll::Pending => self.check_output_limits(cx).map(|()| Poll::Pending)?,
                }
            });
            tokio::select! {
                biased;
                result = written => result?,
                _ = Box::pin(timeout(FLUSH_TIMEOUT, restart_timeout)) => return Err(ConnectionError::SlowConsumer),
            }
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
        let (mut chunk, mut total) = ([0; BUFFER_BYTES], 0);
        while total < FINAL_READ_BYTES_MAX
            && let read @ 1.. = self.inner.read_now(&mut chunk)
        {
            self.input.extend_from_slice(&chunk[..read]);
            total += read;
        }
        self.is_eof = true;
    }

    /// Passes the connection to the node's next process, with the protocol's state and what is left in `input`. The
    /// protocol calls this last, between two requests. It has no effect unless the node restarts, all output is
    /// written, and the connection has no TLS.
    pub fn suspend(&mut self, session: &impl Serialize) {
        if let Some(connection) = self.detach(session) {
            self.ports.0.handover.suspend(connection);
        }
    }

    /// Like [`Self::suspend`], for a subscriber. `save` runs when the node has stopped, because other connections may
    /// publish until then. If it returns `None`, the connection is closed.
    pub fn suspend_subscriber<T: Serialize>(
        &mut self,
        session: &impl Serialize,
        save: impl FnOnce() -> Option<T> + Send + 'static,
    ) {
        if let Some(connection) = self.detach(session) {
            let save = Box::new(|| SavedSession::encode(&save()?));
            self.ports.0.handover.suspend_subscriber(SuspendedSubscriber { connection, save });
        }
    }

    /// Whether the node restarts, and the connection is intact.
    pub fn can_suspend(&self) -> bool {
        let is_healthy = self.is_flushed() && self.check_aborted().is_ok();
        self.closing_reported && is_healthy && self.ports.0.handover.has_successor()
    }

    fn detach(&mut self, session: &impl Serialize) -> Option<SuspendedConnection> {
        if !self.can_suspend() {
            return None;
        }

        let socket = self.inner.plain()?.try_clone().ok()?;
        let session = SavedSession::encode(session)?;
        let ClientIdentity { name, library, key } = &*lock(&self.state.identity);
        let saved = SavedConnection {
            protocol: self.state.protocol.name().to_owned(),
            address: self.state.address.clone(),
            name: name.clone(),
            library: library.clone(),
            key_hash: key.as_ref().map(|key| Bytes::copy_from_slice(&key.hash)),
            input: self.input.split().freeze(),
            session,
            subscriber: None,
        };
        Some(SuspendedConnection { socket, saved })
    }

    fn has_unwritten(&self) -> bool {
        !self.output.is_empty() || self.needs_flush
    }

    fn poll_event(
        &mut self,
        cx: &mut Context<'_>,
        may_read: bool,
    ) -> Poll<Result<SocketEvent, ConnectionError>> {
        self.state.poll_aborted(cx)?;
        // A protocol that paused for backpressure needs an event to resume, even if the socket accepts everything at
        // once.
        let was_blocked = self.is_write_blocked || self.is_congested();
        self.write_until_blocked(cx);
        self.is_write_blocked = !self.output.is_empty();
        if self.is_write_blocked || was_blocked {
            self.check_output_limits(cx)?;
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
        while self.has_unwritten() && self.poll_write_some(cx).is_ready() {}
    }

    fn poll_write_some(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.output.is_empty() {
            self.write_failed |= ready!(Pin::new(&mut *self.inner).poll_flush(cx)).is_err();
            self.needs_flush = false;
            return Poll::Ready(());
        }
        let growth = untracked_bytes(&self.output, &self.output_growth);
        self.output_growth.add(growth);
        let written = ready!(Pin::new(&mut *self.inner).poll_write(cx, &self.output));
        (self.stall_timer, self.needs_flush) = (None, written.is_ok());
        match written {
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

    fn check_output_limits(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionError> {
        let (ports, protocol, unread) = (&self.ports, self.state.protocol, self.output.len());
        self.state.unread_bytes.store(unread as u64, Ordering::Relaxed);
        if unread <= BUFFER_BYTES {
            return Ok(());
        }
        let connections = usize::try_from(ports.connection_count(protocol)).unwrap_or(usize::MAX);
        let has_memory = self.output_growth.is_within_capacity();
        let is_fair = self.output_growth.is_within_fair_share(connections);
        if !has_memory && !is_fair && !self.is_output_reserved {
            return Err(ConnectionError::SlowConsumer);
        }
        // A client that keeps reading gets even a reply above the limits.
        let timer = self.stall_timer.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT)));
        while timer.as_mut().poll(cx).is_ready() {
            let unread_max = ports.0.unread_bytes_max[protocol as usize].load(Ordering::Relaxed);
            let is_scarce = || !ports.0.memory.tracker(MemoryCategory::Ports).try_add(VALUE_BYTES);
            if unread > unread_max || (!is_fair && is_scarce()) {
                return Err(ConnectionError::SlowConsumer);
            }
            timer.as_mut().reset(Instant::now() + STALL_TIMEOUT);
        }
        Ok(())
    }

    /// Makes room for a read. Returns `false` if there is no memory for it.
    fn try_grow_input(&mut self) -> bool {
        let (length, input, growth) = (self.input.len(), &mut self.input, &mut self.input_growth);
        if length <= BUFFER_BYTES {
            // Small commands keep working while large ones on other connections use up the memory.
            let is_large_read = self.last_read_was_full && growth.is_within_capacity();
            input.reserve(if is_large_read { LARGE_READ_BYTES } else { BUFFER_BYTES / 2 });
            growth.add(untracked_bytes(input, growth));
            return true;
        }
        // Growing by a factor keeps the copying linear for a request with many arguments.
        let capacity = (length + length / 2).max(self.expected_input) + LARGE_READ_BYTES;
        input.try_reclaim(1) || try_resize(input, growth, capacity)
    }

    /// Waits until there is room for a read. Returns `false` after the timeout.
    fn poll_input_room(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        while !self.try_grow_input() {
            let start = || (Instant::now(), Box::pin(sleep(MEMORY_POLL_INTERVAL)));
            let (since, timer) = self.memory_wait.get_or_insert_with(start);
            if since.elapsed() >= MEMORY_TIMEOUT {
                self.memory_wait = None;
                return Poll::Ready(false);
            }
            ready!(timer.as_mut().poll(cx));
            timer.as_mut().reset(Instant::now() + MEMORY_POLL_INTERVAL);
        }
        self.memory_wait = None;
        Poll::Ready(true)
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<Result<SocketEvent, ConnectionError>> {
        if !ready!(self.poll_input_room(cx)) {
            return Poll::Ready(Ok(SocketEvent::OutOfMemory));
        }
        let read = pin!(self.inner.read_buf(&mut self.input)).poll(cx);
        self.last_read_was_full = self.input.len() == self.input.capacity();
        self.is_eof = !matches!(ready!(read), Ok(1..));
        Poll::Ready(Ok(if self.is_eof { SocketEvent::Eof } else { SocketEvent::Read }))
    }

    /// Shrinks grown buffers that are nearly empty.
    fn shrink(&mut self) {
        self.is_output_reserved &= !self.output.is_empty();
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

impl Drop for BufferedSocket {
    fn drop(&mut self) {
        self.inner.close_now(&[]);
    }
}

/// Moves a buffer to an allocation of this capacity, if the budget allows it.
fn try_resize(buffer: &mut BytesMut, tracker: &mut MemoryTracker, capacity: usize) -> bool {
    let (before, after) = (tracker.bytes() as usize, capacity.saturating_sub(BUFFER_BYTES));
    if after > before && !tracker.try_add(after - before) {
        return false;
    }
    tracker.sub(before.saturating_sub(after));
    let mut resized = BytesMut::with_capacity(capacity);
    resized.extend_from_slice(buffer);
    *buffer = resized;
    true
}

/// The capacity of a buffer that neither its default size nor its memory tracker accounts for.
fn untracked_bytes(buffer: &BytesMut, tracker: &MemoryTracker) -> usize {
    buffer.capacity().saturating_sub(BUFFER_BYTES + tracker.bytes() as usize)
}
