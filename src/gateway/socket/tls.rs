//! TLS for clients. The handshake happens when HTTP first reads or writes, so accepting never waits for a client,
//! and the time limits for requests hold for it, too.
mod certificate;
mod listener;
mod mistake;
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
pub use listener::{TlsListener, TlsStream};
pub use mistake::{Mistake, Noted};
use session::{Say, TlsSession};

/// Payload of the records that are sent, as much as one may have. No more waits sealed for a slow client.
const PAYLOAD_BYTES_MAX: usize = 16 * 1024;
/// Bytes that are read at once. The largest record fits in, and so does any sensible beginning of a handshake.
const ARRIVED_BYTES_MAX: usize = 32 * 1024;
/// How often more is read of a request without TLS. Sensible ones fit into one read.
const UNREAD_MAX: usize = 4;
/// The answer to a request without TLS.
const NO_TLS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\
    content-type: text/plain; charset=utf-8\r\ncontent-length: 50\r\n\r\n\
    this port speaks only TLS: use https:// or wss://\n";

thread_local! {
    static BUFFERS: RefCell<Buffers> = RefCell::new(Buffers::new());
}

/// The buffers that all connections of a thread share.
struct Buffers {
    arrived: Vec<u8>,
    payload: Vec<u8>,
    sealed: Vec<u8>,
}

impl Buffers {
    fn new() -> Self {
        Self { arrived: vec![0; ARRIVED_BYTES_MAX], payload: Vec::new(), sealed: Vec::new() }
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
    ahead: bool,
    /// Whether the client has sent something.
    began: bool,
}

impl<S: Socket> TlsSocket<S> {
    /// Speaks TLS as a server.
    pub fn new(io: S, config: Arc<ServerConfig>) -> io::Result<Self> {
        let session = Box::new(TlsSession::new(config).map_err(Mistake::from)?);
        let state = TlsState { session, unsent: Vec::new(), ahead: false, began: false };
        Ok(Self { io, state: RefCell::new(state) })
    }

    /// Prepares it for another thread. `detach` does so with the socket beneath.
    fn detach<T>(self, detach: impl FnOnce(S) -> io::Result<T>) -> io::Result<TlsTransport<T>> {
        Ok(TlsTransport { io: detach(self.io)?, state: self.state.into_inner() })
    }

    /// Reads once, and returns how much payload is in `into`. None may have come yet.
    fn receive(&self, state: &mut TlsState, into: &mut [u8]) -> io::Result<usize> {
        BUFFERS.with_borrow_mut(|Buffers { arrived, sealed, .. }| {
            // A handshake that begins with more than the buffer ends here: no bytes are read then.
            let kept = state.session.partial.len();
            let read = self.io.try_read(&mut arrived[kept..])?;
            arrived[..kept].copy_from_slice(&state.session.partial);
            if read == 0 {
                state.session.ended = true;
                return Ok(0);
            }
            if !std::mem::replace(&mut state.began, true) && arrived[0].is_ascii_alphabetic() {
                self.refuse_plain(&mut arrived[..]);
                return Err(Mistake::NoTls.into());
            }
            sealed.clear();
            let opened = state.session.open(&mut arrived[..kept + read], into, sealed);
            let sent = self.send(&mut state.unsent, sealed);
            let opened = opened.map_err(Mistake::from)?;
            sent.map(|_| opened)
        })
    }

    /// Answers a request that came without TLS.
    fn refuse_plain(&self, unread: &mut [u8]) {
        // The client may be gone, and then it isn't told.
        let _told = self.io.try_write_vectored(&[IoSlice::new(NO_TLS)]);
        self.io.end_writing();
        // Closing a socket with unread bytes would destroy the answer.
        for _ in 0..UNREAD_MAX {
            if !matches!(self.io.try_read(unread), Ok(read) if read > 0) {
                return;
            }
        }
    }

    /// Sends what waits, and `sealed` behind it. Returns whether there was room for all; the rest waits.
    fn send(&self, unsent: &mut Vec<u8>, sealed: &[u8]) -> io::Result<bool> {
        if unsent.is_empty() {
            let sent = self.write(sealed)?;
            unsent.extend_from_slice(&sealed[sent..]);
        } else {
            unsent.extend_from_slice(sealed);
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
    fn poll_both(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let state = &mut *self.state.borrow_mut();
        while !state.unsent.is_empty() && self.io.poll_writable(context)?.is_ready() {
            self.send(&mut state.unsent, &[])?;
        }
        self.io.poll_readable(context)
    }

    fn poll_handshake(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.try_handshake()? {
            ready!(self.poll_both(context))?;
        }
        Poll::Ready(Ok(()))
    }

    /// Goes on with the handshake as far as the client's bytes lead, and returns whether it is over.
    fn try_handshake(&self) -> io::Result<bool> {
        let state = &mut *self.state.borrow_mut();
        while state.session.is_handshaking() {
            match self.receive(state, &mut []) {
                Ok(_) if state.session.ended => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}

impl<S: Socket> Socket for TlsSocket<S> {
    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let state = &mut *self.state.borrow_mut();
        loop {
            let waited = state.session.take_opened(into);
            if waited > 0 || state.session.ended {
                return Ok(waited);
            }
            let read = self.receive(state, into)?;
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
        BUFFERS.with_borrow_mut(|Buffers { payload, sealed, .. }| {
            gather(slices, payload);
            sealed.clear();
            let new = &payload[usize::from(state.ahead).min(payload.len())..];
            state.session.seal(Say::Data(new), sealed).map_err(Mistake::from)?;
            state.ahead = !self.send(&mut state.unsent, sealed)?;
            match payload.len() - usize::from(state.ahead) {
                0 if state.ahead => Err(ErrorKind::WouldBlock.into()),
                written => Ok(written),
            }
        })
    }

    fn end_writing(&self) {
        let state = &mut *self.state.borrow_mut();
        let mut sealed = Vec::new();
        // An error means that the client is gone, and reading will tell.
        if state.session.seal(Say::End, &mut sealed).is_ok() {
            let _sent = self.send(&mut state.unsent, &sealed);
        }
        self.io.end_writing();
    }

    fn give_up_after(&self, silence: Duration) {
        self.io.give_up_after(silence);
    }

    fn poll_readable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let session = &self.state.borrow().session;
        match session.has_opened() || session.ended {
            true => Poll::Ready(Ok(())),
            false => self.io.poll_readable(context),
        }
    }

    fn poll_writable(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io.poll_writable(context)
    }
}

/// Copies the payload of the next record. It never ends behind the first byte of a further slice: that byte
/// couldn't be held back, see [`TlsState::ahead`], because a caller may replace a slice of which nothing is written.
fn gather(slices: &[IoSlice<'_>], payload: &mut Vec<u8>) {
    payload.clear();
    for slice in slices {
        let part = slice.len().min(PAYLOAD_BYTES_MAX - payload.len());
        if part == 1 && !payload.is_empty() {
            return;
        }
        payload.extend_from_slice(&slice[..part]);
    }
}

impl<S: Socket + Unpin> AsyncRead for TlsSocket<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        poll_read(&*self, into, || self.poll_both(context))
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
        self.end_writing();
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
