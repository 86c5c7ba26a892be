//! TLS for clients. The handshake happens when HTTP first reads or writes, so accepting never waits for a client,
//! and the time limits for requests hold for it, too.
mod certificate;
mod error;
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

use super::{Socket, Transport, poll_read, poll_write};
pub use certificate::{Certificate, CertificateError, Pem};
pub use error::{TlsError, TlsErrorCell};
pub use listener::{TlsListener, TlsStream};
use session::{Output, TlsSession};

/// Payload of the records that are sent, as much as one may have. No more waits sealed for a slow client.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// Bytes that are read at once. The largest record fits in, and so does any sensible beginning of a handshake.
const READ_BYTES_MAX: usize = 32 * 1024;
/// How often more is read of a request without TLS. Sensible ones fit into one read.
const DISCARD_READS_MAX: usize = 4;
/// The answer to a request without TLS.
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

/// A socket that speaks TLS over another one.
#[derive(Debug)]
pub struct TlsSocket<S> {
    io: S,
    state: RefCell<TlsState>,
}

#[derive(Debug)]
struct TlsState {
    session: Box<TlsSession>,
    /// Records for which the socket had no room.
    unsent: Vec<u8>,
    /// Whether the first byte that is written next is sealed already. While records wait, the last byte in them
    /// isn't called written: so the caller knows that there is more to do, and comes back when there is room.
    last_byte_unreported: bool,
    /// Whether the client has sent something.
    received_data: bool,
}

impl<S: Socket> TlsSocket<S> {
    /// Speaks TLS as a server.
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

    /// Prepares it for another thread. `detach` does so with the socket beneath.
    fn detach<T>(self, detach: impl FnOnce(S) -> io::Result<T>) -> io::Result<TlsTransport<T>> {
        Ok(TlsTransport { io: detach(self.io)?, state: self.state.into_inner() })
    }

    /// Reads once, and returns how much payload is in `into`. None may have come yet.
    fn receive(&self, state: &mut TlsState, buf: &mut [u8]) -> io::Result<usize> {
        BUFFERS.with_borrow_mut(|Buffers { incoming, outgoing, .. }| {
            // A handshake that begins with more than the buffer ends here: no bytes are read then.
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

    /// Answers a request that came without TLS.
    fn refuse_plaintext(&self, scratch: &mut [u8]) {
        // The client may be gone, and then it isn't told.
        let _sent = self.io.try_write_vectored(&[IoSlice::new(TLS_REQUIRED_RESPONSE)]);
        self.io.shutdown_write();
        // Closing a socket with unread bytes would destroy the answer.
        for _ in 0..DISCARD_READS_MAX {
            if !matches!(self.io.try_read(scratch), Ok(read) if read > 0) {
                return;
            }
        }
    }

    /// Sends what waits, and `outgoing` behind it. Returns whether there was room for all; the rest waits.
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

    /// Writes as much as there is room for.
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

    /// Waits until the handshake can go on. The client may have to read something for that.
    fn poll_flush_and_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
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

    /// Goes on with the handshake as far as the client's bytes lead, and returns whether it is over.
    fn try_handshake(&self) -> io::Result<bool> {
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
        // An error means that the client is gone, and reading will tell.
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

/// Copies the payload of the next record. It never ends behind the first byte of a further slice: that byte
/// couldn't be held back, see [`TlsState::last_byte_unreported`], because a caller may replace a slice of which nothing is written.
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

/// A TLS socket on its way to another thread.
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
