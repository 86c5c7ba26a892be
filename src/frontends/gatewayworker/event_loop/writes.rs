//! Tracks the sockets to flush after a turn, and the memory of their pending output. The node has one limit for the
//! backlogs of all its clients. Messages to PHP processes and partially received messages count towards it, too.
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use tokio::sync::Notify;

use super::Endpoint;
use crate::batching::BatchingPolicy;
use crate::stream::Stream;
use crate::write_buffer::WriteBuffer;
use orbweb_gateway::backlog::Full;
use orbweb_gateway::{AdmissionControl, Cause};
use orbweb_runtime::memory::{MemoryBudget, MemoryTracker};

/// The flush schedule and the memory accounting of the event loop.
pub(super) struct PendingWrites {
    /// The sockets to flush.
    pub(super) scheduled: Vec<Endpoint>,
    /// Approximately how many bytes wait for that flush.
    pub(super) scheduled_bytes: usize,
    /// Sockets that aren't writable. A task must wait for each.
    pub(super) blocked: Vec<(Endpoint, Rc<Stream>)>,
    /// Notified when there may be something to write.
    pub(super) flush_needed: Rc<Notify>,
    /// Counts all input, to decide whether to linger.
    pub(super) batching: BatchingPolicy,
    memory: MemoryBudget,
    /// Tracks the memory of clients, of PHP connections, and of the backups of other nodes' clients.
    tracker: MemoryTracker,
    /// Logs and counts the messages that are dropped.
    pub(super) admission: AdmissionControl,
}

impl PendingWrites {
    pub(super) fn new(memory: MemoryBudget, admission: AdmissionControl) -> Self {
        Self {
            scheduled: Vec::new(),
            scheduled_bytes: 0,
            blocked: Vec::new(),
            flush_needed: Rc::default(),
            batching: BatchingPolicy::default(),
            tracker: memory.unsent_tracker(),
            memory,
            admission,
        }
    }

    /// Appends bytes to a write buffer, and schedules it for the next flush.
    pub(super) fn push(
        &mut self,
        endpoint: Endpoint,
        buffer: &mut WriteBuffer,
        bytes: Bytes,
    ) -> Result<(), Full> {
        let length = bytes.len();
        buffer.push(bytes)?;
        self.scheduled_bytes += length;
        self.schedule(endpoint, buffer);
        Ok(())
    }

    /// Schedules a write buffer for the next flush.
    pub(super) fn schedule(&mut self, endpoint: Endpoint, buffer: &mut WriteBuffer) {
        if buffer.try_schedule() {
            self.scheduled.push(endpoint);
        }
    }

    /// Writes a buffer to its socket. `overhead` is the memory that the connection uses in addition to the buffer.
    /// Returns whether the buffer is empty; an error means that the connection is closed.
    pub(super) fn flush(
        &mut self,
        endpoint: Endpoint,
        buffer: &mut WriteBuffer,
        overhead: usize,
    ) -> io::Result<bool> {
        let was_blocked = buffer.is_blocked();
        let flushed = buffer.flush();
        if buffer.is_blocked() && !was_blocked {
            self.blocked.push((endpoint, buffer.socket.clone()));
        }
        let current = buffer.bytes() + overhead;
        self.account(&mut buffer.accounted_bytes, current);
        flushed
    }

    /// Updates the accounted memory of an object from `accounted` to `current`.
    pub(super) fn account(&mut self, accounted: &mut usize, current: usize) {
        let before = std::mem::replace(accounted, current);
        self.tracker.add(current);
        self.tracker.sub(before);
    }

    pub(super) fn is_low_on_memory(&self) -> bool {
        !self.memory.has_unsent_capacity(0)
    }

    /// Whether this many more bytes fit within the memory limit. A refusal is logged and counted.
    pub(super) fn has_capacity(&self, bytes: usize) -> bool {
        let has_capacity = self.memory.has_unsent_capacity(bytes);
        if !has_capacity {
            self.admission.record_refusal(Cause::Memory, || {
                "the backlogs and partially received messages of GatewayWorker clients and workers exceed the memory limit".to_owned()
            });
        }
        has_capacity
    }
}
