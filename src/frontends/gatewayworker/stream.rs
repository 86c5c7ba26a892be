//! A TCP connection of the event loop. Those of clients may have TLS.
use std::io::{self, IoSlice};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::net::TcpStream;

use orbweb_gateway::socket::Socket;
use orbweb_gateway::socket::tls::TlsSocket;

#[derive(Debug)]
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsSocket<TcpStream>>),
}

impl Stream {
    /// The connection below TLS.
    pub(crate) fn tcp(&self) -> &TcpStream {
        match self {
            Self::Plain(tcp) => tcp,
            Self::Tls(tls) => tls.get_ref(),
        }
    }
}

impl Socket for Stream {
    fn try_read(&self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => Socket::try_read(tcp, buffer),
            Self::Tls(tls) => tls.try_read(buffer),
        }
    }

    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Plain(tcp) => Socket::try_write_vectored(tcp, slices),
            Self::Tls(tls) => tls.try_write_vectored(slices),
        }
    }

    fn shutdown_write(&self) {
        match self {
            Self::Plain(tcp) => tcp.shutdown_write(),
            Self::Tls(tls) => tls.shutdown_write(),
        }
    }

    fn set_user_timeout(&self, timeout: Duration) {
        self.tcp().set_user_timeout(timeout);
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Self::Plain(tcp) => tcp.poll_readable(context),
            Self::Tls(tls) => tls.poll_readable(context),
        }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.tcp().poll_writable(context)
    }
}
