//! The idle workers of a slot's job queues, on all nodes, in order of arrival. Each is a pending query of its gateway
//! (its node), and the owner responds when a job is available. Gateways repeat the query every few seconds, also to the
//! next owner, so none of this is replicated.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::OwnedValues;
use crate::cluster::state::ClusterState;
use crate::slot::log::DeferredResponse;
use crate::slot::node_state::SlotContext;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Response, ValueSnapshot};
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS};
use orbweb_protocol::value::{QueueName, ValueResponse};

/// The maximum number of idle workers per slot. Above it, gateways must retry later.
const WORKERS_MAX: usize = 65_536;

/// A gateway's pending query on behalf of a worker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct IdleWorker {
    gateway: Incarnation,
    number: u64,
}

/// The idle workers of one slot.
#[derive(Debug, Default)]
pub(crate) struct IdleWorkers {
    /// The workers of each job queue, with their times of arrival.
    queues: BTreeMap<QueueName, VecDeque<(IdleWorker, Millis)>>,
    all: BTreeSet<IdleWorker>,
}

impl IdleWorkers {
    /// Enqueues a worker, unless it is already queued. Returns false if there is no capacity.
    fn add(&mut self, queue: &QueueName, worker: IdleWorker, now: Millis) -> bool {
        if self.all.len() < WORKERS_MAX && self.all.insert(worker) {
            self.queues.entry(queue.clone()).or_default().push_back((worker, now));
        }
        self.all.contains(&worker)
    }

    /// Dequeues the first worker whose gateway still waits.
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

    /// Drops the queries that have timed out at their gateways. Returns whether none is left.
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

/// The queue of a job that a change has added or released.
pub(super) fn ready_queue(change: &ValueSnapshot) -> Option<QueueName> {
    change.value.as_ref().filter(|job| job.ttl_ms.is_none()).and_then(|_| change.key.queue())
}

impl OwnedValues<'_, '_> {
    /// Enqueues a gateway's idle worker.
    pub(super) fn reserve(
        &mut self,
        queue: &QueueName,
        gateway: Incarnation,
        number: u64,
        cx: &mut SlotContext<'_>,
    ) {
        let workers = self.0.state.workers.get_or_insert_default();
        if workers.add(queue, IdleWorker { gateway, number }, cx.now) {
            // Expiry runs only for slots with data.
            self.0.data_or_insert(&mut cx.node.slots_with_data);
            return self.wake_worker(queue, cx);
        }
        let response = Response::Failed(ErrorCode::TooManyRequests);
        DeferredResponse { to: gateway, number, response }.send(cx.out);
    }

    /// Notifies the first idle worker if a job is available. The job needn't be committed: the worker's operation that
    /// takes it comes later in the replication log.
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
