//! The listener of nodes that serve clients over TLS. It is a separate type, so that plain TCP connections don't branch
//! on TLS.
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
use crate::socket::{Listener, PlainStream, Socket};

/// Maximum handshakes that compute a signature concurrently. A signature may take a millisecond. If thousands of
/// clients connect at once, the tasks that keep the node in its cluster must still be scheduled in between.
const CONCURRENT_SIGNATURES_MAX: usize = 4;

/// Accepts TLS clients over TCP.
#[derive(Debug)]
pub struct TlsListener {
    tcp: TcpListener,
    /// `None` on the admin listener, which serves plaintext HTTP.
    certificate: Option<Arc<Certificate>>,
    signing_permits: Arc<Semaphore>,
}

impl TlsListener {
    /// Creates a listener that uses TLS if there is a certificate.
    pub fn new(tcp: TcpListener, certificate: Option<Arc<Certificate>>) -> Self {
        Self {
            tcp,
            certificate,
            signing_permits: Arc::new(Semaphore::new(CONCURRENT_SIGNATURES_MAX)),
        }
    }
}

/// A stream during the HTTP phase.
#[derive(Debug)]
pub enum TlsStream {
    /// On the admin listener.
    Plain(PlainStream),
    /// On the client listener.
    Tls(TlsSocket<TcpStream>, HandshakeGate),
}

/// Throttles the handshake of a TLS stream, and records its error.
#[derive(Debug)]
pub struct HandshakeGate {
    /// The handshake needs one of these permits before the node signs.
    signing_permits: Option<PollSemaphore>,
    tls_error: TlsErrorCell,
}

impl HandshakeGate {
    /// Waits until the client has started its handshake and a permit is available. Dropping the result releases the
    /// permit.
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
            // Clients don't connect to the admin listener.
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

/// Delegates a call to the inner stream of either variant.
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
