//! The listener of nodes that speak TLS with clients. It is a type of its own, so that connections over plain TCP
//! have no branch for TLS.
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::PollSemaphore;

use super::{Certificate, TlsErrorCell, TlsSocket, TlsTransport};
use crate::gateway::socket::{Listener, PlainStream, Socket};

/// Clients for which the node signs at the same time. A signature may take a millisecond. If thousands come at once,
/// the tasks that keep the node in its cluster must have their turns in between.
const CONCURRENT_SIGNATURES_MAX: usize = 4;

/// Accepts clients over TCP, and speaks TLS with them.
#[derive(Debug)]
pub struct TlsListener {
    tcp: TcpListener,
    /// `None` on the listener for operators, which speaks HTTP without TLS.
    certificate: Option<Arc<Certificate>>,
    signing_permits: Arc<Semaphore>,
}

impl TlsListener {
    /// Speaks TLS if there is a certificate.
    pub fn new(tcp: TcpListener, certificate: Option<Arc<Certificate>>) -> Self {
        Self {
            tcp,
            certificate,
            signing_permits: Arc::new(Semaphore::new(CONCURRENT_SIGNATURES_MAX)),
        }
    }
}

/// A stream while HTTP is spoken.
#[derive(Debug)]
pub enum TlsStream {
    /// On the listener for operators.
    Plain(PlainStream),
    /// On the one for clients.
    Tls(TlsSocket<TcpStream>, HandshakeGate),
}

/// The beginning of a TLS stream.
#[derive(Debug)]
pub struct HandshakeGate {
    /// Lets the client wait for its turn before the node signs for it.
    signing_permits: Option<PollSemaphore>,
    tls_error: TlsErrorCell,
}

impl HandshakeGate {
    /// Waits until the client has begun its handshake and has its turn, which lasts until the result is dropped.
    fn poll_permit<S: Socket>(
        &mut self,
        io: &TlsSocket<S>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<Option<OwnedSemaphorePermit>>> {
        let Some(signing_permits) = &mut self.signing_permits else { return Poll::Ready(Ok(None)) };
        ready!(io.poll_readable(context))?;
        let permit = ready!(signing_permits.poll_acquire(context));
        self.signing_permits = None;
        Poll::Ready(Ok(permit))
    }
}

impl Listener for TlsListener {
    type Io = TlsStream;
    type Transport = TlsTransport<std::net::TcpStream>;

    async fn accept(&mut self) -> io::Result<(TlsStream, SocketAddr)> {
        let (io, from) = Listener::accept(&mut self.tcp).await?;
        let io = match &self.certificate {
            Some(certificate) => {
                let signing_permits = Some(PollSemaphore::new(self.signing_permits.clone()));
                let gate = HandshakeGate { signing_permits, tls_error: TlsErrorCell::default() };
                TlsStream::Tls(TlsSocket::new(io.into_inner(), certificate.config())?, gate)
            }
            None => TlsStream::Plain(io),
        };
        Ok((io, from))
    }

    fn detach(io: TlsStream) -> io::Result<Self::Transport> {
        match io {
            TlsStream::Tls(io, _) => io.detach(TcpStream::into_std),
            // No client connects there.
            TlsStream::Plain(_) => Err(ErrorKind::Unsupported.into()),
        }
    }

    fn tls_error(io: &TlsStream) -> TlsErrorCell {
        match io {
            TlsStream::Plain(io) => io.tls_error.clone(),
            TlsStream::Tls(_, gate) => gate.tls_error.clone(),
        }
    }

    fn certificate(&self) -> Option<Arc<Certificate>> {
        self.certificate.clone()
    }
}

/// Calls a method of the stream that it is.
macro_rules! either {
    ($self:ident, $io:ident => $call:expr) => {
        match $self.get_mut() {
            TlsStream::Plain($io) => $call,
            TlsStream::Tls($io, _) => $call,
        }
    };
}

impl AsyncRead for TlsStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(io) => Pin::new(io).poll_read(context, buf),
            Self::Tls(io, gate) => {
                let _permit = ready!(gate.poll_permit(io, context))?;
                let read = ready!(Pin::new(io).poll_read(context, buf));
                Poll::Ready(read.inspect_err(|error| gate.tls_error.record(error)))
            }
        }
    }
}

impl AsyncWrite for TlsStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        either!(self, io => Pin::new(io).poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, io => Pin::new(io).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        either!(self, io => Pin::new(io).poll_shutdown(context))
    }
}
