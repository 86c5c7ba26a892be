//! Puts messages into the backlog of a connection, and writes them to its socket.
use std::io::ErrorKind;

use bytes::Bytes;

use super::Connection;
use crate::gateway::backlog::{Backlog, Full, WRITE_BYTES_MAX};
use crate::gateway::dialect::Farewell;
use crate::gateway::later::Later;
use crate::gateway::socket::Socket;
use crate::gateway::stats::Count;
use crate::gateway::ws;
use crate::protocol::client::Format;
use crate::protocol::codes::Disconnect;

/// The state of a connection's backlog after writing.
#[derive(PartialEq, Eq)]
pub(in crate::gateway) enum WriteOutcome {
    All,
    /// Everything, and nothing else waits for the client to read. That is so for nearly all clients after nearly every
    /// write.
    AllAtOnce,
    /// A part. Others have their turn before the rest.
    Part,
    SocketFull,
    Gone,
}

impl WriteOutcome {
    /// Whether nothing is left to write.
    pub(in crate::gateway) fn is_all(&self) -> bool {
        matches!(self, Self::All | Self::AllAtOnce)
    }
}

impl<S: Socket> Connection<S> {
    /// Writes what waits, as much as one turn allows.
    #[cfg_attr(mutants, inline(never))] // `.ci/instructions` counts it
    pub(in crate::gateway) fn write(&mut self, bytes_out: &Count) -> WriteOutcome {
        let mut total = 0;
        let end = loop {
            if self.backlog.is_empty() {
                break if self.has_read_all() {
                    WriteOutcome::AllAtOnce
                } else {
                    WriteOutcome::All
                };
            }
            match self.backlog.write_with(|frames| self.socket.try_write_vectored(frames)) {
                Ok(0) => break WriteOutcome::Gone,
                Ok(written) => {
                    total += written;
                    self.backlog.advance(written);
                    self.stuck = false;
                    if total >= WRITE_BYTES_MAX && !self.backlog.is_empty() {
                        break WriteOutcome::Part;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    break WriteOutcome::SocketFull;
                }
                Err(_) => break WriteOutcome::Gone,
            }
        };
        if self.closing && self.deaf && end.is_all() {
            self.socket.end_writing();
        }
        bytes_out.add(total as u64);
        end
    }
}

impl<S> Connection<S> {
    /// The backlog for deliveries. If the connect reply is still to come, they wait for it.
    pub(in crate::gateway) fn frames(&mut self) -> &mut Backlog {
        match &mut self.held {
            Some(held) => &mut held.frames,
            None => &mut self.backlog,
        }
    }

    /// Adds replies. A frame ends behind each long answer, because many clients share the answer's end.
    pub(in crate::gateway) fn try_push_replies(
        &mut self,
        mut replies: &[u8],
        ends: Vec<(usize, Bytes)>,
    ) -> Result<(), Full> {
        let Self { wire, backlog, .. } = self;
        let whole = replies.len();
        for (at, end) in ends {
            let (beginning, behind) = replies.split_at(at - (whole - replies.len()));
            backlog.try_push_long_reply(wire.begin(beginning, end.len()), end, wire.behind())?;
            // Line feeds join messages of JSON in one frame, but here another frame begins.
            let joint = behind.strip_prefix(b"\n").filter(|_| wire.format() == Format::Json);
            replies = joint.unwrap_or(behind);
        }
        if replies.is_empty() { Ok(()) } else { backlog.try_push_reply(wire.frames(replies)) }
    }

    /// Tells an `EventSource` its place in its channels behind what it has been sent. Returns whether that must wait.
    pub(in crate::gateway) fn tell_place(&mut self, now: u64) -> bool {
        let open = self.session.is_connected() && !self.closing;
        let Some(bookmark) = self.session.bookmark.as_mut().filter(|_| open) else { return false };
        // Without room for it, the client gets some publications again.
        let told = bookmark.event(now).map(|event| self.backlog.try_push_reply(event));
        told.is_none() && bookmark.is_untold()
    }

    /// Closes with a code of the protocol, behind the messages that wait. A slow client gets only the rest of a frame
    /// that was begun. `end`: the tick until which it may answer.
    pub(in crate::gateway) fn close(&mut self, code: u16, reason: &str, end: u64) {
        let slow = code == Disconnect::Slow.code();
        if !slow {
            // It comes back to another node, and must know what it has.
            self.tell_place(end);
        }
        self.closing = true;
        self.held = None;
        self.later = Later::default();
        self.due.end = end;
        let frame = match &self.session.dialect {
            None => self.wire.close(code, reason),
            Some(dialect) => {
                let (told, code) = dialect.close(&Farewell { code, reason: reason.to_owned() });
                let told = if told.is_empty() { Bytes::new() } else { ws::text(&told) };
                [told, ws::close(code, reason)].concat().into()
            }
        };
        if slow || self.backlog.try_push_reply(frame.clone()).is_err() {
            self.backlog.cut_short(frame);
        }
    }

    fn has_read_all(&self) -> bool {
        self.reader.is_some() && self.reads.is_none() && self.backlog.counted == 0
    }
}
