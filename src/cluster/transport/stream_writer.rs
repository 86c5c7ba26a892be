//! Moves frames from a backlog into its QUIC stream. A sender either does that itself, or wakes the stream's task. The
//! task also takes over whatever flow control makes wait.
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use quinn::{SendStream, WriteError};
use tokio::sync::{Mutex, Notify};

use super::backlog::{BacklogLimits, LinkBacklog};
use super::stats::LinkCounters;

/// The sending side of one stream of a link.
pub(super) struct StreamWriter {
    pub(super) backlog: LinkBacklog,
    /// `None` until the stream is open. Only the holder of this lock takes frames from the backlog.
    stream: Mutex<Option<OpenStream>>,
    has_work: Notify,
}

struct OpenStream {
    send: SendStream,
    /// The bytes that have left the backlog, and that the stream hasn't accepted yet.
    unwritten: Vec<Bytes>,
    /// The number of frames that end in the current write.
    frames: usize,
}

impl StreamWriter {
    pub(super) fn new(limits: BacklogLimits) -> Self {
        Self {
            backlog: LinkBacklog::new(limits),
            stream: Mutex::new(None),
            has_work: Notify::new(),
        }
    }

    /// The stream's task. It runs until a write fails.
    pub(super) async fn run(&self, send: SendStream, counters: &LinkCounters) -> WriteError {
        *self.stream.lock().await = Some(OpenStream { send, unwritten: Vec::new(), frames: 0 });
        loop {
            if let Some(stream) = &mut *self.stream.lock().await
                && let Err(error) = stream.write_all(&self.backlog, counters).await
            {
                return error;
            }
            self.has_work.notified().await;
        }
    }

    /// Lets the task write the backlog.
    pub(super) fn wake(&self) {
        self.has_work.notify_one();
    }

    /// Writes as much of the backlog as the stream accepts now, and leaves the rest and any error to the task.
    pub(super) fn write_now(&self, counters: &LinkCounters) {
        let is_written = self.stream.try_lock().is_ok_and(|mut stream| {
            stream.as_mut().is_some_and(|stream| {
                let write = pin!(stream.write_all(&self.backlog, counters));
                matches!(write.poll(&mut Context::from_waker(Waker::noop())), Poll::Ready(Ok(())))
            })
        });
        if !is_written {
            self.wake();
        }
    }
}

impl OpenStream {
    /// Writes until the backlog is empty. Cancel safe: the next call continues with the unwritten bytes.
    async fn write_all(
        &mut self,
        backlog: &LinkBacklog,
        counters: &LinkCounters,
    ) -> Result<(), WriteError> {
        while !self.unwritten.is_empty() || !backlog.is_empty() {
            if self.unwritten.is_empty() {
                self.frames = backlog.take(&mut self.unwritten);
            }
            let written = self.send.write_chunks(&mut self.unwritten).await?;
            self.unwritten.drain(..written.chunks);
            counters.sent_bytes.add(written.bytes as u64);
            if self.unwritten.is_empty() {
                counters.sent_frames.add(self.frames as u64);
            }
        }
        Ok(())
    }
}
