//! One connection as a worker: the queues that it watches, its places in their lines, and the jobs that it has borrowed.
//!
//! A job leaves its queue only after it was written to the worker. If the node dies before, another worker gets it.
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::memory::{MemoryBudget, MemoryTracker};
use crate::ports::ConnectionEntry;
use crate::protocol::value::{JOB_LEASE_MS, LeasedJob, QueueName};
use crate::store::{Store, StoreError};

/// Queues that one connection may watch.
pub const WATCHED_MAX: usize = 4096;
/// Bytes that a watched queue takes beside its name.
const WATCH_BYTES: usize = 1024;
/// Pause after the store has refused something.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct QueueWorker<'a> {
    store: &'a Store,
    entry: &'a ConnectionEntry,
    memory: &'a MemoryBudget,
    watched: BTreeMap<QueueName, WatchedQueue>,
    /// Cancelled when the worker is to get no more jobs.
    active: CancellationToken,
    /// Places in lines, which end with a job, and answers to the store, which end with nothing.
    pending: FuturesUnordered<BoxFuture<'a, Option<FetchedJob>>>,
    /// Jobs whose frames haven't left the node yet.
    unwritten: Vec<LeasedJob>,
}

struct WatchedQueue {
    /// The worker's place in line, which it leaves when this is cancelled.
    reservation: Option<CancellationToken>,
    _memory: MemoryTracker,
}

struct FetchedJob {
    queue: QueueName,
    reservation: CancellationToken,
    job: LeasedJob,
}

impl<'a> QueueWorker<'a> {
    pub(super) fn new(
        store: &'a Store,
        entry: &'a ConnectionEntry,
        memory: &'a MemoryBudget,
    ) -> Self {
        let (watched, pending, unwritten) = Default::default();
        Self { store, entry, memory, watched, active: entry.leaving_token(), pending, unwritten }
    }

    /// The error says why the worker can't watch one more.
    pub(super) fn watch(&mut self, queue: QueueName) -> Result<(), String> {
        let bytes = WATCH_BYTES + queue.name().len();
        if self.watched.contains_key(&queue) {
            return Ok(());
        }
        if self.watched.len() >= WATCHED_MAX {
            return Err(format!("a connection may watch {WATCHED_MAX} queues"));
        }
        if !self.memory.has_client_capacity(bytes) {
            return Err("the node has no memory for another worker: raise `memory_max`".to_owned());
        }
        self.watched.insert(
            queue,
            WatchedQueue { reservation: None, _memory: self.memory.charge_clients(bytes) },
        );
        Ok(())
    }

    pub(super) fn unwatch(&mut self, queue: &QueueName) {
        if let Some(reservation) =
            self.watched.remove(queue).and_then(|watched| watched.reservation)
        {
            reservation.cancel();
        }
    }

    /// Takes a place in the line of each watched queue, unless the worker has one there.
    pub(super) fn reserve(&mut self) {
        for (queue, watched) in self.watched.iter_mut().filter(|(_, it)| it.reservation.is_none()) {
            let reservation = watched.reservation.insert(self.active.child_token()).clone();
            self.pending.push(fetch(self.store, self.entry, queue.clone(), reservation).boxed());
        }
    }

    /// Whether [`QueueWorker::next_job`] has something to wait for.
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Waits until an errand ends. Returns the frame of a job, if it has brought one. Cancel-safe.
    pub(super) async fn next_job(&mut self) -> Option<bytes::Bytes> {
        let FetchedJob { queue, reservation, job } = self.pending.next().await??;
        // The client throws at a job of a queue that it doesn't watch any more.
        let Some(watched) = self.watched.get_mut(&queue).filter(|_| !reservation.is_cancelled())
        else {
            self.pending.push(ack_or_requeue(self.store, job, false).boxed());
            return None;
        };
        watched.reservation = None;
        let frame = job.bytes.clone();
        self.unwritten.push(job);
        Some(frame)
    }

    /// Removes the jobs that were handed out from their queues, or else gives them back.
    pub(super) fn ack_or_requeue_jobs(&mut self, are_written: bool) {
        let store = self.store;
        self.pending.extend(
            self.unwritten.drain(..).map(|job| ack_or_requeue(store, job, are_written).boxed()),
        );
    }

    /// Leaves all lines.
    pub(super) fn cancel_reservations(&self) {
        self.active.cancel();
    }
}

/// Waits in line and borrows a job. Only the waiting can be cancelled, so that no job stays borrowed by nobody.
async fn fetch(
    store: &Store,
    entry: &ConnectionEntry,
    queue: QueueName,
    reservation: CancellationToken,
) -> Option<FetchedJob> {
    while !reservation.is_cancelled() {
        let result = match reservation.run_until_cancelled(store.wait_for_job(&queue)).await? {
            Ok(()) => store.take_job(queue.clone()).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(Some(job)) => return Some(FetchedJob { queue, reservation, job }),
            Ok(None) => {}
            Err(error) => {
                entry.record_refusal(
                    super::error_label(error),
                    format_args!("a worker waits longer: {error}"),
                );
                sleep(RETRY_BACKOFF).await;
            }
        }
    }
    None
}

/// Confirms a job or gives it back. If the store doesn't hear of it in time, the job is given out again.
async fn ack_or_requeue(store: &Store, job: LeasedJob, is_written: bool) -> Option<FetchedJob> {
    let request = async {
        loop {
            let request = if is_written { store.ack_job(&job) } else { store.requeue_job(&job) };
            match request.await {
                // A second return could take the job from its next worker.
                Err(StoreError::OutcomeUnknown) if !is_written => return,
                Err(error) if error.is_temporary() => sleep(RETRY_BACKOFF).await,
                _ => return,
            }
        }
    };
    let _timed_out = timeout(Duration::from_millis(JOB_LEASE_MS), request).await;
    None
}
