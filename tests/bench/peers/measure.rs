//! One benchmark run: starts a system, connects its clients, applies the workload and measures the cost.
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use crate::affinity::CpuAffinity;
use crate::client_pool::{ClientPool, Handshake, Step};
use crate::options::Options;
use crate::process::file_limit;
use crate::scenario::{Member, Scenario, Workload};
use crate::systems::{System, SystemKind};
use crate::traffic::Traffic;
use crate::{storm, usage};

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
