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

use crate::memory::{Memory, Meter};
use crate::ports::PortSeat;
use crate::protocol::value::{JOB_LENT_MS, LentJob, QueueName};
use crate::store::{Store, StoreError};

/// Queues that one connection may watch.
pub const WATCHED_MAX: usize = 4096;
/// Bytes that a watched queue takes beside its name.
const WATCH_BYTES: usize = 1024;
/// Pause after the store has refused something.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// See the module.
pub(super) struct QueueWorker<'a> {
    store: &'a Store,
    seat: &'a PortSeat,
    memory: &'a Memory,
    watched: BTreeMap<QueueName, WatchedQueue>,
    /// Cancelled when the worker is to get no more jobs.
    employed: CancellationToken,
    /// Places in lines, which end with a job, and answers to the store, which end with nothing.
    errands: FuturesUnordered<BoxFuture<'a, Option<Fetched>>>,
    /// Jobs whose frames haven't left the node yet.
    unwritten: Vec<LentJob>,
}

struct WatchedQueue {
    /// The worker's place in line, which it leaves when this is cancelled.
    place: Option<CancellationToken>,
    _memory: Meter,
}

struct Fetched {
    queue: QueueName,
    place: CancellationToken,
    job: LentJob,
}

impl<'a> QueueWorker<'a> {
    pub(super) fn new(store: &'a Store, seat: &'a PortSeat, memory: &'a Memory) -> Self {
        let (watched, errands, unwritten) = Default::default();
        Self {
            store,
            seat,
            memory,
            watched,
            employed: seat.until_node_leaves(),
            errands,
            unwritten,
        }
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
        if !self.memory.has_room_for_client(bytes) {
            return Err("the node has no memory for another worker: raise `memory_max`".to_owned());
        }
        self.watched.insert(queue, WatchedQueue { place: None, _memory: self.memory.taken(bytes) });
        Ok(())
    }

    pub(super) fn unwatch(&mut self, queue: &QueueName) {
        if let Some(place) = self.watched.remove(queue).and_then(|watched| watched.place) {
            place.cancel();
        }
    }

    /// Takes a place in the line of each watched queue, unless the worker has one there.
    pub(super) fn reserve(&mut self) {
        for (queue, watched) in self.watched.iter_mut().filter(|(_, it)| it.place.is_none()) {
            let place = watched.place.insert(self.employed.child_token()).clone();
            self.errands.push(fetch(self.store, self.seat, queue.clone(), place).boxed());
        }
    }

    /// Whether [`QueueWorker::next_job`] has something to wait for.
    pub(super) fn has_errands(&self) -> bool {
        !self.errands.is_empty()
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.unwritten.is_empty()
    }

    /// Waits until an errand ends. Returns the frame of a job, if it has brought one. Cancel-safe.
    pub(super) async fn next_job(&mut self) -> Option<bytes::Bytes> {
        let Fetched { queue, place, job } = self.errands.next().await??;
        // The client throws at a job of a queue that it doesn't watch any more.
        let Some(watched) = self.watched.get_mut(&queue).filter(|_| !place.is_cancelled()) else {
            self.errands.push(conclude(self.store, job, false).boxed());
            return None;
        };
        watched.place = None;
        let frame = job.bytes.clone();
        self.unwritten.push(job);
        Some(frame)
    }

    /// Removes the jobs that were handed out from their queues, or else gives them back.
    pub(super) fn conclude_jobs(&mut self, are_written: bool) {
        let store = self.store;
        self.errands
            .extend(self.unwritten.drain(..).map(|job| conclude(store, job, are_written).boxed()));
    }

    /// Leaves all lines.
    pub(super) fn resign(&self) {
        self.employed.cancel();
    }
}

/// Waits in line and borrows a job. Only the waiting can be cancelled, so that no job stays borrowed by nobody.
async fn fetch(
    store: &Store,
    seat: &PortSeat,
    queue: QueueName,
    place: CancellationToken,
) -> Option<Fetched> {
    while !place.is_cancelled() {
        let taken = match place.run_until_cancelled(store.await_turn(&queue)).await? {
            Ok(()) => store.take(queue.clone()).await,
            Err(error) => Err(error),
        };
        match taken {
            Ok(Some(job)) => return Some(Fetched { queue, place, job }),
            Ok(None) => {}
            Err(error) => {
                seat.refuse(
                    super::reason_of(error),
                    format_args!("a worker waits longer: {error}"),
                );
                sleep(RETRY_PAUSE).await;
            }
        }
    }
    None
}

/// Confirms a job or gives it back. If the store doesn't hear of it in time, the job is given out again.
async fn conclude(store: &Store, job: LentJob, is_written: bool) -> Option<Fetched> {
    let told = async {
        loop {
            let told = if is_written { store.confirm(&job) } else { store.give_back(&job) };
            match told.await {
                // A second return could take the job from its next worker.
                Err(StoreError::Unknown) if !is_written => return,
                Err(error) if error.is_temporary() => sleep(RETRY_PAUSE).await,
                _ => return,
            }
        }
    };
    let _late = timeout(Duration::from_millis(JOB_LENT_MS), told).await;
    None
}
