//! Queues messages in a connection's backlog, and writes them to its socket.
use std::io::ErrorKind;

use bytes::Bytes;

use super::Connection;
use crate::backlog::{Backlog, Full, WRITE_BYTES_MAX};
use crate::deferred::DeferredCommands;
use crate::dialect::CloseReason;
use crate::socket::Socket;
use crate::ws;
use orbweb_centrifuge::Format;
use orbweb_protocol::codes::DisconnectCode;
use orbweb_runtime::metrics::Counter;

/// The state of a connection's backlog after writing.
#[derive(PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    Flushed,
    /// Everything is written, and no other work waits for the client to read. This is the outcome of nearly every
    /// write.
    FlushedIdle,
    /// The write budget is used up. Other connections are served before the rest is written.
    Partial,
    SocketFull,
    Closed,
}

impl WriteOutcome {
    /// Whether nothing is left to write.
    pub(crate) fn is_flushed(&self) -> bool {
        matches!(self, Self::Flushed | Self::FlushedIdle)
    }
}

impl<S: Socket> Connection<S> {
    /// Writes queued frames, up to the budget of one turn.
    #[cfg_attr(mutants, inline(never))] // `.ci/instructions` counts it
    pub(crate) fn write(&mut self, bytes_out: &Counter) -> WriteOutcome {
        let mut total = 0;
        let outcome = loop {
            if self.backlog.is_empty() {
                break if self.has_no_backpressure() {
                    WriteOutcome::FlushedIdle
                } else {
                    WriteOutcome::Flushed
                };
            }
            match self.backlog.write_with(|frames| self.socket.try_write_vectored(frames)) {
                Ok(0) => break WriteOutcome::Closed,
                Ok(written) => {
                    total += written;
                    self.backlog.advance(written);
                    self.stalled = false;
                    if total >= WRITE_BYTES_MAX && !self.backlog.is_empty() {
                        break WriteOutcome::Partial;
                    }
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    break WriteOutcome::SocketFull;
                }
                Err(_) => break WriteOutcome::Closed,
            }
        };
        if self.closing && self.discard_input && outcome.is_flushed() {
            self.socket.shutdown_write();
        }
        bytes_out.add(total as u64);
        outcome
    }
}

impl<S> Connection<S> {
    /// The backlog for deliveries. Until the connect reply is sent, this is a separate buffer.
    pub(crate) fn delivery_backlog(&mut self) -> &mut Backlog {
        match &mut self.pre_connect {
            Some(buffer) => &mut buffer.frames,
            None => &mut self.backlog,
        }
    }

    /// Queues replies. Each large reply ends its frame, because its suffix is shared by many clients.
    pub(crate) fn try_push_replies(
        &mut self,
        mut replies: &[u8],
        shared_suffixes: Vec<(usize, Bytes)>,
    ) -> Result<(), Full> {
        let Self { wire, backlog, .. } = self;
        let total_len = replies.len();
        for (at, suffix) in shared_suffixes {
            let (prefix, rest) = replies.split_at(at - (total_len - replies.len()));
            backlog.try_push_shared_reply(
                wire.frame_head(prefix, suffix.len()),
                suffix,
                wire.trailer(),
            )?;
            // Line feeds separate JSON messages within a frame, but a new frame starts here.
            let stripped = rest.strip_prefix(b"\n").filter(|_| wire.format() == Format::Json);
            replies = stripped.unwrap_or(rest);
        }
        if replies.is_empty() { Ok(()) } else { backlog.try_push_reply(wire.frames(replies)) }
    }

    /// Queues an event that gives an `EventSource` its stream positions. Returns true if the event has to be delayed.
    pub(crate) fn send_cursor(&mut self, now: u64) -> bool {
        let open = self.session.is_connected() && !self.closing;
        let Some(sse_cursor) = self.session.sse_cursor.as_mut().filter(|_| open) else {
            return false;
        };
        // If the event doesn't fit, the client may receive some publications twice.
        let pushed = sse_cursor.take_event(now).map(|event| self.backlog.try_push_reply(event));
        pushed.is_none() && sse_cursor.is_dirty()
    }

    /// Queues a close frame with a protocol code after the pending messages. A slow consumer gets only the rest of a
    /// partially written frame before it. The last argument is the tick until which the client may respond.
    pub(crate) fn close(&mut self, code: u16, reason: &str, deadline: u64) {
        let slow = code == DisconnectCode::Slow.code();
        if !slow {
            // The client needs its current positions to recover on another node.
            self.send_cursor(deadline);
        }
        self.closing = true;
        self.pre_connect = None;
        self.deferred = DeferredCommands::default();
        self.deadlines.close = deadline;
        let frame = match &self.session.dialect {
            None => self.wire.close(code, reason),
            Some(dialect) => {
                let (message, code) =
                    dialect.encode_close(&CloseReason { code, reason: reason.to_owned() });
                let message = if message.is_empty() { Bytes::new() } else { ws::text(&message) };
                [message, ws::close(code, reason)].concat().into()
            }
        };
        if slow || self.backlog.try_push_reply(frame.clone()).is_err() {
            self.backlog.replace_with_final(frame);
        }
    }

    fn has_no_backpressure(&self) -> bool {
        self.reader.is_some() && self.large_reads.is_none() && self.backlog.accounted == 0
    }
}
