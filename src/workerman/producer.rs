//! The jobs of one connection on their way into queues. `enqueue` has no answer, so the sender never learns of a refusal:
//! the node tries again, slows the sender down meanwhile, and logs each job that it gives up.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use crate::memory::{MemoryBudget, MemoryTracker};
use crate::ports::ConnectionEntry;
use crate::protocol::value::QueueName;
use crate::store::{Store, StoreFuture};

/// How long the node tries to put a job into its queue.
pub const ENQUEUE_TIMEOUT: Duration = Duration::from_secs(60);
/// Jobs of one connection that may be on their way together.
const IN_FLIGHT_MAX: usize = 256;
/// Bytes of such jobs, beyond which no other follows.
const IN_FLIGHT_BYTES_MAX: u64 = 1 << 20;
/// Pause before a job that was refused again is sent once more.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct JobProducer<'a> {
    store: &'a Store,
    entry: &'a ConnectionEntry,
    jobs: VecDeque<PendingJob>,
    bytes: MemoryTracker,
    /// Whether a job was refused since none was on its way. Later ones wait, so that they don't overtake it.
    is_retrying: bool,
}

struct PendingJob {
    queue: QueueName,
    frame: Bytes,
    /// `None` between a refusal and the next try.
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

    /// Whether another job may follow now.
    pub(super) fn has_capacity(&self) -> bool {
        let is_within_limits =
            self.jobs.len() < IN_FLIGHT_MAX && self.bytes.bytes() < IN_FLIGHT_BYTES_MAX;
        is_within_limits && !self.is_retrying
    }

    /// Sends a job, as the frame that its worker will get.
    pub(super) fn send(&mut self, queue: QueueName, frame: Bytes) {
        let (result, now) = (self.store.enqueue(queue.clone(), frame.clone()), Instant::now());
        self.bytes.add(frame.len());
        let (result, deadline) = (Some(result), now + ENQUEUE_TIMEOUT);
        self.jobs.push_back(PendingJob { queue, frame, result, last_attempt: now, deadline });
    }

    /// Gives up sooner, because the node leaves.
    pub(super) fn cap_deadlines(&mut self, deadline: Instant) {
        self.jobs.iter_mut().for_each(|job| job.deadline = job.deadline.min(deadline));
    }

    /// Waits until the first job is in its queue or given up. Cancel-safe.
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
                let queue = super::channel::name_for_log(job.queue.name());
                self.entry.record_refusal(
                    "job_lost",
                    format_args!("a job for `{queue}` is given up: {error}"),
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
            let queue = super::channel::name_for_log(job.queue.name());
            let detail = format_args!("the node stopped before `{queue}` had confirmed a job");
            self.entry.record_refusal("job_lost", detail);
        }
    }
}
