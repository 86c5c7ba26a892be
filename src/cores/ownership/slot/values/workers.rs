//! The free workers of a slot's queues, on all nodes, in the order in which they came. Each is an open question of its
//! gateway, which the owner answers when a job waits. Gateways ask again every few seconds, and ask the next owner, so
//! nothing of this is copied.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{DeferredResponse, OwnedValues};
use crate::ownership::cluster::state::ClusterState;
use crate::ownership::slot::node_state::SlotContext;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{Response, ValueSnapshot};
use crate::protocol::time::{Millis, OWNER_TIMEOUT_MS};
use crate::protocol::value::{QueueName, ValueResponse};

/// Free workers of one slot. Above it, gateways are told to ask again later.
const WORKERS_MAX: usize = 65_536;

/// The question of a gateway that stands for a worker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct IdleWorker {
    gateway: Incarnation,
    number: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct IdleWorkers {
    /// Each with the time at which it came.
    queues: BTreeMap<QueueName, VecDeque<(IdleWorker, Millis)>>,
    all: BTreeSet<IdleWorker>,
}

impl IdleWorkers {
    /// Puts a worker at the end of a line, unless it stands there. False if there is no room.
    fn add(&mut self, queue: &QueueName, worker: IdleWorker, now: Millis) -> bool {
        if self.all.len() < WORKERS_MAX && self.all.insert(worker) {
            self.queues.entry(queue.clone()).or_default().push_back((worker, now));
        }
        self.all.contains(&worker)
    }

    /// Takes the first worker out of a line whose gateway still waits.
    fn pop(
        &mut self,
        queue: &QueueName,
        cluster: &ClusterState,
        now: Millis,
    ) -> Option<IdleWorker> {
        loop {
            let (worker, since) = self.queues.get_mut(queue)?.pop_front()?;
            self.all.remove(&worker);
            if now.since(since) < OWNER_TIMEOUT_MS && cluster.is_live(worker.gateway) {
                return Some(worker);
            }
        }
    }

    /// Forgets the questions that their gateways have given up. Returns whether none is left.
    pub(crate) fn expire(&mut self, now: Millis) -> bool {
        self.queues.retain(|_, waiting| {
            while let Some((worker, _)) =
                waiting.pop_front_if(|it| now.since(it.1) >= OWNER_TIMEOUT_MS)
            {
                self.all.remove(&worker);
            }
            !waiting.is_empty()
        });
        self.queues.is_empty()
    }
}

/// The queue of a job that a change has added or given back.
pub(super) fn ready_queue(change: &ValueSnapshot) -> Option<QueueName> {
    change.value.as_ref().filter(|job| job.ttl_ms.is_none()).and_then(|_| change.key.queue())
}

impl OwnedValues<'_, '_> {
    /// Puts the worker for which a gateway asks in line.
    pub(super) fn reserve(
        &mut self,
        queue: &QueueName,
        gateway: Incarnation,
        number: u64,
        cx: &mut SlotContext<'_>,
    ) {
        let workers = self.0.state.workers.get_or_insert_default();
        if workers.add(queue, IdleWorker { gateway, number }, cx.now) {
            // Time comes only to slots that are held.
            self.0.data_or_insert(&mut cx.node.slots_with_data);
            return self.wake_worker(queue, cx);
        }
        let response = Response::Failed(ErrorCode::TooManyRequests);
        DeferredResponse { to: gateway, number, response }.send(cx.out);
    }

    /// Tells the first free worker if a job waits. The job needn't be committed: the worker's taking comes behind it in
    /// the log.
    pub(super) fn wake_worker(&mut self, queue: &QueueName, cx: &mut SlotContext<'_>) {
        if self.table().next_job(queue, cx.now).is_some()
            && let Some(workers) = &mut self.0.state.workers
            && let Some(IdleWorker { gateway, number }) =
                workers.pop(queue, &cx.node.cluster, cx.now)
        {
            let response = Response::Value(ValueResponse::JobAvailable);
            DeferredResponse { to: gateway, number, response }.send(cx.out);
        }
    }
}
