//! The value workload: processes increment counters, acquire locks, set persistent keys, and enqueue jobs for workers.

use anyhow::Context as _;
use bytes::Bytes;
use rand::Rng;

use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{OperationBody, Query};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    Condition, JOB_LEASE_MS, KeySpace, QueueName, StepStatus, StoredValue, Transaction, Ttl,
    ValueEdit, ValueGuard, ValueKey, ValueQuery, ValueReply, ValueRequest, ValueResponse,
    ValueStep,
};

use super::clients::{PendingRequest, ValueOp};
use super::{SimEvent, World};
use crate::checkers::durability::parse_payload;
use crate::checkers::values::PersistentValues;
use crate::scenario::Scenario;

const COUNTERS: usize = 12;
const LOCKS: usize = 40;
const QUEUES: usize = 2;
/// The number of workers per queue.
const WORKERS: usize = 3;
/// The TTL of a lock.
const LOCK_TTL_MS: u64 = 8_000;
/// Workers keep running for this long after the faults. Jobs that were leased to dead nodes are requeued meanwhile.
const WORKER_GRACE_MS: u64 = JOB_LEASE_MS + 12_000;
/// A backlog may take longer, because jobs wait behind the scripts of their slot. Workers stop when no new job has
/// arrived for this long.
const BACKLOG_TIMEOUT_MS: u64 = 5_000;
/// Interval at which dead workers are restarted.
const WORKER_RESTART_INTERVAL_MS: u64 = 200;

fn key(kind: &str, number: impl ToString) -> ValueKey {
    let name = format!("{kind}{}", number.to_string());
    ValueKey::new(KeySpace::Database(0), name.as_bytes()).expect("a short key")
}

fn queue_name(queue: usize) -> QueueName {
    QueueName::new(format!("q{queue}").as_bytes()).expect("a short name")
}

fn encode_number(number: impl ToString) -> Bytes {
    number.to_string().into()
}

fn decode_number(value: Option<&StoredValue>) -> anyhow::Result<u64> {
    value.map_or(Ok(0), |value| parse_payload(&value.bytes))
}

/// Wraps a value request as a requester submits it.
pub(super) fn to_request_kind(request: ValueRequest) -> RequestKind {
    RequestKind::Operation(OperationBody::Values(request.into()))
}

impl World {
    /// Runs the next random operation.
    pub(super) fn step_values(&mut self) -> anyhow::Result<()> {
        self.schedule(SimEvent::ValueStep, self.client_interval(self.config.value_interval_ms));
        let Some(node) = self.random_up_node() else { return Ok(()) };
        let counter = self.rng.random_range(0..COUNTERS);
        let min = self.clients.counters.entry(counter).or_default().lower_bound();
        let number = self.clients.next_id();
        match self.rng.random_range(0..12) {
            0..3 => {
                self.clients.counters.entry(counter).or_default().begin_increment();
                let step = ValueStep::new(key("c", counter), ValueEdit::Add(1));
                self.run_step(node, step, ValueOp::Increment { counter, min })
            }
            choice @ 3..6 => {
                let op = ValueOp::ReadCounter { counter, min, then_increment: choice == 3 };
                self.send_value_query(node, ValueQuery::Read(key("c", counter)), op)
            }
            6..9 => {
                let lock = self.rng.random_range(0..LOCKS);
                self.acquire_lock(node, lock)
            }
            9 => {
                let step = ValueStep::new(
                    key("v", number),
                    ValueEdit::Set(encode_number(1), Ttl::Infinite),
                );
                self.run_step(node, step, ValueOp::Set { number })
            }
            10 => {
                let acknowledged = &self.clients.persistent_values.acknowledged;
                let chosen = self.rng.random_range(0..acknowledged.len().max(1));
                let Some(&number) = acknowledged.keys().nth(chosen) else { return Ok(()) };
                if chosen % 3 == 0 {
                    // Replicated as a delta, which must leave the value as it is on every replica.
                    let step = ValueStep::new(key("v", number), ValueEdit::SetTtl(Ttl::Infinite));
                    self.run_step(node, step, ValueOp::Unchecked)?;
                }
                self.send_value_query(
                    node,
                    ValueQuery::Read(key("v", number)),
                    ValueOp::Get { number },
                )
            }
            _ => {
                let queue = queue_name(self.rng.random_range(0..QUEUES));
                let request = ValueRequest::Enqueue { queue, job: encode_number(number) };
                self.send_value_request(node, request, ValueOp::Enqueue { job: number })
            }
        }
    }

    fn acquire_lock(&mut self, node: Incarnation, lock: usize) -> anyhow::Result<()> {
        let (token, until) = (self.clients.next_id(), self.now + LOCK_TTL_MS);
        let set = ValueEdit::Set(encode_number(token), Ttl::Ms(LOCK_TTL_MS));
        let step =
            ValueStep::new(key("l", lock), set).only_if(Condition::Absent).returning_previous();
        self.run_step(node, step, ValueOp::Acquire { lock, token, until })
    }

    /// Releases a lock. Often another process on the same node tries to acquire it a moment later.
    pub(super) fn release_lock(&mut self, lock: usize, token: u64) -> anyhow::Result<()> {
        let Some(node) = self.random_up_node() else { return Ok(()) };
        self.clients.locks.entry(lock).or_default().begin_release(token);
        let step = ValueStep::new(key("l", lock), ValueEdit::Delete);
        self.run_step(
            node,
            step.only_if(Condition::Equals(encode_number(token))),
            ValueOp::Unchecked,
        )?;
        if self.rng.random_bool(0.7) {
            let delay_ms = self.rng.random_range(1..400);
            self.schedule(SimEvent::AcquireLock(node, lock), delay_ms);
        }
        Ok(())
    }

    pub(super) fn reacquire_lock(&mut self, node: Incarnation, lock: usize) -> anyhow::Result<()> {
        if self.up_nodes().contains(&node) { self.acquire_lock(node, lock) } else { Ok(()) }
    }

    /// When the workers stop, unless they get further jobs of a backlog. Without workers, when the faults stop.
    pub(super) fn workers_stop_at(&self) -> u64 {
        let grace_ms = if self.config.value_interval_ms > 0 { WORKER_GRACE_MS } else { 0 };
        let backlog_deadline =
            self.clients.jobs.backlog_progress_at.map(|at| at + BACKLOG_TIMEOUT_MS);
        backlog_deadline.unwrap_or(0).max(self.config.fault_phase_ms + grace_ms)
    }

    fn are_workers_running(&self) -> bool {
        self.now < self.workers_stop_at()
    }

    /// Starts workers until each queue has enough.
    pub(super) fn start_workers(&mut self) -> anyhow::Result<()> {
        if !self.are_workers_running() {
            return Ok(());
        }
        self.schedule(SimEvent::StartWorkers, WORKER_RESTART_INTERVAL_MS);
        for queue in 0..QUEUES {
            let is_for_queue = |pending: &&PendingRequest| matches!(pending, PendingRequest::Value(ValueOp::Reserve { queue: other } | ValueOp::Take { queue: other, .. }) if *other == queue);
            for _ in self.clients.pending.values().filter(is_for_queue).count()..WORKERS {
                let Some(node) = self.random_up_node() else { break };
                self.reserve(node, queue)?;
            }
        }
        Ok(())
    }

    fn reserve(&mut self, node: Incarnation, queue: usize) -> anyhow::Result<()> {
        if !self.are_workers_running() || !self.up_nodes().contains(&node) {
            return Ok(());
        }
        self.send_value_query(
            node,
            ValueQuery::Reserve(queue_name(queue)),
            ValueOp::Reserve { queue },
        )
    }

    fn run_step(&mut self, node: Incarnation, step: ValueStep, op: ValueOp) -> anyhow::Result<()> {
        self.send_value_request(node, ValueRequest::Run(step.into()), op)
    }

    fn send_value_request(
        &mut self,
        node: Incarnation,
        request: ValueRequest,
        op: ValueOp,
    ) -> anyhow::Result<()> {
        self.send_request(
            node,
            Channel::anonymous(),
            to_request_kind(request),
            Some(PendingRequest::Value(op)),
        )
    }

    fn send_value_query(
        &mut self,
        node: Incarnation,
        query: ValueQuery,
        op: ValueOp,
    ) -> anyhow::Result<()> {
        let kind = RequestKind::Read(Query::Values(query));
        self.send_request(node, Channel::anonymous(), kind, Some(PendingRequest::Value(op)))
    }

    /// Checks a reply, and continues its process.
    pub(super) fn handle_value_reply(
        &mut self,
        node: Incarnation,
        op: ValueOp,
        reply: Reply,
    ) -> anyhow::Result<()> {
        self.check_reply(node, op, reply).with_context(|| format!("{node:?} replies to {op:?}"))
    }

    /// The slot of a request whose reply is checked.
    fn slot_of_op(&self, op: ValueOp) -> Option<Slot> {
        let key = match op {
            ValueOp::Increment { counter, .. }
            | ValueOp::ReadCounter { counter, .. }
            | ValueOp::CompareAndSwap { counter, .. } => key("c", counter),
            ValueOp::Acquire { lock, .. } => key("l", lock),
            ValueOp::Set { number } | ValueOp::Get { number } => key("v", number),
            ValueOp::Take { queue, .. } => return Some(queue_name(queue).slot(self.config.slots)),
            ValueOp::Enqueue { .. } | ValueOp::Reserve { .. } | ValueOp::Unchecked => return None,
        };
        Some(key.slot(self.config.slots))
    }

    fn check_reply(&mut self, node: Incarnation, op: ValueOp, reply: Reply) -> anyhow::Result<()> {
        let slot = self.slot_of_op(op);
        if let (Some(slot), Reply::Values(_) | Reply::Value(ValueResponse::State(_))) =
            (slot, &reply)
        {
            self.observe_response(node, slot, matches!(reply, Reply::Values(_)));
        }
        let (strict, now) = (slot.is_some_and(|slot| self.is_strict(slot)), self.now);
        match (op, reply) {
            (ValueOp::Reserve { queue }, Reply::Value(ValueResponse::JobAvailable)) => {
                let op = ValueOp::Take { queue, requested_at: now };
                self.send_value_request(node, ValueRequest::Take(queue_name(queue)), op)?;
            }
            (ValueOp::Reserve { .. }, _) => {}
            (_, Reply::Failed(code)) => {
                anyhow::ensure!(code.is_temporary(), "I18: a request about values got {code:?}");
                self.log(format_args!("{node:?}: {op:?} failed: {code:?}"));
                self.clients.failed += 1;
            }
            (
                ValueOp::Increment { counter, min },
                Reply::Values(ValueReply::Executed(outcomes)),
            ) => {
                let StepStatus::Done(number) = outcomes[0].status else {
                    anyhow::bail!("I18: an increment failed with {outcomes:?}");
                };
                self.outcome.mark("counter incremented", 1);
                self.clients
                    .counters
                    .entry(counter)
                    .or_default()
                    .check_increment(number, min, strict)?;
                if strict {
                    self.check_local_reads(counter, number)?;
                }
            }
            (
                ValueOp::ReadCounter { counter, min, then_increment },
                Reply::Value(ValueResponse::State(state)),
            ) => {
                let number = decode_number(state.value.as_ref())? as i64;
                let checker = self.clients.counters.entry(counter).or_default();
                checker.check_read(number, min, strict)?;
                if then_increment {
                    checker.begin_increment();
                    let op = ValueOp::CompareAndSwap {
                        counter,
                        min: checker.lower_bound(),
                        to: number + 1,
                    };
                    let (key, version) = (key("c", counter), state.version);
                    let set = ValueEdit::Set(encode_number(number + 1), Ttl::Infinite);
                    let mut swap = Transaction::from(ValueStep::new(key.clone(), set));
                    swap.guards.push(ValueGuard { key, version });
                    self.send_value_request(node, ValueRequest::Run(swap), op)?;
                }
            }
            (
                ValueOp::CompareAndSwap { counter, min, to },
                Reply::Values(ValueReply::Executed(_)),
            ) => {
                self.clients
                    .counters
                    .entry(counter)
                    .or_default()
                    .check_increment(to, min, strict)?;
            }
            (ValueOp::CompareAndSwap { .. }, Reply::Values(ValueReply::Conflict)) => {
                self.outcome.mark("guard version outdated", 1);
            }
            (
                ValueOp::Acquire { lock, token, until },
                Reply::Values(ValueReply::Executed(outcomes)),
            ) => {
                let checker = self.clients.locks.entry(lock).or_default();
                match (outcomes[0].is_done(), strict) {
                    (true, true) => checker.check_acquired(token, until, now)?,
                    (false, true) => checker
                        .check_refused(token, decode_number(outcomes[0].previous.as_ref())?)?,
                    (_, false) => {}
                }
                if outcomes[0].is_done() {
                    self.outcome.mark("lock acquired", 1);
                    let delay_ms = self.rng.random_range(1..1_500);
                    self.schedule(SimEvent::ReleaseLock(lock, token), delay_ms);
                }
            }
            (ValueOp::Set { number }, Reply::Values(ValueReply::Executed(_))) => {
                self.clients.persistent_values.acknowledged.insert(number, now);
            }
            (ValueOp::Get { number }, Reply::Value(ValueResponse::State(state))) => {
                PersistentValues::check(number, state.value.is_some() || !strict)?;
            }
            (ValueOp::Enqueue { job }, Reply::Values(ValueReply::Queued(_))) => {
                self.clients.jobs.acknowledged.insert(job, now);
            }
            (ValueOp::Take { queue, requested_at: op }, Reply::Values(ValueReply::Leased(job))) => {
                if let Some(job) = job {
                    self.outcome.mark("job leased", 1);
                    self.clients.jobs.check_lease(&job, op, now, strict)?;
                    self.run_step(node, job.ack_step(), ValueOp::Unchecked)?;
                }
                self.reserve(node, queue)?;
            }
            (ValueOp::Unchecked, Reply::Values(ValueReply::Executed(_))) => {}
            (op, reply) => anyhow::bail!("I18: {reply:?} is not a valid reply to {op:?}"),
        }
        Ok(())
    }

    /// Checks that a client of any node would now read at least this number. A replaced owner answers without asking
    /// anyone, for as long as it has a lease.
    fn check_local_reads(&self, counter: usize, min: i64) -> anyhow::Result<()> {
        for (id, node) in &self.nodes {
            let Some(state) = node.machine.try_read_value(&key("c", counter), Millis(self.now))
            else {
                continue;
            };
            let number = decode_number(state.value.as_ref())? as i64;
            anyhow::ensure!(
                number >= min,
                "I18: {id:?} serves the stale value {number} of a counter that is at {min}"
            );
        }
        Ok(())
    }

    /// Checks at the end that the owners have all acknowledged values, and that workers received all jobs.
    pub(super) fn check_values(&mut self) -> anyhow::Result<()> {
        // In `chaos`, a node may die as the last replica of some data.
        if self.config.scenario == Scenario::Chaos {
            return Ok(());
        }
        let now = Millis(self.now);
        let value = |key: ValueKey| -> anyhow::Result<Option<StoredValue>> {
            let slot = key.slot(self.config.slots);
            let mut nodes = self.nodes.values().map(|node| node.machine.ownership());
            let owner = nodes.find(|node| node.owns(slot)).context("each slot has an owner")?;
            Ok(owner.slot_data(slot).and_then(|data| data.values.state(&key, now).value))
        };
        let slot = |key: ValueKey| key.slot(self.config.slots);
        for number in self.clients.persistent_values.acknowledged.keys() {
            let exists = value(key("v", number))?.is_some();
            PersistentValues::check(*number, exists || self.was_lost(slot(key("v", number))))?;
        }
        let counters = self.clients.counters.keys();
        let strict: Vec<bool> = counters.map(|it| self.is_strict(slot(key("c", it)))).collect();
        for ((counter, checker), strict) in self.clients.counters.iter_mut().zip(strict) {
            let number = decode_number(value(key("c", counter))?.as_ref())? as i64;
            checker.check_read(number, checker.lower_bound(), strict)?;
        }
        let mut queues = (0..QUEUES).map(|queue| queue_name(queue).slot(self.config.slots));
        if queues.any(|slot| self.was_lost(slot)) {
            Ok(())
        } else {
            self.clients.jobs.check_final()
        }
    }
}
