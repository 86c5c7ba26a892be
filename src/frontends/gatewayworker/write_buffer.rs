//! The write buffer of one socket.
use std::io;
use std::rc::Rc;

use bytes::Bytes;

use crate::stream::Stream;
use orbweb_gateway::backlog::{Backlog, Full};
use orbweb_gateway::socket::Socket as _;

/// A socket with the bytes that wait to be written to it.
#[derive(Debug)]
pub(super) struct WriteBuffer {
    pub(super) socket: Rc<Stream>,
    backlog: Backlog,
    state: State,
    /// The memory use of its connection, as last accounted.
    pub(super) accounted_bytes: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing may be written yet.
    Corked,
    /// The socket may be written to, and no flush is scheduled.
    Idle,
    /// A flush is scheduled for the end of this event loop iteration.
    Scheduled,
    /// The socket isn't writable. A task waits until it is.
    Blocked,
}

impl WriteBuffer {
    pub(super) fn new(socket: Rc<Stream>) -> Self {
        Self { socket, backlog: Backlog::default(), state: State::Idle, accounted_bytes: 0 }
    }

    /// Creates a buffer that holds back all output until [`WriteBuffer::uncork`].
    pub(super) fn corked(socket: Rc<Stream>) -> Self {
        Self { state: State::Corked, ..Self::new(socket) }
    }

    /// Allows writing, and puts `first` before the buffered bytes.
    pub(super) fn uncork(&mut self, first: Bytes) -> Result<(), Full> {
        let buffered = std::mem::take(&mut self.backlog);
        self.push(first)?;
        self.backlog.append(buffered);
        self.state = State::Idle;
        Ok(())
    }

    /// Drops all buffered bytes.
    pub(super) fn clear(&mut self) {
        self.backlog = Backlog::default();
    }

    pub(super) fn push(&mut self, bytes: Bytes) -> Result<(), Full> {
        if bytes.is_empty() {
            return Ok(());
        }
        // Each caller enforces its own limits. The backlog's regular push would refuse a message above the usual size
        // limit.
        self.backlog.try_push_reply(bytes)
    }

    /// The number of buffered bytes.
    pub(super) fn bytes(&self) -> usize {
        self.backlog.bytes()
    }

    /// Marks an idle buffer as scheduled. Returns whether it did; the caller must then flush it at the end of the event
    /// loop iteration.
    pub(super) fn try_schedule(&mut self) -> bool {
        let is_idle = self.state == State::Idle;
        if is_idle {
            self.state = State::Scheduled;
        }
        is_idle
    }

    /// Shuts the connection down at once. This wakes the tasks that wait for the socket.
    pub(super) fn shutdown(&self) {
        self.socket.shutdown();
    }

    /// Records that the socket is writable again.
    pub(super) fn unblock(&mut self) {
        if self.is_blocked() {
            self.state = State::Idle;
        }
    }

    /// Whether the socket isn't writable. A task must wait until it is, and then call [`WriteBuffer::unblock`].
    pub(super) fn is_blocked(&self) -> bool {
        self.state == State::Blocked
    }

    /// Writes as much as the socket accepts. Returns whether the buffer is empty.
    pub(super) fn flush(&mut self) -> io::Result<bool> {
        if matches!(self.state, State::Corked | State::Blocked) {
            return Ok(false);
        }
        self.state = State::Idle;
        while !self.backlog.is_empty() {
            let written = self.backlog.write_with(|slices| self.socket.try_write_vectored(slices));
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
