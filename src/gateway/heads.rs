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

use super::guests::GuestStream;
use crate::memory::{Memory, Meter};

/// Bytes of a request's head. Browsers keep up to 180 cookies of 4 KiB for a site, but hardly any site sets so many; most
/// proxies let 8 to 128 KiB through.
pub const HEAD_BYTES_MAX: usize = 256 * 1024;
/// Bytes of a head that needn't be counted. Also the most that is read at once: HTTP makes its buffer larger when a read
/// fills it.
pub(super) const USUAL_BYTES: usize = 16 * 1024;
/// How long the rest of a longer head may take.
const REST_TIMEOUT: Duration = Duration::from_secs(5);

/// A stream that speaks HTTP, and counts what it reads of heads.
pub(super) struct Heads<Io> {
    io: Io,
    /// Tells whether a head is read.
    stream: Arc<GuestStream>,
    memory: Memory,
    /// When the stream began to wait for the present head.
    since: Option<Instant>,
    bytes: usize,
    long: Option<Long>,
}

/// The rest of a long head.
struct Long {
    meter: Meter,
    end: Pin<Box<Sleep>>,
}

impl<Io> Heads<Io> {
    pub(super) fn new(io: Io, stream: Arc<GuestStream>, memory: Memory) -> Self {
        Self { io, stream, memory, since: None, bytes: 0, long: None }
    }

    pub(super) fn into_inner(self) -> Io {
        self.io
    }

    /// Counts bytes that were read.
    fn count(&mut self, read: usize) -> io::Result<()> {
        let since = self.stream.waits_for_head();
        if since.is_none() || since != self.since {
            (self.since, self.bytes, self.long) = (since, 0, None);
        }
        if since.is_none() || read == 0 {
            return Ok(());
        }
        self.bytes += read;
        if self.bytes <= USUAL_BYTES {
            return Ok(());
        }
        let memory = &self.memory;
        let long = self.long.get_or_insert_with(|| Long {
            meter: memory.arriving(),
            end: Box::pin(sleep(REST_TIMEOUT)),
        });
        // HTTP doubles its buffer when it is full.
        match long.meter.try_add(2 * read) {
            true => Ok(()),
            false => Err(io::ErrorKind::OutOfMemory.into()),
        }
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for Heads<Io> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let io = Pin::new(&mut this.io);
        let polled = if buffer.remaining() <= USUAL_BYTES {
            let had = buffer.filled().len();
            io.poll_read(context, buffer).map_ok(|()| buffer.filled().len() - had)
        } else {
            let mut part = ReadBuf::new(buffer.initialize_unfilled_to(USUAL_BYTES));
            let polled = io.poll_read(context, &mut part);
            let read = part.filled().len();
            buffer.advance(read);
            polled.map_ok(|()| read)
        };
        if let Poll::Ready(read) = polled {
            return Poll::Ready(this.count(read?));
        }
        let Some(long) = &mut this.long else { return Poll::Pending };
        if this.since != this.stream.waits_for_head() {
            // The head is whole.
            this.long = None;
            return Poll::Pending;
        }
        ready!(long.end.as_mut().poll(context));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for Heads<Io> {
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
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().io).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }
}
