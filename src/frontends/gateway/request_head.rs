//! Limits the memory and time for reading HTTP request heads (the request line and headers). A head can be large:
//! logins set many cookies, and a URL can list hundreds of channels. Each HTTP connection has memory reserved for a
//! typical head. The excess is charged to the memory budget for incoming data and must arrive within a timeout, so that
//! endless heads can't lock other clients out.
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::http_connections::HttpState;
use orbweb_runtime::memory::{MemoryBudget, MemoryTracker};

/// Maximum size of a request head. Browsers store up to 180 cookies of 4 KiB per site, but hardly any site sets that
/// many; most proxies allow 8 to 128 KiB.
pub const HEAD_BYTES_MAX: usize = 256 * 1024;
/// A head up to this size isn't charged to the memory budget. This is also the largest single read, because hyper grows
/// its buffer whenever a read fills it.
pub(super) const TYPICAL_HEAD_BYTES: usize = 16 * 1024;
/// The timeout for the rest of a larger head.
const LARGE_HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Wraps an HTTP connection, and accounts for the bytes of its request heads.
pub(super) struct HeadLimiter<Io> {
    io: Io,
    /// Shows whether a head is being read.
    state: Arc<HttpState>,
    memory: MemoryBudget,
    /// When the connection started waiting for the current head.
    since: Option<Instant>,
    bytes: usize,
    large: Option<LargeHead>,
}

/// The accounting for a head that exceeds the typical size.
struct LargeHead {
    tracker: MemoryTracker,
    deadline: Pin<Box<Sleep>>,
}

impl<Io> HeadLimiter<Io> {
    pub(super) fn new(io: Io, state: Arc<HttpState>, memory: MemoryBudget) -> Self {
        Self { io, state, memory, since: None, bytes: 0, large: None }
    }

    pub(super) fn into_inner(self) -> Io {
        self.io
    }

    /// Accounts for bytes that were read.
    fn account(&mut self, read: usize) -> io::Result<()> {
        let since = self.state.awaiting_head_since();
        if since.is_none() || since != self.since {
            (self.since, self.bytes, self.large) = (since, 0, None);
        }
        if since.is_none() || read == 0 {
            return Ok(());
        }
        self.bytes += read;
        if self.bytes <= TYPICAL_HEAD_BYTES {
            return Ok(());
        }
        let memory = &self.memory;
        let large = self.large.get_or_insert_with(|| LargeHead {
            tracker: memory.incoming_tracker(),
            deadline: Box::pin(sleep(LARGE_HEAD_TIMEOUT)),
        });
        // hyper doubles its buffer when it is full.
        match large.tracker.try_add(2 * read) {
            true => Ok(()),
            false => Err(io::ErrorKind::OutOfMemory.into()),
        }
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for HeadLimiter<Io> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let io = Pin::new(&mut this.io);
        let polled = if buffer.remaining() <= TYPICAL_HEAD_BYTES {
            let before = buffer.filled().len();
            io.poll_read(context, buffer).map_ok(|()| buffer.filled().len() - before)
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(TYPICAL_HEAD_BYTES));
            let polled = io.poll_read(context, &mut part);
            let read = part.filled().len();
            buffer.advance(read);
            polled.map_ok(|()| read)
        };
        if let Poll::Ready(read) = polled {
            return Poll::Ready(this.account(read?));
        }
        let Some(large) = &mut this.large else { return Poll::Pending };
        if this.since != this.state.awaiting_head_since() {
            // The head is complete.
            this.large = None;
            return Poll::Pending;
        }
        ready!(large.deadline.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for HeadLimiter<Io> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write(context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().io).poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
