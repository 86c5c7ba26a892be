//! TLS for client connections. The handshake runs on the first HTTP read or write, so accepting never waits for a
//! client, and the request timeouts also cover the handshake.
mod certificate;
mod listener;
mod session;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub use super::tls_error::{TlsError, TlsErrorCell};
use super::{Socket, Transport, poll_read, poll_write};
pub use certificate::{Certificate, CertificateError, Pem};
pub use listener::{TlsListener, TlsStream};
use session::{Output, TlsSession};

/// Maximum payload of an outgoing record, which is the TLS limit. At most this much is buffered in encrypted form for a
/// slow consumer.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// The size of the read buffer. It fits the largest record, and the start of any reasonable handshake.
const READ_BYTES_MAX: usize = 32 * 1024;
/// Maximum reads to discard the rest of a plaintext request. A reasonable request needs one.
const DISCARD_READS_MAX: usize = 4;
/// The response to a plaintext request.
const TLS_REQUIRED_RESPONSE: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\
    content-type: text/plain; charset=utf-8\r\ncontent-length: 50\r\n\r\n\
    this port speaks only TLS: use https:// or wss://\n";

thread_local! {
    static BUFFERS: RefCell<Buffers> = RefCell::new(Buffers::new());
}

/// The buffers that all connections of a thread share.
struct Buffers {
    incoming: Vec<u8>,
    payload: Vec<u8>,
    outgoing: Vec<u8>,
}

impl Buffers {
    fn new() -> Self {
        Self { incoming: vec![0; READ_BYTES_MAX], payload: Vec::new(), outgoing: Vec::new() }
    }
}

/// A TLS socket on top of another socket.
#[derive(Debug)]
pub struct TlsSocket<S> {
    io: S,
    state: RefCell<TlsState>,
}

#[derive(Debug)]
struct TlsState {
    session: Box<TlsSession>,
    /// Encrypted records that didn't fit into the socket's buffer.
    unsent: Vec<u8>,
    /// Whether the first byte of the next write is already encrypted. While records are unsent, their last payload byte
    /// isn't reported as written, so that the caller retries when the socket is writable.
    last_byte_unreported: bool,
    /// Whether the client has sent something.
    received_data: bool,
}

impl<S: Socket> TlsSocket<S> {
    /// Creates the server side of a TLS connection.
    pub fn new(io: S, config: Arc<ServerConfig>) -> io::Result<Self> {
        let session = Box::new(TlsSession::new(config).map_err(TlsError::from)?);
        let state = TlsState {
            session,
            unsent: Vec::new(),
            last_byte_unreported: false,
            received_data: false,
        };
        Ok(Self { io, state: RefCell::new(state) })
    }

    /// The socket that carries the encrypted bytes.
    pub fn get_ref(&self) -> &S {
        &self.io
    }

    /// Prepares the socket to move to another thread. `detach` does the same for the inner socket.
    fn detach<T>(self, detach: impl FnOnce(S) -> io::Result<T>) -> io::Result<TlsTransport<T>> {
        Ok(TlsTransport { io: detach(self.io)?, state: self.state.into_inner() })
    }

    /// Reads once, and returns the number of plaintext bytes written to the buffer, which may be 0.
    fn receive(&self, state: &mut TlsState, buf: &mut [u8]) -> io::Result<usize> {
        BUFFERS.with_borrow_mut(|Buffers { incoming, outgoing, .. }| {
            // A handshake message that exceeds the buffer fails here, because the read returns 0.
            let partial_len = state.session.partial.len();
            let read = self.io.try_read(&mut incoming[partial_len..])?;
            incoming[..partial_len].copy_from_slice(&state.session.partial);
            if read == 0 {
                state.session.peer_closed = true;
                return Ok(0);
            }
            if !std::mem::replace(&mut state.received_data, true)
                && incoming[0].is_ascii_alphabetic()
            {
                self.refuse_plaintext(&mut incoming[..]);
                return Err(TlsError::PlaintextOnTlsPort.into());
            }
            outgoing.clear();
            let decrypted =
                state.session.decrypt(&mut incoming[..partial_len + read], buf, outgoing);
            let sent = self.send(&mut state.unsent, outgoing);
            let decrypted = decrypted.map_err(TlsError::from)?;
            sent.map(|_| decrypted)
        })
    }

    /// Responds to a plaintext request.
    fn refuse_plaintext(&self, scratch: &mut [u8]) {
        // This fails if the client has already disconnected.
        let _sent = self.io.try_write_vectored(&[IoSlice::new(TLS_REQUIRED_RESPONSE)]);
        self.io.shutdown_write();
        // Closing a socket with unread bytes resets the connection, and the response would be lost.
        for _ in 0..DISCARD_READS_MAX {
            if !matches!(self.io.try_read(scratch), Ok(read) if read > 0) {
                return;
            }
        }
    }

    /// Sends the unsent records, followed by the new ones. Returns whether all were written; the rest stays in
    /// `unsent`.
    fn send(&self, unsent: &mut Vec<u8>, outgoing: &[u8]) -> io::Result<bool> {
        if unsent.is_empty() {
            let sent = self.write(outgoing)?;
            unsent.extend_from_slice(&outgoing[sent..]);
        } else {
            unsent.extend_from_slice(outgoing);
            let sent = self.write(unsent)?;
            unsent.drain(..sent);
        }
        if unsent.is_empty() {
            *unsent = Vec::new();
        }
        Ok(unsent.is_empty())
    }

    /// Writes as much as the socket accepts.
    fn write(&self, bytes: &[u8]) -> io::Result<usize> {
        let mut written = 0;
        while written < bytes.len() {
            match self.io.try_write_vectored(&[IoSlice::new(&bytes[written..])]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(more) => written += more,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        Ok(written)
    }

    /// Flushes unsent records, and polls for read readiness. The client may need those records to continue the
    /// handshake.
    pub fn poll_flush_and_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.state.borrow_mut();
        while !state.unsent.is_empty() && self.io.poll_writable(context)?.is_ready() {
            self.send(&mut state.unsent, &[])?;
        }
        self.io.poll_readable(context)
    }

    fn poll_handshake(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.try_handshake()? {
            ready!(self.poll_flush_and_readable(context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Advances the handshake with the available input, and returns whether it is complete.
    pub fn try_handshake(&self) -> io::Result<bool> {
        let state = &mut *self.state.borrow_mut();
        while state.session.is_handshaking() {
            match self.receive(state, &mut []) {
                Ok(_) if state.session.peer_closed => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

impl<S: Socket> Socket for TlsSocket<S> {
    fn try_read(&self, buf: &mut [u8]) -> io::Result<usize> {
        let state = &mut *self.state.borrow_mut();
        loop {
            let buffered = state.session.take_plaintext(buf);
            if buffered > 0 || state.session.peer_closed {
                return Ok(buffered);
            }
            let read = self.receive(state, buf)?;
            if read > 0 {
                return Ok(read);
            }
        }
    }

    fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let state = &mut *self.state.borrow_mut();
        if !self.send(&mut state.unsent, &[])? {
            return Err(ErrorKind::WouldBlock.into());
        }
        BUFFERS.with_borrow_mut(|Buffers { payload, outgoing, .. }| {
            gather(slices, payload);
            outgoing.clear();
            let new = &payload[usize::from(state.last_byte_unreported).min(payload.len())..];
            state.session.encrypt(Output::Data(new), outgoing).map_err(TlsError::from)?;
            state.last_byte_unreported = !self.send(&mut state.unsent, outgoing)?;
            match payload.len() - usize::from(state.last_byte_unreported) {
                0 if state.last_byte_unreported => Err(ErrorKind::WouldBlock.into()),
                written => Ok(written),
            }
        })
    }

    fn shutdown_write(&self) {
        let state = &mut *self.state.borrow_mut();
        let mut outgoing = Vec::new();
        // An error means that the client has disconnected, which the next read reports.
        if state.session.encrypt(Output::CloseNotify, &mut outgoing).is_ok() {
            let _sent = self.send(&mut state.unsent, &outgoing);
        }
        self.io.shutdown_write();
    }

    fn set_user_timeout(&self, timeout: Duration) {
        self.io.set_user_timeout(timeout);
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let session = &self.state.borrow().session;
        match session.has_plaintext() || session.peer_closed {
            true => Poll::Ready(Ok(())),
            false => self.io.poll_readable(context),
        }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io.poll_writable(context)
    }
}

/// Copies the payload of the next record. The payload never ends on the first byte of a later slice. That byte couldn't
/// be left unreported (see [`TlsState::last_byte_unreported`]), because a caller may replace a slice of which nothing is written.
fn gather(slices: &[IoSlice<'_>], payload: &mut Vec<u8>) {
    payload.clear();
    for slice in slices {
        let len = slice.len().min(PAYLOAD_BYTES_MAX - payload.len());
        if len == 1 && !payload.is_empty() {
            return;
        }
        payload.extend_from_slice(&slice[..len]);
    }
}

impl<S: Socket + Unpin> AsyncRead for TlsSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        poll_read(&*self, buf, || self.poll_flush_and_readable(context))
    }
}

impl<S: Socket + Unpin> AsyncWrite for TlsSocket<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_handshake(context))?;
        poll_write(&*self, context, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.send(&mut self.state.borrow_mut().unsent, &[])? {
            ready!(self.poll_writable(context))?;
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(context))?;
        self.shutdown_write();
        Poll::Ready(Ok(()))
    }
}

/// A TLS socket in transit to another thread.
#[derive(Debug)]
pub struct TlsTransport<T> {
    io: T,
    state: TlsState,
}

impl<T: Transport> Transport for TlsTransport<T> {
    type Socket = TlsSocket<T::Socket>;

    fn attach(self) -> io::Result<Self::Socket> {
        Ok(TlsSocket { io: self.io.attach()?, state: RefCell::new(self.state) })
    }
}
