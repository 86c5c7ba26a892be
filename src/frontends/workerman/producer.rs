//! Enqueues the jobs of one connection. `enqueue` has no reply, so the sender never learns of a failure. The node
//! therefore retries, and logs each job that it drops. Meanwhile it buffers further jobs, because the sender's events
//! come after them in the socket. Only a full buffer applies backpressure.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::labels::name_for_log;
use orbweb_client::store::{Store, StoreFuture};
use orbweb_ports::ConnectionEntry;
use orbweb_protocol::value::QueueName;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};

/// How long the node tries to enqueue a job.
pub const ENQUEUE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of in-flight jobs per connection.
const IN_FLIGHT_MAX: usize = 256;
/// No further job is sent once the in-flight jobs reach this size.
const IN_FLIGHT_BYTES_MAX: usize = 1 << 20;
/// Maximum size of all jobs of a connection, in flight or buffered.
const BUFFERED_BYTES_MAX: u64 = 4 << 20;
/// The same limit while the node has no memory for more.
const LOW_MEMORY_BYTES_MAX: u64 = 64 << 10;
/// Memory overhead of a job.
const JOB_OVERHEAD_BYTES: usize = 256;
/// Minimum interval between two attempts to enqueue a job.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The jobs of one connection, oldest first.
pub(super) struct JobProducer<'a> {
    store: &'a Store,
    entry: &'a ConnectionEntry,
    jobs: VecDeque<PendingJob>,
    /// How many of the oldest jobs are in flight, and their size. The others are buffered.
    in_flight: usize,
    in_flight_bytes: usize,
    bytes: MemoryTracker,
    /// Whether a job has failed since the in-flight queue was last empty. New jobs wait, so that they don't overtake
    /// it.
    is_retrying: bool,
}

struct PendingJob {
    queue: QueueName,
    frame: Bytes,
    /// `None` while the job is buffered, and between a failure and the next attempt.
    result: Option<StoreFuture<()>>,
    last_attempt: Instant,
    deadline: Instant,
}

impl<'a> JobProducer<'a> {
    pub(super) fn new(store: &'a Store, entry: &'a ConnectionEntry, memory: &MemoryBudget) -> Self {
        Self {
            store,
            entry,
            jobs: VecDeque::new(),
            in_flight: 0,
            in_flight_bytes: 0,
            bytes: memory.tracker(MemoryCategory::Ports),
            is_retrying: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Whether another job may be added.
    pub(super) fn has_capacity(&mut self) -> bool {
        let bytes = self.bytes.bytes();
        bytes < LOW_MEMORY_BYTES_MAX
            || (bytes < BUFFERED_BYTES_MAX && self.bytes.is_within_capacity())
    }

    /// Adds a job, encoded as the frame that its worker will receive.
    pub(super) fn send(&mut self, queue: QueueName, frame: Bytes) {
        let now = Instant::now();
        let job = PendingJob {
            queue,
            frame,
            result: None,
            last_attempt: now,
            deadline: now + ENQUEUE_TIMEOUT,
        };
        self.bytes.add(job.size_bytes());
        self.jobs.push_back(job);
        self.send_buffered();
    }

    fn send_buffered(&mut self) {
        while !self.is_retrying
            && self.in_flight < IN_FLIGHT_MAX
            && self.in_flight_bytes < IN_FLIGHT_BYTES_MAX
            && let Some(job) = self.jobs.get_mut(self.in_flight)
        {
            job.result = Some(self.store.enqueue(job.queue.clone(), job.frame.clone()));
            job.last_attempt = Instant::now();
            self.in_flight += 1;
            self.in_flight_bytes += job.frame.len();
        }
    }

    /// Shortens the deadlines of all jobs, because the node is draining.
    pub(super) fn cap_deadlines(&mut self, deadline: Instant) {
        for job in &mut self.jobs {
            job.deadline = job.deadline.min(deadline);
        }
    }

    /// Waits until the oldest job is enqueued or dropped. Cancel-safe.
    pub(super) async fn complete_oldest(&mut self) {
        let Some(job) = self.jobs.front_mut() else { return };
        loop {
            if job.result.is_none() {
                sleep_until(job.last_attempt + RETRY_BACKOFF).await;
                job.last_attempt = Instant::now();
            }
            let send = || self.store.enqueue(job.queue.clone(), job.frame.clone());
            let Err(error) = job.result.get_or_insert_with(send).await else { break };
            job.result = None;
            if !error.is_temporary() || Instant::now() >= job.deadline {
                let queue = name_for_log(job.queue.name());
                self.entry.record_refusal(
                    "job_lost",
                    format_args!("dropped a job for `{queue}`: {error}"),
                );
                break;
            }
            self.is_retrying = true;
        }
        self.bytes.sub(job.size_bytes());
        self.in_flight -= 1;
        self.in_flight_bytes -= job.frame.len();
        self.jobs.pop_front();
        self.is_retrying &= self.in_flight > 0;
        self.send_buffered();
    }
}

impl PendingJob {
    fn size_bytes(&self) -> usize {
        JOB_OVERHEAD_BYTES + self.queue.name().len() + self.frame.len()
    }
}

impl Drop for JobProducer<'_> {
    fn drop(&mut self) {
        for job in &self.jobs {
            let queue = name_for_log(job.queue.name());
            let detail = format_args!("the node stopped before `{queue}` acknowledged a job");
            self.entry.record_refusal("job_lost", detail);
        }
    }
}
