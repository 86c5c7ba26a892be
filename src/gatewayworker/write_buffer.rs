//! The bytes that wait to be written to one socket.
use std::io;
use std::net::Shutdown;
use std::rc::Rc;

use bytes::Bytes;
use socket2::SockRef;
use tokio::net::TcpStream;

use crate::gateway::backlog::{Backlog, Full};

/// See the module.
#[derive(Debug)]
pub(super) struct WriteBuffer {
    pub(super) socket: Rc<TcpStream>,
    backlog: Backlog,
    state: State,
    /// The memory that its connection was last seen to take.
    pub(super) accounted_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing may be written yet.
    Corked,
    /// It may be written to.
    Idle,
    /// It will be written to at the end of this turn.
    Scheduled,
    /// The socket has no room. A task waits for that.
    Blocked,
}

impl WriteBuffer {
    pub(super) fn new(socket: Rc<TcpStream>) -> Self {
        Self { socket, backlog: Backlog::default(), state: State::Idle, accounted_bytes: 0 }
    }

    /// A pipe that keeps everything until [`WriteBuffer::uncork`].
    pub(super) fn corked(socket: Rc<TcpStream>) -> Self {
        Self { state: State::Corked, ..Self::new(socket) }
    }

    /// Writes `first` before what waits already.
    pub(super) fn uncork(&mut self, first: Bytes) -> Result<(), Full> {
        let buffered = std::mem::take(&mut self.backlog);
        self.backlog.try_push_reply(first)?;
        self.backlog.append(buffered);
        self.state = State::Idle;
        Ok(())
    }

    /// Drops everything that waits.
    pub(super) fn clear(&mut self) {
        self.backlog = Backlog::default();
    }

    pub(super) fn push(&mut self, bytes: Bytes) -> Result<(), Full> {
        // Each caller has limits of its own. The backlog would refuse a message that is longer than most may be.
        self.backlog.try_push_reply(bytes)
    }

    /// Bytes that wait.
    pub(super) fn bytes(&self) -> usize {
        self.backlog.bytes()
    }

    /// Returns whether the caller must see to it that this is written at the end of the turn.
    pub(super) fn try_schedule(&mut self) -> bool {
        let is_idle = self.state == State::Idle;
        if is_idle {
            self.state = State::Scheduled;
        }
        is_idle
    }

    /// Ends the connection at once. Tasks that wait for the socket are woken.
    pub(super) fn shutdown(&self) {
        // An error means that it has ended.
        let _closed = SockRef::from(&*self.socket).shutdown(Shutdown::Both);
    }

    /// The socket has room again.
    pub(super) fn unblock(&mut self) {
        if self.is_blocked() {
            self.state = State::Idle;
        }
    }

    /// Whether the socket has no room. Somebody must wait for that, and then call [`WriteBuffer::unblock`].
    pub(super) fn is_blocked(&self) -> bool {
        self.state == State::Blocked
    }

    /// Writes as much as there is room for. Returns whether nothing waits any more.
    pub(super) fn flush(&mut self) -> io::Result<bool> {
        if matches!(self.state, State::Corked | State::Blocked) {
            return Ok(false);
        }
        self.state = State::Idle;
        while !self.backlog.is_empty() {
            let written = self.backlog.write_with(|slices| match slices {
                // Costs the system a little less.
                [single] => self.socket.try_write(single),
                many => self.socket.try_write_vectored(many),
            });
            match written {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => self.backlog.advance(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.state = State::Blocked;
                    return Ok(false);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(true)
    }
}
