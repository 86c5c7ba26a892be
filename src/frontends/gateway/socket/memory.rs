//! A pair of connected in-memory sockets with bounded buffers, and a listener for them. With these, the
//! gateway runs on one thread under a paused clock.
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use orbweb_runtime::tasks::lock;

use super::{Listener, Socket, Transport, poll_read, poll_write};

/// One end of a pair. Dropping it closes both directions.
#[derive(Debug)]
pub struct MemorySocket {
    incoming: Arc<Mutex<MemoryPipe>>,
    outgoing: Arc<Mutex<MemoryPipe>>,
}

/// One direction of a socket pair.
#[derive(Debug)]
struct MemoryPipe {
    bytes: VecDeque<u8>,
    bytes_max: usize,
    closed: bool,
    /// See [`Socket::set_user_timeout`]. Nothing is lost in memory, so this is only recorded for tests.
    user_timeout: Option<Duration>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl MemoryPipe {
    fn wake(&mut self) {
        for waker in [self.reader.take(), self.writer.take()].into_iter().flatten() {
            waker.wake();
        }
    }
}

impl MemorySocket {
    /// Creates both ends. Each direction buffers up to `bytes_max` bytes, like a kernel's socket buffers.
    pub fn pair(bytes_max: usize) -> (Self, Self) {
        let pipe = || {
            Arc::new(Mutex::new(MemoryPipe {
                bytes: VecDeque::new(),
                bytes_max,
                closed: false,
                user_timeout: None,
                reader: None,
                writer: None,
            }))
        };
        let (a, b) = (pipe(), pipe());
        (Self { incoming: a.clone(), outgoing: b.clone() }, Self { incoming: b, outgoing: a })
    }

    /// The user timeout that the other end has set; `None` if it uses the system default.
    pub fn peer_user_timeout(&self) -> Option<Duration> {
        lock(&self.incoming).user_timeout
    }
}

impl Drop for MemorySocket {
    fn drop(&mut self) {
        for pipe in [&self.incoming, &self.outgoing] {
            let mut pipe = lock(pipe);
            pipe.closed = true;
            pipe.wake();
        }
    }
}

impl Socket for MemorySocket {
    fn try_read(&self, buf: &mut [u8]) -> io::Result<usize> {
        let mut pipe = lock(&self.incoming);
        if pipe.bytes.is_empty() {
            return if pipe.closed { Ok(0) } else { Err(io::ErrorKind::WouldBlock.into()) };
        }
        let read = io::Read::read(&mut pipe.bytes, buf)?;
        if let Some(writer) = pipe.writer.take() {
            writer.wake();
        }
        Ok(read)
    }

    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut pipe = lock(&self.outgoing);
        if pipe.closed {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        let mut written = 0;
        for slice in slices {
            let free = pipe.bytes_max.saturating_sub(pipe.bytes.len());
            let part = &slice[..slice.len().min(free)];
            pipe.bytes.extend(part);
            written += part.len();
        }
        if written == 0 && slices.iter().any(|slice| !slice.is_empty()) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
        Ok(written)
    }

    fn shutdown_write(&self) {
        let mut pipe = lock(&self.outgoing);
        pipe.closed = true;
        pipe.wake();
    }

    fn set_user_timeout(&self, timeout: Duration) {
        lock(&self.outgoing).user_timeout = Some(timeout);
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = lock(&self.incoming);
        if !pipe.bytes.is_empty() || pipe.closed {
            return Poll::Ready(Ok(()));
        }
        pipe.reader = Some(context.waker().clone());
        Poll::Pending
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = lock(&self.outgoing);
        if pipe.bytes.len() < pipe.bytes_max || pipe.closed {
            return Poll::Ready(Ok(()));
        }
        pipe.writer = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Transport for MemorySocket {
    type Socket = Self;

    fn attach(self) -> io::Result<Self> {
        Ok(self)
    }
}

impl AsyncRead for MemorySocket {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        poll_read(&*self, buf, || self.poll_readable(context))
    }
}

impl AsyncWrite for MemorySocket {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        poll_write(&*self, context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.shutdown_write();
        Poll::Ready(Ok(()))
    }
}

/// Accepts connections from its [`MemoryDialer`].
#[derive(Debug)]
pub struct MemoryListener(mpsc::Receiver<(MemorySocket, SocketAddr)>);

/// Connects to a [`MemoryListener`].
#[derive(Debug, Clone)]
pub struct MemoryDialer(mpsc::Sender<(MemorySocket, SocketAddr)>);

impl MemoryListener {
    /// Creates a listener with a listen backlog of `backlog` connections, and the dialer that connects to it.
    pub fn bind(backlog: usize) -> (Self, MemoryDialer) {
        let (tx, rx) = mpsc::channel(backlog);
        (Self(rx), MemoryDialer(tx))
    }
}

impl MemoryDialer {
    /// Connects with the source address `from`. Each direction buffers up to `bytes_max` bytes.
    pub async fn dial(&self, from: SocketAddr, bytes_max: usize) -> io::Result<MemorySocket> {
        let (ours, theirs) = MemorySocket::pair(bytes_max);
        let refused = |_| io::Error::from(io::ErrorKind::ConnectionRefused);
        self.0.send((theirs, from)).await.map_err(refused)?;
        Ok(ours)
    }
}

impl Listener for MemoryListener {
    type Io = MemorySocket;
    type Transport = MemorySocket;

    async fn accept(&mut self) -> io::Result<(MemorySocket, SocketAddr)> {
        match self.0.recv().await {
            Some(accepted) => Ok(accepted),
            // All dialers are dropped, so no client can connect.
            None => std::future::pending().await,
        }
    }

    fn detach(io: MemorySocket) -> io::Result<MemorySocket> {
        Ok(io)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_pipe_blocks_until_it_is_read() {
        let (a, b) = MemorySocket::pair(4);
        assert_eq!(
            a.try_write_vectored(&[IoSlice::new(b"abc"), IoSlice::new(b"def")]).ok(),
            Some(4)
        );
        let full = a.try_write_vectored(&[IoSlice::new(b"ef")]).expect_err("full");
        assert_eq!(full.kind(), io::ErrorKind::WouldBlock);
        let reader = async {
            b.readable().await.expect("bytes are available");
            let mut buf = [0; 8];
            assert_eq!(b.try_read(&mut buf).ok(), Some(4));
            assert_eq!(&buf[..4], b"abcd");
        };
        let (written, ()) = tokio::join!(a.writable(), reader);
        written.expect("writable again");
        assert_eq!(a.try_write_vectored(&[IoSlice::new(b"ef")]).ok(), Some(2));
    }

    #[tokio::test]
    async fn eof_is_read_after_the_data() {
        let (a, b) = MemorySocket::pair(4);
        a.try_write_vectored(&[IoSlice::new(b"x")]).expect("buffer space");
        drop(a);
        let mut buf = [0; 8];
        assert_eq!(b.try_read(&mut buf).ok(), Some(1));
        b.readable().await.expect("EOF is readable");
        assert_eq!(b.try_read(&mut buf).ok(), Some(0));
        assert!(b.try_write_vectored(&[IoSlice::new(b"x")]).is_err());
    }
}
