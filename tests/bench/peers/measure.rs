//! The runs of one scenario: starts the systems, connects their clients, applies the workload and measures the cost.
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::affinity::CpuAffinity;
use crate::client_pool::{ClientPool, Handshake, Step};
use crate::options::Options;
use crate::process::file_limit;
use crate::scenario::{Member, Scenario, Workload};
use crate::systems::{System, SystemKind};
use crate::traffic::{Samples, Traffic};
use crate::{storm, usage};

/// How long one system gets its load before the next one does.
const TURN: Duration = Duration::from_millis(250);
/// File descriptors that a process needs besides its client sockets.
const RESERVED_FILES: u64 = 200;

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

/// Runs all rounds of a scenario. Passes each system's runs to `report`, in order.
pub(crate) fn run(
    kinds: &[SystemKind],
    scenario: &Scenario,
    options: &Options,
    affinity: Option<&CpuAffinity>,
    mut report: impl FnMut(SystemKind, Run),
) -> Result<()> {
    let bench = Bench { scenario, options, affinity, directory: RunDirectory::new()? };
    let members = scenario.members();
    let duration = Duration::from_secs(options.seconds.into());

    match scenario.workload {
        Workload::Traffic { rate } => bench.alternate(kinds, rate, duration, &mut report),
        Workload::Saturate => bench.each_alone(kinds, &mut report, |kind| {
            let highest =
                Traffic::new(&*bench.start(kind)?, scenario, members.clone())?.saturate()?;

            // Restart the system, because some systems disconnect slow consumers.
            let system = bench.start(kind)?;
            let mut traffic = Traffic::new(&*system, scenario, members.clone())?;
            let half = (highest / 2).max(1);
            traffic.warm_up(half, duration)?;
            Ok(Run { highest_rate: Some(highest), ..traffic.publish(half, duration)?.into_run() })
        }),
        Workload::Idle => bench
            .each_alone(kinds, &mut report, |kind| idle(&*bench.start(kind)?, &members, duration)),
        Workload::Connect => {
            bench.each_alone(kinds, &mut report, |kind| connect(&*bench.start(kind)?, &members))
        }
        Workload::Churn { rate } => bench.each_alone(kinds, &mut report, |kind| {
            churn(&*bench.start(kind)?, scenario, rate, duration)
        }),
        Workload::Storm => bench.each_alone(kinds, &mut report, |kind| {
            storm::run(&*bench.start(kind)?, scenario, &members)
        }),
    }?;

    // After a failure, the directory stays: it contains the logs.
    bench.directory.remove();
    Ok(())
}

/// The settings and the directory that all runs of a scenario share.
struct Bench<'a> {
    scenario: &'a Scenario,
    options: &'a Options,
    affinity: Option<&'a CpuAffinity>,
    directory: RunDirectory,
}

impl Bench<'_> {
    fn start(&self, kind: SystemKind) -> Result<Box<dyn System>> {
        let directory = self.directory.empty_subdirectory(&kind.to_string())?;
        let start = || kind.start(&directory, self.scenario, self.options);
        let started = self.affinity.map_or_else(start, |affinity| affinity.start(start));
        started.with_context(|| format!("cannot start {kind}"))
    }

    /// In each round, measures one system after the other.
    fn each_alone(
        &self,
        kinds: &[SystemKind],
        report: &mut impl FnMut(SystemKind, Run),
        measure: impl Fn(SystemKind) -> Result<Run>,
    ) -> Result<()> {
        check_file_limit(self.scenario.members)?;
        for round in 1..=self.options.rounds {
            for &kind in kinds {
                eprintln!("{} {round}/{} {kind} …", self.scenario.name, self.options.rounds);
                report(kind, measure(kind).with_context(|| format!("round {round}, {kind}"))?);
            }
        }
        Ok(())
    }

    /// Keeps all systems running, and alternates short loads between them. The speed of a virtual machine changes
    /// within seconds, and this way each change affects all systems alike.
    fn alternate(
        &self,
        kinds: &[SystemKind],
        rate: u32,
        duration: Duration,
        report: &mut impl FnMut(SystemKind, Run),
    ) -> Result<()> {
        check_file_limit(kinds.len() * self.scenario.members)?;
        let systems = kinds.iter().map(|&kind| self.start(kind)).collect::<Result<Vec<_>>>()?;
        let mut clients = Vec::new();
        for (kind, system) in kinds.iter().zip(&systems) {
            let mut traffic = Traffic::new(&**system, self.scenario, self.scenario.members())
                .with_context(|| format!("cannot connect to {kind}"))?;
            traffic.warm_up(rate, duration).with_context(|| format!("cannot warm up {kind}"))?;
            clients.push(traffic);
        }

        for round in 1..=self.options.rounds {
            eprintln!("{} {round}/{} …", self.scenario.name, self.options.rounds);
            let mut samples: Vec<Samples> = kinds.iter().map(|_| Samples::default()).collect();
            for _ in 0..duration.as_millis() / TURN.as_millis() {
                for ((kind, traffic), samples) in kinds.iter().zip(&mut clients).zip(&mut samples) {
                    let load = traffic.publish(rate, TURN);
                    samples.add(load.with_context(|| format!("round {round}, {kind}"))?);
                }
            }
            for (&kind, samples) in kinds.iter().zip(samples) {
                report(kind, samples.into_run());
            }
        }
        Ok(())
    }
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
pub(crate) fn handshakes(system: &dyn System, members: &[Member]) -> Result<Vec<Handshake>> {
    let with_steps = |member| Ok(handshake(system, member, system.handshake(member)?));
    members.iter().map(with_steps).collect()
}

/// The handshake of a member with its node.
pub(crate) fn handshake(system: &dyn System, member: &Member, steps: Vec<Step>) -> Handshake {
    Handshake { address: system.addresses()[member.node], tls: system.tls(), steps }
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

/// The working directories of one scenario's servers.
struct RunDirectory(PathBuf);

impl RunDirectory {
    fn new() -> Result<Self> {
        let name = format!("peers-{}-{:08x}", std::process::id(), rand::random::<u32>());
        let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        std::fs::create_dir_all(&path).with_context(|| format!("{}", path.display()))?;
        Ok(Self(path))
    }

    fn empty_subdirectory(&self, name: &str) -> Result<PathBuf> {
        let path = self.0.join(name);
        if path.exists() {
            std::fs::remove_dir_all(&path).with_context(|| format!("{}", path.display()))?;
        }
        std::fs::create_dir(&path).with_context(|| format!("{}", path.display()))?;
        Ok(path)
    }

    fn remove(self) {
        // A leftover directory does no harm.
        let _ = std::fs::remove_dir_all(self.0);
    }
}
