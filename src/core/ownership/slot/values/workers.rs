//! The idle workers of a slot's job queues and collections, in order of arrival. Each is a pending query of its requester
//! (its node), and the owner responds when a job is available. Requesters repeat the query every few seconds, also to the
//! next owner, so none of this is replicated.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::OwnedValues;
use crate::slot::log::DeferredResponse;
use crate::slot::node_state::SlotContext;
use orbweb_members::state::ClusterState;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::collection::{CollectionKind, EntryId};
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{Response, ValueDelta, ValuesSnapshot};
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS};
use orbweb_protocol::value::{QueueName, ValueKey, ValueResponse};

/// The maximum number of idle workers per slot. Above it, requesters must retry later.
const WORKERS_MAX: usize = 65_536;

/// What a worker waits for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Awaited {
    Job(QueueName),
    Members(ValueKey, CollectionKind),
}

/// A requester's pending query on behalf of a worker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct IdleWorker {
    requester: Incarnation,
    number: u64,
}

/// The idle workers of one slot.
#[derive(Debug, Default)]
pub(crate) struct IdleWorkers {
    /// The workers that wait for the same thing, with their times of arrival.
    queues: BTreeMap<Awaited, VecDeque<(IdleWorker, Millis)>>,
    all: BTreeSet<IdleWorker>,
}

impl IdleWorkers {
    /// Enqueues a worker, unless it is already queued. Returns false if there is no capacity.
    fn add(&mut self, queue: &Awaited, worker: IdleWorker, now: Millis) -> bool {
        if self.all.len() < WORKERS_MAX && self.all.insert(worker) {
            self.queues.entry(queue.clone()).or_default().push_back((worker, now));
        }
        self.all.contains(&worker)
    }

    /// Dequeues the first worker whose requester still waits.
    fn pop(&mut self, queue: &Awaited, cluster: &ClusterState, now: Millis) -> Option<IdleWorker> {
        loop {
            let (worker, since) = self.queues.get_mut(queue)?.pop_front()?;
            self.all.remove(&worker);
            if now.since(since) < OWNER_TIMEOUT_MS && cluster.is_live(worker.requester) {
                return Some(worker);
            }
        }
    }

    /// Drops the queries that have timed out at their requesters. Returns whether none is left.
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

/// The jobs that a change adds or releases, and the collections that it changes.
pub(super) fn ready(change: &ValuesSnapshot) -> impl Iterator<Item = Awaited> {
    let unleased =
        change.values.iter().filter(|it| it.value.as_ref().is_some_and(|job| job.ttl_ms.is_none()));
    let collections = change.deltas.iter().filter_map(|delta| match delta {
        ValueDelta::Members { key, kind, .. } => Some(Awaited::Members(key.clone(), *kind)),
        _ => None,
    });
    unleased.filter_map(|job| job.key.queue().map(Awaited::Job)).chain(collections)
}

impl OwnedValues<'_, '_> {
    /// Enqueues a requester's idle worker.
    pub(super) fn reserve(
        &mut self,
        queue: &Awaited,
        requester: Incarnation,
        number: u64,
        cx: &mut SlotContext<'_>,
    ) {
        self.enqueue(queue, IdleWorker { requester, number }, cx);
        self.wake_workers(queue, cx);
    }

    /// Enqueues a reader of a stream, unless that has later entries. A reader takes nothing, so it must not wake others.
    pub(super) fn await_entries(
        &mut self,
        key: &ValueKey,
        after: EntryId,
        requester: Incarnation,
        number: u64,
        cx: &mut SlotContext<'_>,
    ) {
        let stream = self.table().value(key, cx.now).and_then(|value| value.collection);
        if stream.is_some_and(|stream| stream.last_entry() > after) {
            let response = Response::Value(ValueResponse::JobAvailable);
            return DeferredResponse { to: requester, number, response }.send(cx.out);
        }
        self.enqueue(
            &Awaited::Members(key.clone(), CollectionKind::Stream),
            IdleWorker { requester, number },
            cx,
        );
    }

    fn enqueue(&mut self, queue: &Awaited, worker: IdleWorker, cx: &mut SlotContext<'_>) {
        if self.0.state.workers.get_or_insert_default().add(queue, worker, cx.now) {
            // Expiry runs only for slots with data.
            self.0.open_data(cx.node);
            return;
        }
        let response = Response::Failed(ErrorCode::TooManyRequests);
        DeferredResponse { to: worker.requester, number: worker.number, response }.send(cx.out);
    }

    /// Notifies the first idle worker of a job, and all that wait for members: each node has one query for all of its
    /// clients, and these may have left. The change needn't be committed: the worker's operation that takes the job or
    /// the member comes later in the replication log.
    pub(super) fn wake_workers(&mut self, awaited: &Awaited, cx: &mut SlotContext<'_>) {
        let count = match awaited {
            Awaited::Job(queue) => self.table().next_job(queue, cx.now).is_some().into(),
            Awaited::Members(key, kind) if self.table().has_members(key, *kind, cx.now) => {
                WORKERS_MAX
            }
            Awaited::Members(..) => 0,
        };
        let Some(workers) = &mut self.0.state.workers else { return };
        let idle = std::iter::from_fn(|| workers.pop(awaited, &cx.node.cluster, cx.now));
        for IdleWorker { requester, number } in idle.take(count) {
            let response = Response::Value(ValueResponse::JobAvailable);
            DeferredResponse { to: requester, number, response }.send(cx.out);
        }
    }
}
