//! The idle workers of a slot's job queues and collections, in order of arrival. Each is a pending query of its requester
//! (its node), and the owner responds when a job is available. Requesters repeat the query every few seconds, also to the
//! next owner, so none of this is replicated.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use orbweb_protocol::collection::CollectionKind;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::{ValueDelta, ValuesSnapshot};
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS};
use orbweb_protocol::value::{QueueName, ValueKey};

/// The maximum number of idle workers per slot. Above it, requesters must retry later.
pub const WORKERS_MAX: usize = 65_536;

/// What a worker waits for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Awaited {
    /// A job of this queue.
    Job(QueueName),
    /// A member of the collection with this key and kind.
    Members(ValueKey, CollectionKind),
}

/// A requester's pending query on behalf of a worker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct IdleWorker {
    /// The worker's node.
    pub requester: Incarnation,
    /// That node's number for the query.
    pub number: u64,
}

/// The idle workers of one slot.
#[derive(Debug, Default)]
pub struct IdleWorkers {
    /// The workers that wait for the same thing, with their times of arrival.
    queues: BTreeMap<Awaited, VecDeque<(IdleWorker, Millis)>>,
    all: BTreeSet<IdleWorker>,
}

impl IdleWorkers {
    /// Enqueues a worker, unless it is already queued. Returns false if there is no capacity.
    pub fn add(&mut self, queue: &Awaited, worker: IdleWorker, now: Millis) -> bool {
        if self.all.len() < WORKERS_MAX && self.all.insert(worker) {
            self.queues.entry(queue.clone()).or_default().push_back((worker, now));
        }
        self.all.contains(&worker)
    }

    /// Dequeues the first worker whose requester still waits.
    pub fn pop(
        &mut self,
        queue: &Awaited,
        is_live: impl Fn(Incarnation) -> bool,
        now: Millis,
    ) -> Option<IdleWorker> {
        loop {
            let (worker, since) = self.queues.get_mut(queue)?.pop_front()?;
            self.all.remove(&worker);
            if now.since(since) < OWNER_TIMEOUT_MS && is_live(worker.requester) {
                return Some(worker);
            }
        }
    }

    /// Drops the queries that have timed out at their requesters. Returns whether none is left.
    pub fn expire(&mut self, now: Millis) -> bool {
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
pub fn ready_for_workers(change: &ValuesSnapshot) -> impl Iterator<Item = Awaited> {
    let unleased =
        change.values.iter().filter(|it| it.value.as_ref().is_some_and(|job| job.ttl_ms.is_none()));
    let collections = change.deltas.iter().filter_map(|delta| match delta {
        ValueDelta::Members { key, kind, .. } => Some(Awaited::Members(key.clone(), *kind)),
        _ => None,
    });
    unleased.filter_map(|job| job.key.queue().map(Awaited::Job)).chain(collections)
}
