//! The traits through which a shard uses a client's socket. In production it is TCP, with or without
//! [TLS](tls). Tests and simulations bring others, such as the in-memory pair here.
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

pub use plain::PlainStream;
use tls::{Certificate, TlsErrorCell};

/// A connected stream, used by one thread. Reading and writing never wait.
pub trait Socket: 'static {
    /// Reads what is there; 0 = the client sends nothing more, `WouldBlock` = nothing now.
    fn try_read(&self, buf: &mut [u8]) -> io::Result<usize>;
    /// Writes as much as there is room for. Behind a part of a slice, the next call must begin with the rest of
    /// that slice.
    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize>;
    /// Tells the client that nothing more comes; it can still be read.
    fn shutdown_write(&self);
    /// Breaks the connection when the client's machine has confirmed nothing for so long of what was sent.
    fn set_user_timeout(&self, timeout: Duration);
    /// Whether reading may succeed. If not, the task is woken when it may; only the last one that asked is.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// The same for writing.
    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>>;

    /// Waits until reading may succeed, in one task at a time. Cancel-safe.
    fn readable(&self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|context| self.poll_readable(context))
    }

    /// Waits until writing may succeed, in one task at a time. Cancel-safe.
    fn writable(&self) -> impl Future<Output = io::Result<()>> {
        poll_fn(|context| self.poll_writable(context))
    }
}

/// Reads for `AsyncRead`. `wait` waits until reading may succeed.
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

/// Writes for `AsyncWrite`.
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

/// A stream on its way from the thread that accepted it to the one that will hold it.
pub trait Transport: Send + 'static {
    /// The socket that it becomes on that thread.
    type Socket: Socket;
    /// Makes the socket. Called on the thread that will hold it.
    fn attach(self) -> io::Result<Self::Socket>;
}

/// Accepts streams. Clients first speak HTTP over `Io`.
pub trait Listener: Send + 'static {
    /// The stream while HTTP is spoken.
    type Io: tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin + Send + 'static;
    /// The stream when it becomes a WebSocket.
    type Transport: Transport;
    /// Waits for a client. Cancel-safe.
    fn accept(&mut self) -> impl Future<Output = io::Result<(Self::Io, SocketAddr)>> + Send;
    /// Takes the stream back after HTTP.
    fn detach(io: Self::Io) -> io::Result<Self::Transport>;
    /// Where the stream notes what is wrong with its client's TLS.
    fn tls_error(_: &Self::Io) -> TlsErrorCell {
        TlsErrorCell::default()
    }
    /// The certificate that it shows to clients, if it speaks TLS.
    fn certificate(&self) -> Option<Arc<Certificate>> {
        None
    }
}

impl Socket for TcpStream {
    fn try_read(&self, buf: &mut [u8]) -> io::Result<usize> {
        let socket = socket2::SockRef::from(self);
        let mut read = 0;
        // A read that doesn't fill the buffer took all there was, except with urgent data, which no client
        // sends. `WouldBlock` lets the next try end without a system call.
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
        // An error means that the client is gone, and reading will tell.
        let _shut_down = socket2::SockRef::from(self).shutdown(std::net::Shutdown::Write);
    }

    #[cfg(target_os = "linux")]
    fn set_user_timeout(&self, timeout: Duration) {
        // An error means that the client is gone, and reading will tell.
        let _set = socket2::SockRef::from(self).set_tcp_user_timeout(Some(timeout));
    }

    // Here the system decides, which may take a quarter of an hour.
    #[cfg(not(target_os = "linux"))]
    fn set_user_timeout(&self, _: Duration) {}

    // Each connection waits in a future that calls this. The library's own futures are larger, because they let
    // several tasks wait at once.
    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_read_ready(context)
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write_ready(context)
    }
}

/// A TCP stream that belongs to no runtime.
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
        // Deliveries are small and written whole: waiting to fill a packet only delays them.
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
