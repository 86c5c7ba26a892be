//! Processes that share values: they count, take locks, set keys that last, and give jobs to workers.

use anyhow::Context as _;
use bytes::Bytes;
use rand::Rng;

use orbweb::delivery::event::{Ask, Reply};
use orbweb::protocol::channel::Channel;
use orbweb::protocol::ids::{Incarnation, Slot};
use orbweb::protocol::peer::{Body, Query};
use orbweb::protocol::value::{
    Condition, JOB_LENT_MS, KeySpace, Lifespan, QueueName, StepEnd, StoredValue, Transaction,
    ValueAnswer, ValueEdit, ValueGuard, ValueKey, ValueQuery, ValueReply, ValueRequest, ValueStep,
};

use super::{Due, World};
use crate::checkers::kept::payload;
use crate::checkers::values::LastingValues;
use crate::clients::{Asked, Sharing};
use crate::scenario::Scenario;

const COUNTERS: usize = 12;
const LOCKS: usize = 40;
const QUEUES: usize = 2;
/// The workers of each queue.
const WORKERS: usize = 3;
/// A lock ends by itself after this time.
const LOCK_MS: u64 = 8_000;
/// Workers go on for this long after the faults. Jobs that were lent to dead nodes come back meanwhile.
pub(super) const WORKING_ON_MS: u64 = JOB_LENT_MS + 12_000;
/// How often workers that have died are started again.
const WORKERS_LOOK_MS: u64 = 200;

fn key(kind: &str, number: impl ToString) -> ValueKey {
    let name = format!("{kind}{}", number.to_string());
    ValueKey::new(KeySpace::Database(0), name.as_bytes()).expect("a short key")
}

fn queue_name(queue: usize) -> QueueName {
    QueueName::new(format!("q{queue}").as_bytes()).expect("a short name")
}

fn text(number: impl ToString) -> Bytes {
    number.to_string().into()
}

fn number_in(value: Option<&StoredValue>) -> anyhow::Result<u64> {
    value.map_or(Ok(0), |value| payload(&value.bytes))
}

/// A request as a gateway takes it.
pub(super) fn operation_of(request: ValueRequest) -> Ask {
    Ask::Operation(Body::Values(request.into()))
}

impl World {
    /// Lets a process do the next thing.
    pub(super) fn share(&mut self) -> anyhow::Result<()> {
        self.plan(Due::Share, self.paced(self.swarm.share_every_ms));
        let Some(node) = self.any_up() else { return Ok(()) };
        let counter = self.random.random_range(0..COUNTERS);
        let least = self.clients.counters.entry(counter).or_default().least();
        let number = self.clients.number();
        match self.random.random_range(0..12) {
            0..3 => {
                self.clients.counters.entry(counter).or_default().begin_addition();
                let step = ValueStep::new(key("c", counter), ValueEdit::Add(1));
                self.run_step(node, step, Sharing::Add { counter, least })
            }
            choice @ 3..6 => {
                let asked = Sharing::Count { counter, least, then_adds: choice == 3 };
                self.query(node, ValueQuery::Read(key("c", counter)), asked)
            }
            6..9 => {
                let lock = self.random.random_range(0..LOCKS);
                self.acquire(node, lock)
            }
            9 => {
                let step =
                    ValueStep::new(key("v", number), ValueEdit::Set(text(1), Lifespan::Endless));
                self.run_step(node, step, Sharing::Set { number })
            }
            10 => {
                let known = &self.clients.lasting.acknowledged;
                let chosen = self.random.random_range(0..known.len().max(1));
                let Some(&number) = known.keys().nth(chosen) else { return Ok(()) };
                self.query(node, ValueQuery::Read(key("v", number)), Sharing::Get { number })
            }
            _ => {
                let queue = queue_name(self.random.random_range(0..QUEUES));
                let request = ValueRequest::Enqueue { queue, job: text(number) };
                self.request(node, request, Sharing::Enqueue { job: number })
            }
        }
    }

    fn acquire(&mut self, node: Incarnation, lock: usize) -> anyhow::Result<()> {
        let (token, until) = (self.clients.number(), self.now + LOCK_MS);
        let set = ValueEdit::Set(text(token), Lifespan::Ms(LOCK_MS));
        let step = ValueStep::new(key("l", lock), set).only_if(Condition::Absent).telling();
        self.run_step(node, step, Sharing::Acquire { lock, token, until })
    }

    /// Releases a lock. Often the next process of the same node wants it a moment later.
    pub(super) fn release(&mut self, lock: usize, token: u64) -> anyhow::Result<()> {
        let Some(node) = self.any_up() else { return Ok(()) };
        self.clients.locks.entry(lock).or_default().begin_release(token);
        let step = ValueStep::new(key("l", lock), ValueEdit::Delete);
        self.run_step(node, step.only_if(Condition::Equals(text(token))), Sharing::Unchecked)?;
        if self.random.random_bool(0.7) {
            let wait = self.random.random_range(1..400);
            self.plan(Due::Acquire(node, lock), wait);
        }
        Ok(())
    }

    pub(super) fn acquire_again(&mut self, node: Incarnation, lock: usize) -> anyhow::Result<()> {
        if self.up().contains(&node) { self.acquire(node, lock) } else { Ok(()) }
    }

    fn workers_go_on(&self) -> bool {
        self.now < self.swarm.faulty_ms + WORKING_ON_MS
    }

    /// Puts workers in line until each queue has enough.
    pub(super) fn start_workers(&mut self) -> anyhow::Result<()> {
        if !self.workers_go_on() {
            return Ok(());
        }
        self.plan(Due::StartWorkers, WORKERS_LOOK_MS);
        for queue in 0..QUEUES {
            let is_its = |asked: &&Asked| matches!(asked, Asked::Shared(Sharing::Reserve { queue: of } | Sharing::Take { queue: of, .. }) if *of == queue);
            for _ in self.clients.waiting.values().filter(is_its).count()..WORKERS {
                let Some(node) = self.any_up() else { break };
                self.reserve(node, queue)?;
            }
        }
        Ok(())
    }

    fn reserve(&mut self, node: Incarnation, queue: usize) -> anyhow::Result<()> {
        if !self.workers_go_on() || !self.up().contains(&node) {
            return Ok(());
        }
        self.query(node, ValueQuery::Reserve(queue_name(queue)), Sharing::Reserve { queue })
    }

    fn run_step(
        &mut self,
        node: Incarnation,
        step: ValueStep,
        asked: Sharing,
    ) -> anyhow::Result<()> {
        self.request(node, ValueRequest::Run(step.into()), asked)
    }

    fn request(
        &mut self,
        node: Incarnation,
        request: ValueRequest,
        asked: Sharing,
    ) -> anyhow::Result<()> {
        self.ask(node, Channel::of_anonymous(), operation_of(request), Some(Asked::Shared(asked)))
    }

    fn query(
        &mut self,
        node: Incarnation,
        query: ValueQuery,
        asked: Sharing,
    ) -> anyhow::Result<()> {
        let ask = Ask::Read(Query::Values(query));
        self.ask(node, Channel::of_anonymous(), ask, Some(Asked::Shared(asked)))
    }

    /// Checks a reply, and lets its process go on.
    pub(super) fn shared(
        &mut self,
        node: Incarnation,
        asked: Sharing,
        reply: Reply,
    ) -> anyhow::Result<()> {
        self.check_reply(node, asked, reply).with_context(|| format!("{node:?} answers {asked:?}"))
    }

    /// The slot of a request whose reply is checked.
    fn slot_asked(&self, asked: Sharing) -> Option<Slot> {
        let key = match asked {
            Sharing::Add { counter, .. }
            | Sharing::Count { counter, .. }
            | Sharing::Swap { counter, .. } => key("c", counter),
            Sharing::Acquire { lock, .. } => key("l", lock),
            Sharing::Set { number } | Sharing::Get { number } => key("v", number),
            Sharing::Take { queue, .. } => return Some(queue_name(queue).slot(self.swarm.slots)),
            Sharing::Enqueue { .. } | Sharing::Reserve { .. } | Sharing::Unchecked => return None,
        };
        Some(key.slot(self.swarm.slots))
    }

    fn check_reply(
        &mut self,
        node: Incarnation,
        asked: Sharing,
        reply: Reply,
    ) -> anyhow::Result<()> {
        let slot = self.slot_asked(asked);
        if let (Some(slot), Reply::Values(_) | Reply::Value(ValueAnswer::State(_))) = (slot, &reply)
        {
            self.observe_answer(node, slot, matches!(reply, Reply::Values(_)));
        }
        let (strict, now) = (slot.is_some_and(|slot| self.is_strict(slot)), self.now);
        match (asked, reply) {
            (Sharing::Reserve { queue }, Reply::Value(ValueAnswer::Turn)) => {
                let asked = Sharing::Take { queue, asked: now };
                self.request(node, ValueRequest::Take(queue_name(queue)), asked)?;
            }
            (Sharing::Reserve { .. }, _) => {}
            (_, Reply::Failed(code)) => {
                anyhow::ensure!(code.temporary(), "I18: a request about values got {code:?}");
                self.log(format_args!("{node:?}: {asked:?} failed: {code:?}"));
                self.clients.failed += 1;
            }
            (Sharing::Add { counter, least }, Reply::Values(ValueReply::Ran(outcomes))) => {
                let StepEnd::Done(number) = outcomes[0].end else {
                    anyhow::bail!("I18: an addition has ended with {outcomes:?}");
                };
                self.outcome.mark("counted", 1);
                self.clients.counters.entry(counter).or_default().added(number, least, strict)?;
            }
            (
                Sharing::Count { counter, least, then_adds },
                Reply::Value(ValueAnswer::State(state)),
            ) => {
                let number = number_in(state.value.as_ref())? as i64;
                let known = self.clients.counters.entry(counter).or_default();
                known.found(number, least, strict)?;
                if then_adds {
                    known.begin_addition();
                    let asked = Sharing::Swap { counter, least: known.least(), to: number + 1 };
                    let (key, version) = (key("c", counter), state.version);
                    let set = ValueEdit::Set(text(number + 1), Lifespan::Endless);
                    let mut swap = Transaction::from(ValueStep::new(key.clone(), set));
                    swap.guards.push(ValueGuard { key, version });
                    self.request(node, ValueRequest::Run(swap), asked)?;
                }
            }
            (Sharing::Swap { counter, least, to }, Reply::Values(ValueReply::Ran(_))) => {
                self.clients.counters.entry(counter).or_default().added(to, least, strict)?;
            }
            (Sharing::Swap { .. }, Reply::Values(ValueReply::Outdated)) => {
                self.outcome.mark("guard outdated", 1);
            }
            (Sharing::Acquire { lock, token, until }, Reply::Values(ValueReply::Ran(outcomes))) => {
                let known = self.clients.locks.entry(lock).or_default();
                match (outcomes[0].is_done(), strict) {
                    (true, true) => known.acquired(token, until, now)?,
                    (false, true) => {
                        known.refused(token, number_in(outcomes[0].before.as_ref())?)?
                    }
                    (_, false) => {}
                }
                if outcomes[0].is_done() {
                    self.outcome.mark("lock acquired", 1);
                    let wait = self.random.random_range(1..1_500);
                    self.plan(Due::Release(lock, token), wait);
                }
            }
            (Sharing::Set { number }, Reply::Values(ValueReply::Ran(_))) => {
                self.clients.lasting.acknowledged.insert(number, now);
            }
            (Sharing::Get { number }, Reply::Value(ValueAnswer::State(state))) => {
                LastingValues::check(number, state.value.is_some() || !strict)?;
            }
            (Sharing::Enqueue { job }, Reply::Values(ValueReply::Queued(_))) => {
                self.clients.jobs.acknowledged.insert(job, now);
            }
            (Sharing::Take { queue, asked }, Reply::Values(ValueReply::Lent(job))) => {
                if let Some(job) = job {
                    self.outcome.mark("job given out", 1);
                    self.clients.jobs.give(&job, asked, now, strict)?;
                    self.run_step(node, job.confirmation(), Sharing::Unchecked)?;
                }
                self.reserve(node, queue)?;
            }
            (Sharing::Unchecked, Reply::Values(ValueReply::Ran(_))) => {}
            (asked, reply) => anyhow::bail!("I18: {reply:?} doesn't answer {asked:?}"),
        }
        Ok(())
    }

    /// Checks at the end that the owners have what was acknowledged, and that workers got all jobs.
    pub(super) fn check_shared(&mut self) -> anyhow::Result<()> {
        // There, a node may die as the last one that holds something.
        if self.swarm.scenario == Scenario::Chaos {
            return Ok(());
        }
        let now = orbweb::protocol::time::Millis(self.now);
        let value = |key: ValueKey| -> anyhow::Result<Option<StoredValue>> {
            let slot = key.slot(self.swarm.slots);
            let mut nodes = self.nodes.values().map(|node| node.core.ownership());
            let owner = nodes.find(|node| node.owns(slot)).context("each slot has an owner")?;
            Ok(owner.holding(slot).and_then(|holding| holding.values.state(&key, now).value))
        };
        let slot = |key: ValueKey| key.slot(self.swarm.slots);
        for number in self.clients.lasting.acknowledged.keys() {
            let is_there = value(key("v", number))?.is_some();
            LastingValues::check(*number, is_there || self.was_lost(slot(key("v", number))))?;
        }
        let counters = self.clients.counters.keys();
        let strict: Vec<bool> = counters.map(|it| self.is_strict(slot(key("c", it)))).collect();
        for ((counter, known), strict) in self.clients.counters.iter_mut().zip(strict) {
            let number = number_in(value(key("c", counter))?.as_ref())? as i64;
            known.found(number, known.least(), strict)?;
        }
        let mut queues = (0..QUEUES).map(|queue| queue_name(queue).slot(self.swarm.slots));
        if queues.any(|slot| self.was_lost(slot)) { Ok(()) } else { self.clients.jobs.check_end() }
    }
}
