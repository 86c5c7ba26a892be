//! The traits through which a shard uses a client's socket. In production this is TCP, with or without [TLS](tls).
//! Tests and simulations supply other sockets, such as the in-memory pair in this module.
use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind, IoSlice, Read as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{Interest, ReadBuf};
use tokio::net::{TcpListener, TcpStream};

pub mod memory;
mod plain;
pub mod tls;
mod tls_error;

pub use plain::PlainStream;
use tls::{Certificate, TlsErrorCell};

/// A connected, non-blocking stream, used by one thread.
pub trait Socket: 'static {
    /// Reads the available bytes. Returns 0 at EOF, and `WouldBlock` if none are available.
    fn try_read(&self, buf: &mut [u8]) -> io::Result<usize>;
    /// Writes as much as fits. After a partial write of a slice, the next call must start with the rest of that slice.
    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Shuts down the write half; the socket can still be read.
    fn shutdown_write(&self);
    /// Aborts the connection if sent data stays unacknowledged for this long (`TCP_USER_TIMEOUT`).
    fn set_user_timeout(&self, timeout: Duration);
    /// Polls for read readiness. Only the task that polled last is woken.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// Polls for write readiness, in the same way.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Waits for read readiness, in one task at a time. Cancel-safe.
    fn readable(&self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|context| self.poll_readable(context))
    }

    /// Waits for write readiness, in one task at a time. Cancel-safe.
    fn writable(&self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|context| self.poll_writable(context))
    }
}

/// Implements `AsyncRead` for a socket. `wait` polls for read readiness.
fn poll_read(
    socket: &impl Socket,
    buf: &mut ReadBuf<'_>,
    mut wait: impl FnMut() -> Poll<io::Result<()>>,
) -> Poll<io::Result<()>> {
    loop {
        match socket.try_read(buf.initialize_unfilled()) {
            Ok(read) => {
                buf.advance(read);
                return Poll::Ready(Ok(()));
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => ready!(wait())?,
            Err(error) => return Poll::Ready(Err(error)),
        }
    }
}

/// Implements `AsyncWrite` for a socket.
fn poll_write(
    socket: &impl Socket,
    context: &mut Context<'_>,
    bytes: &[u8],
) -> Poll<io::Result<usize>> {
    loop {
        match socket.try_write_vectored(&[IoSlice::new(bytes)]) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                ready!(socket.poll_writable(context))?;
            }
            other => return Poll::Ready(other),
        }
    }
}

/// A stream in transit from the thread that accepted it to the thread that will own it.
pub trait Transport: Send + 'static {
    /// The socket that it becomes on that thread.
    type Socket: Socket;
    /// Creates the socket. Called on the thread that will own it.
    fn attach(self) -> io::Result<Self::Socket>;
}

/// Accepts connections. They start as HTTP over `Io`.
pub trait Listener: Send + 'static {
    /// The stream during the HTTP phase.
    type Io: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static;
    /// The stream when it becomes a WebSocket.
    type Transport: Transport;
    /// Waits for a client. Cancel-safe.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Io, SocketAddr)>> + Send;
    /// Converts the stream after the HTTP phase, so that it can move to a shard.
    fn detach(io: Self::Io) -> io::Result<Self::Transport>;
    /// The cell in which the stream records its client's TLS error.
    fn tls_error(_: &Self::Io) -> TlsErrorCell {
        TlsErrorCell::default()
    }
    /// The certificate that it presents to clients, if it uses TLS.
    fn certificate(&self) -> Option<Arc<Certificate>> {
        None
    }
}

impl Socket for TcpStream {
    fn try_read(&self, buf: &mut [u8]) -> io::Result<usize> {
        let socket = socket2::SockRef::from(self);
        let mut read = 0;
        // A short read has drained the socket, except with TCP urgent data, which no client sends. Returning
        // `WouldBlock` clears the readiness, which saves the next attempt a system call.
        let result = self.try_io(Interest::READABLE, || {
            read = (&*socket).read(buf)?;
            let more = read == 0 || read == buf.len();
            more.then_some(()).ok_or_else(|| io::ErrorKind::WouldBlock.into())
        });
        result.map(|()| read).or_else(|error| if read > 0 { Ok(read) } else { Err(error) })
    }

    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match slices {
            // Most writes have one slice, for which there is a simpler system call.
            [one] => self.try_write(one),
            _ => Self::try_write_vectored(self, slices),
        }
    }

    fn shutdown_write(&self) {
        // An error means that the client has disconnected, which the next read reports.
        let _shut_down = socket2::SockRef::from(self).shutdown(std::net::Shutdown::Write);
    }

    #[cfg(target_os = "linux")]
    fn set_user_timeout(&self, timeout: Duration) {
        // An error means that the client has disconnected, which the next read reports.
        let _set = socket2::SockRef::from(self).set_tcp_user_timeout(Some(timeout));
    }

    // The operating system's default applies, which can be 15 minutes.
    #[cfg(not(target_os = "linux"))]
    fn set_user_timeout(&self, _: Duration) {}

    // Each connection waits in a future that calls this. tokio's own futures are larger, because they support several
    // waiting tasks.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_read_ready(context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write_ready(context)
    }
}

/// A TCP stream that isn't registered with a runtime.
impl Transport for std::net::TcpStream {
    type Socket = TcpStream;

    fn attach(self) -> io::Result<TcpStream> {
        TcpStream::from_std(self)
    }
}

impl Listener for TcpListener {
    type Io = PlainStream;
    type Transport = std::net::TcpStream;

    async fn accept(&mut self) -> io::Result<(PlainStream, SocketAddr)> {
        let (stream, from) = Self::accept(self).await?;
        // Deliveries are small and written in one piece, so Nagle's algorithm would only delay them.
        stream.set_nodelay(true)?;
        Ok((PlainStream::new(stream), from))
    }

    fn detach(io: PlainStream) -> io::Result<std::net::TcpStream> {
        io.into_inner().into_std()
    }

    fn tls_error(io: &PlainStream) -> TlsErrorCell {
        io.tls_error.clone()
    }
}
