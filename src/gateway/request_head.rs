//! The heads of requests as they come. Logins leave many cookies, and a request can name hundreds of channels, so a head
//! may be long. Each place for HTTP has memory for a usual one. The rest of a longer one counts as memory that arrives,
//! and must come in time, so that nobody keeps others out with heads that have no end.
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::http_connections::HttpState;
use crate::memory::{MemoryBudget, MemoryTracker};

/// Bytes of a request's head. Browsers keep up to 180 cookies of 4 KiB for a site, but hardly any site sets so many; most
/// proxies let 8 to 128 KiB through.
pub const HEAD_BYTES_MAX: usize = 256 * 1024;
/// Bytes of a head that needn't be counted. Also the most that is read at once: HTTP makes its buffer larger when a read
/// fills it.
pub(super) const TYPICAL_HEAD_BYTES: usize = 16 * 1024;
/// How long the rest of a longer head may take.
const LARGE_HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream that speaks HTTP, and counts what it reads of heads.
pub(super) struct HeadLimiter<Io> {
    io: Io,
    /// Tells whether a head is read.
    state: Arc<HttpState>,
    memory: MemoryBudget,
    /// When the stream began to wait for the present head.
    since: Option<Instant>,
    bytes: usize,
    large: Option<LargeHead>,
}

/// The rest of a long head.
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

    /// Counts bytes that were read.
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
        // HTTP doubles its buffer when it is full.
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
            // The head is whole.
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
