//! The sockets to write to after a turn, and the memory that messages take until then. The node has one limit for
//! everything that waits for its clients. Messages to PHP processes, and those that haven't arrived in full, count, too.
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::Endpoint;
use crate::gateway::backlog::Full;
use crate::gateway::{AdmissionControl, Cause};
use crate::gatewayworker::batching::BatchingPolicy;
use crate::gatewayworker::write_buffer::WriteBuffer;
use crate::memory::{MemoryBudget, MemoryTracker};

/// See the module.
pub(super) struct PendingWrites {
    /// Sockets to write to.
    pub(super) scheduled: Vec<Endpoint>,
    /// About how many bytes wait for that.
    pub(super) scheduled_bytes: usize,
    /// Sockets without room for more. A task must wait for each.
    pub(super) blocked: Vec<(Endpoint, Rc<TcpStream>)>,
    /// Tells that there may be something to write.
    pub(super) flush_needed: Rc<Notify>,
    /// Hears of all that comes.
    pub(super) batching: BatchingPolicy,
    memory: MemoryBudget,
    /// The memory of clients, of PHP processes, and of the clients of other nodes.
    tracker: MemoryTracker,
    /// Logs and counts what clients don't get.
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

    /// Adds bytes to a pipe, which is written to its socket after the turns.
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

    /// Notes that a pipe must be written to its socket after the turns.
    pub(super) fn schedule(&mut self, endpoint: Endpoint, buffer: &mut WriteBuffer) {
        if buffer.try_schedule() {
            self.scheduled.push(endpoint);
        }
    }

    /// Writes to a socket now. `overhead`: the memory that its connection takes beside the pipe. Returns whether nothing waits
    /// any more; an error means that the other side is gone.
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

    /// Notes the memory that something takes now. `counted`: what it was last seen to take.
    pub(super) fn account(&mut self, accounted: &mut usize, current: usize) {
        let before = std::mem::replace(accounted, current);
        self.tracker.add(current);
        self.tracker.sub(before);
    }

    /// Whether so many more bytes may wait for somebody.
    pub(super) fn has_capacity(&self, bytes: usize) -> bool {
        let has_capacity = self.memory.has_unsent_capacity(bytes);
        if !has_capacity {
            self.admission.record_refusal(Cause::Memory, || {
                "too much waits for clients and workers of GatewayWorker, or for the rest of their messages".to_owned()
            });
        }
        has_capacity
    }
}
