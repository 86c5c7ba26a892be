//! A TCP connection of the event loop. Those of clients may have TLS. Simulations connect in memory.
use std::io::{self, IoSlice, Read as _};
use std::net::Shutdown;
use std::task::{Context, Poll};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;

use orbweb_gateway::socket::Socket;
use orbweb_gateway::socket::memory::MemorySocket;
use orbweb_gateway::socket::tls::TlsSocket;

#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsSocket<TcpStream>>),
    Memory(MemorySocket),
}

impl Stream {
    /// The connection below TLS; `None` in memory.
    pub(crate) fn tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Plain(tcp) => Some(tcp),
            Self::Tls(tls) => Some(tls.get_ref()),
            Self::Memory(_) => None,
        }
    }

    /// Reads below TLS and directly from the OS, because the runtime learns of new bytes only between turns.
    pub(crate) fn read_raw(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.tcp() {
            Some(tcp) => (&*SockRef::from(tcp)).read(buffer),
            None => self.try_read(buffer),
        }
    }

    /// Waits for input of [`Self::read_raw`], or for an error, which the read detects.
    pub(crate) async fn raw_readable(&self) {
        let _closed = match self.tcp() {
            Some(tcp) => tcp.readable().await,
            None => self.readable().await,
        };
    }

    /// Call this when [`Self::read_raw`] has drained the socket, so that the next wait is for new bytes.
    pub(crate) fn clear_readable(&self) {
        if let Some(tcp) = self.tcp() {
            let _would_block = tcp.try_io(Interest::READABLE, || {
                io::Result::<()>::Err(io::ErrorKind::WouldBlock.into())
            });
        }
    }

    /// Shuts the connection down at once.
    pub(crate) fn shutdown(&self) {
        match self.tcp() {
            // An error means that it is already closed.
            Some(tcp) => _ = SockRef::from(tcp).shutdown(Shutdown::Both),
            None => self.shutdown_write(),
        }
    }
}

impl Socket for Stream {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => Socket::try_read(tcp, buffer),
            Self::Tls(tls) => tls.try_read(buffer),
            Self::Memory(memory) => memory.try_read(buffer),
        }
    }

    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => Socket::try_write_vectored(tcp, slices),
            Self::Tls(tls) => tls.try_write_vectored(slices),
            Self::Memory(memory) => memory.try_write_vectored(slices),
        }
    }

    fn shutdown_write(&self) {
        match self {
            Self::Plain(tcp) => tcp.shutdown_write(),
            Self::Tls(tls) => tls.shutdown_write(),
            Self::Memory(memory) => memory.shutdown_write(),
        }
    }

    fn set_user_timeout(&self, timeout: Duration) {
        if let Some(tcp) = self.tcp() {
            tcp.set_user_timeout(timeout);
        }
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(tcp) => tcp.poll_readable(context),
            Self::Tls(tls) => tls.poll_readable(context),
            Self::Memory(memory) => memory.poll_readable(context),
        }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(tcp) => tcp.poll_writable(context),
            Self::Tls(tls) => tls.get_ref().poll_writable(context),
            Self::Memory(memory) => memory.poll_writable(context),
        }
    }
}
