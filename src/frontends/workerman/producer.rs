//! Enqueues the jobs of one connection. `enqueue` has no reply, so the sender never learns of a failure. The node
//! therefore retries, applies backpressure to the sender meanwhile, and logs each job that it drops.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::labels::name_for_log;
use orbweb_client::store::{Store, StoreFuture};
use orbweb_ports::ConnectionEntry;
use orbweb_protocol::value::QueueName;
use orbweb_runtime::memory::{MemoryBudget, MemoryTracker};

/// How long the node tries to enqueue a job.
pub const ENQUEUE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of in-flight jobs per connection.
const IN_FLIGHT_MAX: usize = 256;
/// No further job is sent once the in-flight jobs reach this size.
const IN_FLIGHT_BYTES_MAX: u64 = 1 << 20;
/// Minimum interval between two attempts to enqueue a job.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The in-flight jobs of one connection, oldest first.
pub(super) struct JobProducer<'a> {
    store: &'a Store,
    entry: &'a ConnectionEntry,
    jobs: VecDeque<PendingJob>,
    bytes: MemoryTracker,
    /// Whether a job has failed since the in-flight queue was last empty. New jobs wait, so that they don't overtake
    /// it.
    is_retrying: bool,
}

struct PendingJob {
    queue: QueueName,
    frame: Bytes,
    /// `None` between a failure and the next attempt.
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
            bytes: memory.incoming_tracker(),
            is_retrying: false,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Whether another job may be sent.
    pub(super) fn has_capacity(&self) -> bool {
        let is_within_limits =
            self.jobs.len() < IN_FLIGHT_MAX && self.bytes.bytes() < IN_FLIGHT_BYTES_MAX;
        is_within_limits && !self.is_retrying
    }

    /// Sends a job, encoded as the frame that its worker will receive.
    pub(super) fn send(&mut self, queue: QueueName, frame: Bytes) {
        let (result, now) = (self.store.enqueue(queue.clone(), frame.clone()), Instant::now());
        self.bytes.add(frame.len());
        let (result, deadline) = (Some(result), now + ENQUEUE_TIMEOUT);
        self.jobs.push_back(PendingJob { queue, frame, result, last_attempt: now, deadline });
    }

    /// Shortens the deadlines of all in-flight jobs, because the node is draining.
    pub(super) fn cap_deadlines(&mut self, deadline: Instant) {
        self.jobs.iter_mut().for_each(|job| job.deadline = job.deadline.min(deadline));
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
        self.bytes.sub(job.frame.len());
        self.jobs.pop_front();
        self.is_retrying &= !self.jobs.is_empty();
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
