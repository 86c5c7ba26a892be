//! Connected clients that publish on a schedule, and the count of their deliveries.
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::client_pool::{Arrival, ClientPool, Delivery};
use crate::frame::Stamp;
use crate::measure::{Latency, Run, handshakes};
use crate::scenario::{DATA_BYTES, Member, Scenario};
use crate::systems::System;
use crate::usage;

/// The duration of the unmeasured load that warms up caches, JIT compilers and connections.
const WARM_UP: Duration = Duration::from_secs(2);
/// How long to wait for a probe: a publication that tests whether all clients are reachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBES_MAX: u16 = 10;
/// After this long without a delivery, the missing deliveries count as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);

/// A system sustains a rate if it loses nothing and its p99 latency is below this. The search starts at `SATURATE_START_RATE`
/// and raises the rate by a quarter every `SATURATE_STEP`, until two attempts at one rate fail.
const SATURATED_P99_US: u32 = 50_000;
const SATURATE_START_RATE: u32 = 1_000;
const SATURATE_STEP: Duration = Duration::from_secs(2);

/// Connects one client for each room, which publishes this many times, and waits for its own publications.
pub(crate) fn publish_to_rooms(system: &dyn System, scenario: &Scenario, times: u64) -> Result<()> {
    let scenario = scenario.with_one_member_per_room();
    let members = scenario.members();
    let handshakes = handshakes(system, &members)?;
    let pool = ClientPool::connect_and_read(&handshakes, Arrival::RETRYING, &mut |_, _| Ok(true))?;
    let mut traffic = Traffic { system, scenario: &scenario, members, pool, phase: 0, sent: 0 };
    for _ in 0..times {
        let Run { missing, .. } = traffic.publish_from_all()?;
        ensure!(missing == 0, "{missing} publications didn't return to their publishers");
    }
    Ok(())
}

/// Connected clients that publish.
pub(crate) struct Traffic<'a> {
    system: &'a dyn System,
    scenario: &'a Scenario,
    pub(crate) members: Vec<Member>,
    pub(crate) pool: ClientPool,
    phase: u16,
    /// Publications so far, over all phases.
    sent: usize,
}

impl<'a> Traffic<'a> {
    pub(crate) fn new(
        system: &'a dyn System,
        scenario: &'a Scenario,
        members: Vec<Member>,
    ) -> Result<Self> {
        let pool = ClientPool::connect_all(&handshakes(system, &members)?)?;
        Ok(Self { system, scenario, members, pool, phase: 0, sent: 0 })
    }

    /// Waits until all members are reachable, and applies an unmeasured load.
    pub(crate) fn warm_up(&mut self, rate: u32, duration: Duration) -> Result<()> {
        self.await_subscriptions()?;
        self.publish(rate, WARM_UP.min(duration)).map(drop)
    }

    /// Returns the highest rate that the system sustains, or 0 if it sustains none.
    pub(crate) fn saturate(&mut self) -> Result<u32> {
        self.await_subscriptions()?;
        let (mut sustained, mut rate, mut failed) = (0, SATURATE_START_RATE, false);
        loop {
            let run = self.publish(rate, SATURATE_STEP)?.into_run();
            let within_limit = run.latency.is_some_and(|latency| latency.p99_us < SATURATED_P99_US);
            if within_limit && run.missing == 0 {
                (sustained, rate, failed) = (rate, rate / 4 * 5, false);
            } else if failed || run.closed > 0 {
                return Ok(sustained);
            } else {
                failed = true;
            }
        }
    }

    /// Publishes to every room from each node that has a publisher for it, until all members receive the publications.
    /// This is needed because nodes propagate a subscription only after they acknowledge it.
    fn await_subscriptions(&mut self) -> Result<()> {
        let mut publishers = BTreeMap::new();
        for (number, member) in self.members.iter().enumerate() {
            publishers.entry((member.target_room, member.node)).or_insert(number);
        }
        let excluded_sender = usize::from(!self.system.echoes());
        let in_room = |room| {
            self.members
                .iter()
                .filter(|member| member.room == room)
                .count()
                .saturating_sub(excluded_sender)
        };
        let all: usize = publishers.keys().map(|&(room, _)| in_room(room)).sum();
        for _ in 0..PROBES_MAX {
            self.phase += 1;
            let mut missing = all;
            for &publisher in publishers.values() {
                self.send(publisher, self.pool.now_ns())?;
            }
            let (phase, started_at) = (self.phase, Instant::now());
            while let Some(remaining) = PROBE_TIMEOUT.checked_sub(started_at.elapsed())
                && missing > 0
            {
                self.pool.receive(remaining, |delivery| {
                    missing = missing.saturating_sub(usize::from(delivery.stamp.phase == phase));
                })?;
            }
            if missing == 0 {
                return Ok(());
            }
        }
        anyhow::bail!("publications still don't reach every client after {PROBES_MAX} attempts")
    }

    /// All members publish once.
    pub(crate) fn publish_from_all(&mut self) -> Result<Run> {
        self.phase += 1;
        let mut tracker = DeliveryTracker::new(self.phase, self.expected(0..self.members.len()));
        for publisher in 0..self.members.len() {
            self.send(publisher, self.pool.now_ns())?;
        }
        let began_ns = self.pool.now_ns();
        while let Some(remaining) = tracker.remaining_wait(began_ns, self.pool.now_ns()) {
            self.pool.receive(remaining, |delivery| tracker.record(delivery))?;
        }
        Ok(Run { publications: self.members.len() as u64, ..tracker.counts() })
    }

    /// Publishes at `rate` for the given duration, and waits for the deliveries.
    pub(crate) fn publish(&mut self, rate: u32, duration: Duration) -> Result<Samples> {
        self.phase += 1;
        let pids = self.system.pids();
        let publications = (u64::from(rate) * duration.as_millis() as u64 / 1000) as usize;
        let interval_ns = 1_000_000_000 / u64::from(rate);
        // The members' turns continue from the previous load, which may have been too short for all of them.
        let first = self.sent;
        let expected = self.expected(first..first + publications);
        let mut tracker = DeliveryTracker::new(self.phase, expected);

        let (cpu, own_cpu, started_at) =
            (usage::cpu_us(&pids)?, usage::own_cpu_us()?, Instant::now());
        let first_ns = self.pool.now_ns() + interval_ns;
        let due = |number: usize| first_ns + interval_ns * number as u64;
        let mut send_lag_us = Vec::with_capacity(publications);
        let mut number = 0;
        loop {
            let now = self.pool.now_ns();
            while number < publications && due(number) <= now {
                let publisher = self.scenario.publisher(first + number);
                self.send(publisher, due(number))?;
                send_lag_us.push(micros_between(due(number), self.pool.now_ns()));
                number += 1;
            }
            let remaining = if number < publications {
                Duration::from_nanos(due(number).saturating_sub(self.pool.now_ns()))
            } else {
                match tracker.remaining_wait(due(number), now) {
                    Some(remaining) => remaining,
                    None => break,
                }
            };
            self.pool.receive(remaining, |delivery| tracker.record(delivery))?;
        }

        let run = Run {
            cpu_us: usage::cpu_us(&pids)? - cpu,
            generator_cpu_us: usage::own_cpu_us()? - own_cpu,
            publications: publications as u64,
            clients: self.members.len() as u64,
            elapsed_s: started_at.elapsed().as_secs_f64(),
            closed: self.pool.closed as u64,
            load: usage::load(),
            ..tracker.counts()
        };
        Ok(Samples { run, latencies_us: tracker.latencies_us, send_lag_us })
    }

    fn send(&mut self, publisher: usize, due_ns: u64) -> Result<()> {
        let data = Stamp { phase: self.phase, due_ns }.to_payload(DATA_BYTES);
        self.sent += 1;
        let frame = self.system.publish_frame(&self.members[publisher], self.sent, &data);
        self.pool.send(publisher, &frame)
    }

    /// Returns how many deliveries each member should receive for the publications with these numbers.
    fn expected(&self, publications: Range<usize>) -> Vec<u64> {
        let mut to_room: BTreeMap<usize, u64> = BTreeMap::new();
        let mut own = vec![0; self.members.len()];
        for number in publications {
            let publisher = self.scenario.publisher(number);
            *to_room.entry(self.members[publisher].target_room).or_default() += 1;
            own[publisher] += u64::from(!self.system.echoes());
        }
        let to = |member: &Member| to_room.get(&member.room).copied().unwrap_or_default();
        self.members.iter().zip(own).map(|(member, own)| to(member).saturating_sub(own)).collect()
    }
}

/// The results of one or more loads, with each latency.
#[derive(Default)]
pub(crate) struct Samples {
    run: Run,
    latencies_us: Vec<u32>,
    send_lag_us: Vec<u32>,
}

impl Samples {
    /// Adds a later load of the same clients.
    pub(crate) fn add(&mut self, later: Self) {
        let (own, run) = (&self.run, later.run);
        self.run = Run {
            publications: own.publications + run.publications,
            expected: own.expected + run.expected,
            received: own.received + run.received,
            missing: own.missing + run.missing,
            extra: own.extra + run.extra,
            cpu_us: own.cpu_us + run.cpu_us,
            generator_cpu_us: own.generator_cpu_us + run.generator_cpu_us,
            elapsed_s: own.elapsed_s + run.elapsed_s,
            ..run
        };
        self.latencies_us.extend(later.latencies_us);
        self.send_lag_us.extend(later.send_lag_us);
    }

    pub(crate) fn into_run(self) -> Run {
        Run {
            latency: Latency::from_samples(self.latencies_us),
            send_lag: Latency::from_samples(self.send_lag_us),
            ..self.run
        }
    }
}

/// Counts the deliveries of one phase.
struct DeliveryTracker {
    phase: u16,
    /// How many deliveries each member still expects; negative if it received too many.
    outstanding: Vec<i64>,
    expected: u64,
    received: u64,
    latencies_us: Vec<u32>,
    last_ns: u64,
}

impl DeliveryTracker {
    fn new(phase: u16, expected: Vec<u64>) -> Self {
        let total = expected.iter().sum();
        Self {
            phase,
            outstanding: expected.into_iter().map(|count| count as i64).collect(),
            expected: total,
            received: 0,
            latencies_us: Vec::with_capacity(total as usize),
            last_ns: 0,
        }
    }

    fn record(&mut self, delivery: Delivery) {
        let Delivery { client, stamp, received_ns } = delivery;
        if stamp.phase == self.phase {
            self.outstanding[client] -= 1;
            self.received += 1;
            self.last_ns = received_ns;
            self.latencies_us.push(micros_between(stamp.due_ns, received_ns));
        }
    }

    /// Returns how long to keep waiting for deliveries, or `None` to stop. The last publication was due at `since_ns`.
    fn remaining_wait(&self, since_ns: u64, now_ns: u64) -> Option<Duration> {
        let idle_ns = now_ns.saturating_sub(self.last_ns.max(since_ns));
        let remaining = DELIVERY_TIMEOUT.checked_sub(Duration::from_nanos(idle_ns))?;
        (self.received < self.expected).then_some(remaining)
    }

    fn counts(&self) -> Run {
        let sum =
            |sign: i64| self.outstanding.iter().map(|due| (due * sign).max(0)).sum::<i64>() as u64;
        Run {
            expected: self.expected,
            received: self.received,
            missing: sum(1),
            extra: sum(-1),
            ..Run::default()
        }
    }
}

fn micros_between(from_ns: u64, to_ns: u64) -> u32 {
    u32::try_from(to_ns.saturating_sub(from_ns) / 1000).unwrap_or(u32::MAX)
}
