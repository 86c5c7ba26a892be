//! The free workers of a slot's queues, on all nodes, in the order in which they came. Each is an open question of its
//! gateway, which the owner answers when a job waits. Gateways ask again every few seconds, and ask the next owner, so
//! nothing of this is copied.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{HeldAnswer, OwnedValues};
use crate::ownership::cluster::outlook::Outlook;
use crate::ownership::slot::host::SlotContext;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{Answer, ValueCopy};
use crate::protocol::time::{GIVEN_UP_MS, Millis};
use crate::protocol::value::{QueueName, ValueAnswer};

/// Free workers of one slot. Above it, gateways are told to ask again later.
const WORKERS_MAX: usize = 65_536;

/// The question of a gateway that stands for a worker.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct FreeWorker {
    gateway: Incarnation,
    number: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct FreeWorkers {
    /// Each with the time at which it came.
    lines: BTreeMap<QueueName, VecDeque<(FreeWorker, Millis)>>,
    all: BTreeSet<FreeWorker>,
}

impl FreeWorkers {
    /// Puts a worker at the end of a line, unless it stands there. False if there is no room.
    fn add(&mut self, queue: &QueueName, worker: FreeWorker, now: Millis) -> bool {
        if self.all.len() < WORKERS_MAX && self.all.insert(worker) {
            self.lines.entry(queue.clone()).or_default().push_back((worker, now));
        }
        self.all.contains(&worker)
    }

    /// Takes the first worker out of a line whose gateway still waits.
    fn next(&mut self, queue: &QueueName, outlook: &Outlook, now: Millis) -> Option<FreeWorker> {
        loop {
            let (worker, since) = self.lines.get_mut(queue)?.pop_front()?;
            self.all.remove(&worker);
            if now.since(since) < GIVEN_UP_MS && outlook.lives(worker.gateway) {
                return Some(worker);
            }
        }
    }

    /// Forgets the questions that their gateways have given up. Returns whether none is left.
    pub(crate) fn expire(&mut self, now: Millis) -> bool {
        self.lines.retain(|_, line| {
            while let Some((worker, _)) = line.pop_front_if(|it| now.since(it.1) >= GIVEN_UP_MS) {
                self.all.remove(&worker);
            }
            !line.is_empty()
        });
        self.lines.is_empty()
    }
}

/// The queue of a job that a change has added or given back.
pub(super) fn freed_queue(change: &ValueCopy) -> Option<QueueName> {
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
        let workers = self.0.notes.workers.get_or_insert_default();
        if workers.add(queue, FreeWorker { gateway, number }, cx.now) {
            // Time comes only to slots that are held.
            self.0.hold(&mut cx.node.held);
            return self.call_worker(queue, cx);
        }
        let answer = Answer::Failed(ErrorCode::TooManyRequests);
        HeldAnswer { to: gateway, number, answer }.send(cx.out);
    }

    /// Tells the first free worker if a job waits. The job needn't be committed: the worker's taking comes behind it in
    /// the log.
    pub(super) fn call_worker(&mut self, queue: &QueueName, cx: &mut SlotContext<'_>) {
        if self.table().next_job(queue, cx.now).is_some()
            && let Some(workers) = &mut self.0.notes.workers
            && let Some(FreeWorker { gateway, number }) =
                workers.next(queue, &cx.node.outlook, cx.now)
        {
            let answer = Answer::Value(ValueAnswer::Turn);
            HeldAnswer { to: gateway, number, answer }.send(cx.out);
        }
    }
}
