//! The jobs of one connection on their way into queues. `enqueue` has no answer, so the sender never learns of a refusal:
//! the node tries again, slows the sender down meanwhile, and logs each job that it gives up.
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use crate::memory::{Memory, Meter};
use crate::ports::PortSeat;
use crate::protocol::value::QueueName;
use crate::store::{Store, StoreResult};

/// How long the node tries to put a job into its queue.
pub const ENQUEUE_TIMEOUT: Duration = Duration::from_secs(60);
/// Jobs of one connection that may be on their way together.
const UNDER_WAY_MAX: usize = 256;
/// Bytes of such jobs, beyond which no other follows.
const UNDER_WAY_BYTES_MAX: u64 = 1 << 20;
/// Pause before a job that was refused again is sent once more.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct SentJobs<'a> {
    store: &'a Store,
    seat: &'a PortSeat,
    jobs: VecDeque<SentJob>,
    bytes: Meter,
    /// Whether a job was refused since none was on its way. Later ones wait, so that they don't overtake it.
    is_troubled: bool,
}

struct SentJob {
    queue: QueueName,
    frame: Bytes,
    /// `None` between a refusal and the next try.
    result: Option<StoreResult<()>>,
    last_try: Instant,
    end: Instant,
}

impl<'a> SentJobs<'a> {
    pub(super) fn new(store: &'a Store, seat: &'a PortSeat, memory: &Memory) -> Self {
        Self { store, seat, jobs: VecDeque::new(), bytes: memory.arriving(), is_troubled: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Whether another job may follow now.
    pub(super) fn has_room(&self) -> bool {
        let is_few = self.jobs.len() < UNDER_WAY_MAX && self.bytes.bytes() < UNDER_WAY_BYTES_MAX;
        is_few && !self.is_troubled
    }

    /// Sends a job, as the frame that its worker will get.
    pub(super) fn send(&mut self, queue: QueueName, frame: Bytes) {
        let (result, now) = (self.store.enqueue(queue.clone(), frame.clone()), Instant::now());
        self.bytes.add(frame.len());
        let (result, end) = (Some(result), now + ENQUEUE_TIMEOUT);
        self.jobs.push_back(SentJob { queue, frame, result, last_try: now, end });
    }

    /// Gives up sooner, because the node leaves.
    pub(super) fn hurry(&mut self, end: Instant) {
        self.jobs.iter_mut().for_each(|job| job.end = job.end.min(end));
    }

    /// Waits until the first job is in its queue or given up. Cancel-safe.
    pub(super) async fn finish_first(&mut self) {
        let Some(job) = self.jobs.front_mut() else { return };
        loop {
            if job.result.is_none() {
                sleep_until(job.last_try + RETRY_PAUSE).await;
                job.last_try = Instant::now();
            }
            let send = || self.store.enqueue(job.queue.clone(), job.frame.clone());
            let Err(error) = job.result.get_or_insert_with(send).await else { break };
            job.result = None;
            if !error.is_temporary() || Instant::now() >= job.end {
                let queue = super::channel::shown(job.queue.name());
                self.seat
                    .refuse("job_lost", format_args!("a job for `{queue}` is given up: {error}"));
                break;
            }
            self.is_troubled = true;
        }
        self.bytes.sub(job.frame.len());
        self.jobs.pop_front();
        self.is_troubled &= !self.jobs.is_empty();
    }
}

impl Drop for SentJobs<'_> {
    fn drop(&mut self) {
        for job in &self.jobs {
            let queue = super::channel::shown(job.queue.name());
            let detail = format_args!("the node stopped before `{queue}` had confirmed a job");
            self.seat.refuse("job_lost", detail);
        }
    }
}
