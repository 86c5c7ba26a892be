//! One benchmark run: starts a system, connects its clients, applies the workload and measures the cost.
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::affinity::CpuAffinity;
use crate::client_pool::{Arrival, ClientPool, Delivery, Handshake, Step};
use crate::frame::Stamp;
use crate::options::Options;
use crate::process::file_limit;
use crate::scenario::{DATA_BYTES, Member, Scenario, Workload};
use crate::systems::{System, SystemKind};
use crate::{storm, usage};

/// The duration of the unmeasured load that warms up caches, JIT compilers and connections.
const WARM_UP: Duration = Duration::from_secs(2);
/// How long to wait for a probe: a publication that tests whether all clients are reachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const PROBES_MAX: u16 = 10;
/// After this long without a delivery, the missing deliveries count as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// File descriptors that a process needs besides its client sockets.
const RESERVED_FILES: u64 = 200;

/// A system sustains a rate if it loses nothing and its p99 latency is below this. The search starts at `SATURATE_START_RATE`
/// and raises the rate by a quarter every `SATURATE_STEP`, until two attempts at one rate fail.
const SATURATED_P99_US: u32 = 50_000;
const SATURATE_START_RATE: u32 = 1_000;
const SATURATE_STEP: Duration = Duration::from_secs(2);

/// How many times a churn run samples memory usage.
const CHURN_MEMORY_SAMPLES: u32 = 12;

/// The result of one run. The suffix of a field gives its unit; memory is in bytes.
#[derive(Clone, Default, Debug)]
pub(crate) struct Run {
    pub(crate) publications: u64,
    pub(crate) expected: u64,
    pub(crate) received: u64,
    /// Deliveries that clients expected but didn't receive. `extra` counts those beyond the expected number.
    pub(crate) missing: u64,
    pub(crate) extra: u64,
    pub(crate) closed: u64,
    /// Connections that a server refused, and that their clients opened again.
    pub(crate) retries: u64,
    pub(crate) cpu_us: f64,
    pub(crate) generator_cpu_us: f64,
    pub(crate) elapsed_s: f64,
    pub(crate) latency: Option<Latency>,
    /// How far behind schedule the generator sent.
    pub(crate) send_lag: Option<Latency>,
    pub(crate) clients: u64,
    pub(crate) memory_bytes: Option<u64>,
    /// Memory usage, sampled at equal intervals.
    pub(crate) memory_samples: Vec<u64>,
    /// The highest rate that the system sustained, in publications per second.
    pub(crate) highest_rate: Option<u32>,
    pub(crate) load: f64,
}

/// Percentiles of the time from a publication's scheduled send until a client reads it. Measuring from the schedule
/// avoids coordinated omission when the generator stalls.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Latency {
    pub(crate) p50_us: u32,
    pub(crate) p99_us: u32,
    pub(crate) p999_us: u32,
}

impl Latency {
    /// Returns `None` if there are no samples.
    pub(crate) fn from_samples(mut samples_us: Vec<u32>) -> Option<Self> {
        samples_us.sort_unstable();
        let last = samples_us.len().checked_sub(1)?;
        let at = |per_mille: usize| samples_us[last * per_mille / 1000];
        Some(Self { p50_us: at(500), p99_us: at(990), p999_us: at(999) })
    }
}

/// Starts a system and runs the scenario on it.
pub(crate) fn run(
    kind: SystemKind,
    scenario: &Scenario,
    options: &Options,
    affinity: Option<&CpuAffinity>,
) -> Result<Run> {
    let members = scenario.members();
    check_file_limit(members.len())?;
    let directory = RunDirectory::new()?;
    let duration = Duration::from_secs(options.seconds.into());
    let start = || {
        let start = || kind.start(&directory.0, scenario, options);
        affinity.map_or_else(start, |affinity| affinity.start(start))
    };
    let run = match scenario.workload {
        Workload::Traffic { rate } => {
            Traffic::new(&*start()?, scenario, members)?.measure(rate, duration)
        }
        Workload::Saturate => {
            let highest = Traffic::new(&*start()?, scenario, members.clone())?.saturate()?;
            // Restart the system, because some systems disconnect slow consumers.
            let system = start()?;
            let mut half = Traffic::new(&*system, scenario, members)?;
            let run = half.measure((highest / 2).max(1), duration)?;
            Ok(Run { highest_rate: Some(highest), ..run })
        }
        Workload::Idle => idle(&*start()?, &members, duration),
        Workload::Connect => connect(&*start()?, &members),
        Workload::Churn { rate } => churn(&*start()?, scenario, rate, duration),
        Workload::Storm => storm::run(&*start()?, scenario, &members),
    };
    // After a failure, keep the directory: it contains the logs.
    if run.is_ok() {
        directory.remove();
    }
    run
}

fn idle(system: &dyn System, members: &[Member], duration: Duration) -> Result<Run> {
    let pids = system.pids();
    let before = usage::pss_bytes(&pids)?;
    let mut pool = ClientPool::connect_all(&handshakes(system, members)?)?;
    let (cpu, started_at) = (usage::cpu_us(&pids)?, Instant::now());
    while let Some(remaining) = duration.checked_sub(started_at.elapsed()) {
        pool.receive(remaining, |_| {})?;
    }
    Ok(Run {
        cpu_us: usage::cpu_us(&pids)? - cpu,
        elapsed_s: started_at.elapsed().as_secs_f64(),
        clients: members.len() as u64,
        closed: pool.closed as u64,
        memory_bytes: Some(usage::pss_bytes(&pids)?.saturating_sub(before)),
        load: usage::load(),
        ..Run::default()
    })
}

fn connect(system: &dyn System, members: &[Member]) -> Result<Run> {
    let (warm, members) = members.split_at(members.len() / 10);
    let warm_pool = ClientPool::connect_all(&handshakes(system, warm)?)?;
    // Build the handshakes before the measurement starts, because signing tokens is the generator's work.
    let handshakes = handshakes(system, members)?;
    let pids = system.pids();
    let (cpu, own_cpu, started_at) = (usage::cpu_us(&pids)?, usage::own_cpu_us()?, Instant::now());
    let pool = ClientPool::connect_all(&handshakes)?;
    let elapsed_s = started_at.elapsed().as_secs_f64();
    Ok(Run {
        cpu_us: usage::cpu_us(&pids)? - cpu,
        generator_cpu_us: usage::own_cpu_us()? - own_cpu,
        elapsed_s,
        clients: members.len() as u64,
        closed: (warm_pool.closed + pool.closed) as u64,
        load: usage::load(),
        ..Run::default()
    })
}

/// In each round, clients with new names connect, publish once, receive the deliveries and disconnect.
fn churn(system: &dyn System, scenario: &Scenario, rate: u32, duration: Duration) -> Result<Run> {
    let (pids, started_at) = (system.pids(), Instant::now());
    let (cpu, own_cpu) = (usage::cpu_us(&pids)?, usage::own_cpu_us()?);
    let mut run = Run::default();
    let interval = Duration::from_secs(1) * scenario.members as u32 / rate;
    for round in 0_u32.. {
        // A round starts on schedule, or as soon as the previous one is done.
        let due = interval * round;
        while due > started_at.elapsed() {
            std::thread::sleep(due - started_at.elapsed());
        }
        let sample_interval_ms = duration.as_millis() / u128::from(CHURN_MEMORY_SAMPLES);
        while run.memory_samples.len() < CHURN_MEMORY_SAMPLES as usize
            && started_at.elapsed().as_millis()
                >= sample_interval_ms * (run.memory_samples.len() as u128 + 1)
        {
            run.memory_samples.push(usage::pss_bytes(&pids)?);
        }
        if started_at.elapsed() >= duration {
            break;
        }
        let shift = round as usize * scenario.members;
        let shifted = |member: Member| Member {
            user: format!("u{}", member.room + shift),
            room: member.room + shift,
            target_room: member.target_room + shift,
            ..member
        };
        let members = scenario.members().into_iter().map(shifted).collect();
        let mut traffic = Traffic::new(system, scenario, members)?;
        let result = traffic.publish_from_all()?;
        run.publications += result.publications;
        run.expected += result.expected;
        run.received += result.received;
        run.missing += result.missing;
        run.extra += result.extra;
        run.closed += traffic.pool.closed as u64;
        run.clients += traffic.members.len() as u64;
    }
    run.elapsed_s = started_at.elapsed().as_secs_f64();
    run.cpu_us = usage::cpu_us(&pids)? - cpu;
    run.generator_cpu_us = usage::own_cpu_us()? - own_cpu;
    run.memory_bytes = run.memory_samples.last().copied();
    run.load = usage::load();
    Ok(run)
}

/// Builds the handshake of each member.
fn handshakes(system: &dyn System, members: &[Member]) -> Result<Vec<Handshake>> {
    let with_steps = |member| Ok(handshake(system, member, system.handshake(member)?));
    members.iter().map(with_steps).collect()
}

/// The handshake of a member with its node.
pub(crate) fn handshake(system: &dyn System, member: &Member, steps: Vec<Step>) -> Handshake {
    Handshake { address: system.addresses()[member.node], tls: system.tls(), steps }
}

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
struct Traffic<'a> {
    system: &'a dyn System,
    scenario: &'a Scenario,
    members: Vec<Member>,
    pool: ClientPool,
    phase: u16,
    /// Publications so far, over all phases.
    sent: usize,
}

impl<'a> Traffic<'a> {
    fn new(system: &'a dyn System, scenario: &'a Scenario, members: Vec<Member>) -> Result<Self> {
        let pool = ClientPool::connect_all(&handshakes(system, &members)?)?;
        Ok(Self { system, scenario, members, pool, phase: 0, sent: 0 })
    }

    /// Warms up, then measures.
    fn measure(&mut self, rate: u32, duration: Duration) -> Result<Run> {
        self.await_subscriptions()?;
        self.publish(rate, WARM_UP.min(duration))?;
        self.publish(rate, duration)
    }

    /// Returns the highest rate that the system sustains, or 0 if it sustains none.
    fn saturate(&mut self) -> Result<u32> {
        self.await_subscriptions()?;
        let (mut sustained, mut rate, mut failed) = (0, SATURATE_START_RATE, false);
        loop {
            let run = self.publish(rate, SATURATE_STEP)?;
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
    fn publish_from_all(&mut self) -> Result<Run> {
        self.phase += 1;
        let mut tracker = DeliveryTracker::new(self.phase, self.expected(self.members.len()));
        for publisher in 0..self.members.len() {
            self.send(publisher, self.pool.now_ns())?;
        }
        let began_ns = self.pool.now_ns();
        while let Some(remaining) = tracker.remaining_wait(began_ns, self.pool.now_ns()) {
            self.pool.receive(remaining, |delivery| tracker.record(delivery))?;
        }
        Ok(Run { publications: self.members.len() as u64, ..tracker.into_run() })
    }

    /// Publishes at `rate` for the given duration, and waits for the deliveries.
    fn publish(&mut self, rate: u32, duration: Duration) -> Result<Run> {
        self.phase += 1;
        let pids = self.system.pids();
        let publications = (u64::from(rate) * duration.as_millis() as u64 / 1000) as usize;
        let interval_ns = 1_000_000_000 / u64::from(rate);
        let mut tracker = DeliveryTracker::new(self.phase, self.expected(publications));
        let (cpu, own_cpu, started_at) =
            (usage::cpu_us(&pids)?, usage::own_cpu_us()?, Instant::now());
        let first_ns = self.pool.now_ns() + interval_ns;
        let due = |number: usize| first_ns + interval_ns * number as u64;
        let mut send_lag_us = Vec::with_capacity(publications);
        let mut number = 0;
        loop {
            let now = self.pool.now_ns();
            while number < publications && due(number) <= now {
                let publisher = self.scenario.publisher(number);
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
        Ok(Run {
            cpu_us: usage::cpu_us(&pids)? - cpu,
            generator_cpu_us: usage::own_cpu_us()? - own_cpu,
            publications: publications as u64,
            clients: self.members.len() as u64,
            elapsed_s: started_at.elapsed().as_secs_f64(),
            send_lag: Latency::from_samples(send_lag_us),
            closed: self.pool.closed as u64,
            load: usage::load(),
            ..tracker.into_run()
        })
    }

    fn send(&mut self, publisher: usize, due_ns: u64) -> Result<()> {
        let data = Stamp { phase: self.phase, due_ns }.to_payload(DATA_BYTES);
        self.sent += 1;
        let frame = self.system.publish_frame(&self.members[publisher], self.sent, &data);
        self.pool.send(publisher, &frame)
    }

    /// Returns how many deliveries each member should receive for this number of publications.
    fn expected(&self, publications: usize) -> Vec<u64> {
        let mut to_room: BTreeMap<usize, u64> = BTreeMap::new();
        let mut own = vec![0; self.members.len()];
        for number in 0..publications {
            let publisher = self.scenario.publisher(number);
            *to_room.entry(self.members[publisher].target_room).or_default() += 1;
            own[publisher] += u64::from(!self.system.echoes());
        }
        let to = |member: &Member| to_room.get(&member.room).copied().unwrap_or_default();
        self.members.iter().zip(own).map(|(member, own)| to(member).saturating_sub(own)).collect()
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

    fn into_run(self) -> Run {
        let sum =
            |sign: i64| self.outstanding.iter().map(|due| (due * sign).max(0)).sum::<i64>() as u64;
        Run {
            expected: self.expected,
            received: self.received,
            missing: sum(1),
            extra: sum(-1),
            latency: Latency::from_samples(self.latencies_us),
            ..Run::default()
        }
    }
}

fn micros_between(from_ns: u64, to_ns: u64) -> u32 {
    u32::try_from(to_ns.saturating_sub(from_ns) / 1000).unwrap_or(u32::MAX)
}

fn check_file_limit(clients: usize) -> Result<()> {
    let required = clients as u64 + RESERVED_FILES;
    let limit = file_limit().unwrap_or(u64::MAX);
    ensure!(
        required <= limit,
        "{clients} connections need {required} open files, and the limit is {limit}: raise it with \
         `ulimit -n {required}`, or use fewer connections (--connections, --connects, --reconnects)"
    );
    Ok(())
}

/// The working directory of one run's servers.
struct RunDirectory(PathBuf);

impl RunDirectory {
    fn new() -> Result<Self> {
        let name = format!("peers-{}-{:08x}", std::process::id(), rand::random::<u32>());
        let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        std::fs::create_dir_all(&path).with_context(|| format!("{}", path.display()))?;
        Ok(Self(path))
    }

    fn remove(self) {
        // A leftover directory does no harm.
        let _ = std::fs::remove_dir_all(self.0);
    }
}
