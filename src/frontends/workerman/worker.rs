//! One connection as a queue worker: the queues that it watches, its reservations (pending requests for the next job of
//! a queue), and the jobs that it has leased.
//!
//! A job is removed from its queue only after it was written to the worker. If the node fails before that, another
//! worker gets the job.
use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::labels::error_label;
use orbweb_client::store::{Store, StoreError};
use orbweb_ports::ConnectionEntry;
use orbweb_protocol::value::{JOB_LEASE_MS, LeasedJob, QueueName};
use orbweb_runtime::memory::{MemoryBudget, MemoryTracker};

/// Maximum number of queues that one connection may watch.
pub const WATCHED_MAX: usize = 4096;
/// Memory overhead of a watched queue, in addition to its name.
const WATCH_BYTES: usize = 1024;
/// Backoff after a failed store request.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The worker state of one connection.
pub(super) struct QueueWorker<'a> {
    store: &'a Store,
    entry: &'a ConnectionEntry,
    memory: &'a MemoryBudget,
    watched: BTreeMap<QueueName, WatchedQueue>,
    /// Cancelled when the worker must not receive more jobs.
    active: CancellationToken,
    /// Pending reservations, which yield a job, and pending acks and requeues, which yield nothing.
    pending: FuturesUnordered<BoxFuture<'a, Option<FetchedJob>>>,
    /// Jobs whose frames haven't been written to the socket yet.
    unwritten: Vec<LeasedJob>,
}

struct WatchedQueue {
    /// The worker's position among the workers that wait for this queue. Cancelling the token gives it up.
    reservation: Option<CancellationToken>,
    _memory: MemoryTracker,
}

/// The queues of a worker that continues in the node's next process. The next release must be able to read them.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedQueues {
    /// The queues for whose next job the worker waits.
    reserved: Vec<QueueName>,
    unreserved: Vec<QueueName>,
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

    /// Watches a queue. The error says which limit was reached.
    pub(super) fn watch(&mut self, queue: QueueName) -> Result<(), String> {
        let bytes = WATCH_BYTES + queue.name().len();
        if self.watched.contains_key(&queue) {
            return Ok(());
        }
        if self.watched.len() >= WATCHED_MAX {
            return Err(format!("a connection may watch at most {WATCHED_MAX} queues"));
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

    /// Makes a reservation in each watched queue that has none.
    pub(super) fn reserve(&mut self) {
        for (queue, watched) in self.watched.iter_mut().filter(|(_, it)| it.reservation.is_none()) {
            let reservation = watched.reservation.insert(self.active.child_token()).clone();
            self.pending.push(fetch(self.store, self.entry, queue.clone(), reservation).boxed());
        }
    }

    pub(super) fn save(&self) -> SavedQueues {
        let is_reserved = |queue: &QueueName| self.watched[queue].reservation.is_some();
        let (reserved, unreserved) = self.watched.keys().cloned().partition(is_reserved);
        SavedQueues { reserved, unreserved }
    }

    /// The error says which limit was reached.
    pub(super) fn restore(&mut self, saved: SavedQueues) -> Result<(), String> {
        saved.reserved.into_iter().try_for_each(|queue| self.watch(queue))?;
        self.reserve();
        saved.unreserved.into_iter().try_for_each(|queue| self.watch(queue))
    }

    /// Whether [`QueueWorker::next_job`] has anything to wait for.
    pub(super) fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Waits until a pending operation completes. Returns the job's frame if it fetched one. Cancel-safe.
    pub(super) async fn next_job(&mut self) -> Option<bytes::Bytes> {
        let FetchedJob { queue, reservation, job } = self.pending.next().await??;
        // The PHP client throws on a job from a queue that it has stopped watching.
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

    /// Acknowledges the jobs that were handed to the connection if they were written. Otherwise requeues them.
    pub(super) fn ack_or_requeue_jobs(&mut self, are_written: bool) {
        let store = self.store;
        self.pending.extend(
            self.unwritten.drain(..).map(|job| ack_or_requeue(store, job, are_written).boxed()),
        );
    }

    /// Cancels all current and future reservations.
    pub(super) fn cancel_reservations(&self) {
        self.active.cancel();
    }
}

/// Waits until this worker is next in line, and leases a job. Only the wait can be cancelled, so that no lease is
/// orphaned.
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
                    error_label(error),
                    format_args!("failed to fetch a job, retrying: {error}"),
                );
                sleep(RETRY_BACKOFF).await;
            }
        }
    }
    None
}

/// Acknowledges or requeues a job. If the request doesn't reach the store before the lease expires, the job is
/// redelivered.
async fn ack_or_requeue(store: &Store, job: LeasedJob, is_written: bool) -> Option<FetchedJob> {
    let request = async {
        loop {
            let request = if is_written { store.ack_job(&job) } else { store.requeue_job(&job) };
            match request.await {
                // A second requeue could take the job away from its next worker.
                Err(StoreError::OutcomeUnknown) if !is_written => return,
                Err(error) if error.is_temporary() => sleep(RETRY_BACKOFF).await,
                _ => return,
            }
        }
    };
    let _timed_out = timeout(Duration::from_millis(JOB_LEASE_MS), request).await;
    None
}
