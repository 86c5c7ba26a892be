//! A client's plaintext TCP stream during the HTTP phase. It detects clients that attempt TLS, which would otherwise
//! look like a malformed request.
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use super::tls_error::{TlsError, TlsErrorCell};

/// The first bytes of every TLS connection: the handshake record type and the major version, which has never changed.
const TLS_RECORD_PREFIX: [u8; 2] = [0x16, 0x03];

/// A plaintext TCP stream that detects TLS handshakes.
#[derive(Debug)]
pub struct PlainStream {
    io: TcpStream,
    /// Whether the client has sent something.
    received_data: bool,
    pub(super) tls_error: TlsErrorCell,
}

impl PlainStream {
    pub(super) fn new(io: TcpStream) -> Self {
        Self { io, received_data: false, tls_error: TlsErrorCell::default() }
    }

    pub(super) fn into_inner(self) -> TcpStream {
        self.io
    }
}

impl AsyncRead for PlainStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.io).poll_read(context, buf))?;
        if !std::mem::replace(&mut self.received_data, true)
            && buf.filled()[before..].starts_with(&TLS_RECORD_PREFIX)
        {
            let error = TlsError::TlsOnPlaintextPort.into();
            self.tls_error.record(&error);
            return Poll::Ready(Err(error));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for PlainStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
