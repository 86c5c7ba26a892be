//! Runs a seed and reports the result. Hash maps, clocks and libraries keep process-wide state, so each run needs its
//! own process.
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use tokio::runtime::Builder;
use tokio::task::LocalSet;

use super::entropy;
use super::run_spec::RunSpec;
use super::{Cluster, report, scenarios};
use crate::harness::clock;
use crate::harness::trace::Trace;
use crate::options::Arguments;

/// As much as the main thread of a process has, on which real nodes start.
const STACK_BYTES: usize = 8 << 20;

/// The text before the fingerprint in a run's last line of output.
const FINGERPRINT_PREFIX: &str = "fingerprint ";
/// The text before the time and the message of a failure.
const FAILURE_PREFIX: &str = "\nafter ";
/// The text before the command that replays a failure.
pub(crate) const REPLAY_PREFIX: &str = "replay: ";

static PANICKED: AtomicBool = AtomicBool::new(false);

/// Runs a seed in this process, which must not have run one before. Prints the setup, the result and, on failure, the
/// timeline. Writes an HTML report if the command line requests one.
pub(crate) fn in_process(spec: &RunSpec, arguments: &Arguments) -> anyhow::Result<()> {
    println!("{}, seed {}: {:?}", spec.scenario, spec.seed, spec.setup());
    for step in spec.plan().steps.iter() {
        println!("  step {step}");
    }
    let hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICKED.store(true, Ordering::SeqCst);
        hook(panic);
    }));
    entropy::seed(spec.seed);
    // A new thread hasn't consumed any entropy yet.
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
    let decision = std::thread::scope(|scope| {
        thread.spawn_scoped(scope, || in_virtual_time(spec, arguments)).map(|run| run.join())
    })?;
    match decision {
        Ok(decision) => decision,
        Err(_) => bail!("the scenario panicked"),
    }
}

/// Runs a future, and all that it spawns, on this thread under a paused clock.
pub(super) fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build()?;
    orbweb_runtime::offload::disable_offloading();
    LocalSet::new().block_on(&runtime, future)
}

fn in_virtual_time(spec: &RunSpec, arguments: &Arguments) -> anyhow::Result<()> {
    let started_at = Instant::now();
    let trace = Trace::new(arguments.run.trace);
    let failure_trace = trace.clone();
    block_on(async move {
        clock::elapsed();
        let mut cluster = Cluster::new(spec.seed, spec.setup(), trace.clone());
        let mut decision =
            scenarios::run_and_check(spec.scenario, &spec.plan(), &mut cluster).await;
        if decision.is_ok() && PANICKED.load(Ordering::SeqCst) {
            decision = Err(anyhow::anyhow!("a task panicked"));
        }
        if let Some(path) = &arguments.report {
            let disabled_rule = arguments.run.without.as_deref();
            let html = report::render(spec, disabled_rule, &cluster, decision.as_ref().err());
            std::fs::write(path, html).context("failed to write the report")?;
        }
        decision.with_context(|| {
            format!("{}{} virtual ms", FAILURE_PREFIX.trim_start(), clock::now_ms())
        })?;
        print_summary(spec, &cluster, started_at.elapsed().as_secs_f64());
        Ok(())
    })
    .map_err(|violation: anyhow::Error| {
        anyhow::anyhow!("{}{violation:#}", failure_trace.timeline())
    })
}

fn print_summary(spec: &RunSpec, cluster: &Cluster, real_secs: f64) {
    let RunSpec { scenario, seed, .. } = spec;
    let virtual_secs = clock::elapsed().as_secs_f64();
    let history = cluster.history.borrow();
    println!(
        "{scenario}, seed {seed}: {virtual_secs:.1} virtual s in {real_secs:.2} s ({:.0} x): {} sent, \
         {} acknowledged, {} refused, {} received, {} connections, {} positions resumed, {} gaps, \
         {} datagrams, {} dropped by full receive buffers, {FINGERPRINT_PREFIX}{:016x}",
        virtual_secs / real_secs,
        history.sent.len(),
        history.acknowledged(),
        history.refused,
        history.received(),
        history.connections,
        history.resumed,
        history.gaps(),
        cluster.trace.datagrams(),
        cluster.overflow_drops(),
        cluster.trace.fingerprint(),
    );
}

/// Runs a seed in a child process, optionally with one rule disabled. Returns whether it passed, and its stdout and
/// stderr.
fn run_child(
    spec: &RunSpec,
    disabled_rule: Option<&str>,
) -> anyhow::Result<(bool, String, String)> {
    let output = Command::new(std::env::current_exe()?)
        .args(spec.arguments())
        .args(disabled_rule.iter().flat_map(|rule| ["--without", rule]))
        .output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok((output.status.success(), text(&output.stdout), text(&output.stderr)))
}

/// Runs a seed in a child process, optionally with one rule disabled. Returns its last line of output.
pub(crate) fn in_subprocess(spec: &RunSpec, disabled_rule: Option<&str>) -> anyhow::Result<String> {
    let (passed, stdout, stderr) = run_child(spec, disabled_rule)?;
    ensure!(passed, "{stdout}{stderr}");
    stdout.lines().last().map(str::to_owned).context("the run printed nothing")
}

/// Runs a seed in a child process. Returns its failure message, or `None` if it passed.
pub(crate) fn failure_in_subprocess(
    spec: &RunSpec,
    disabled_rule: Option<&str>,
) -> anyhow::Result<Option<String>> {
    let (passed, stdout, stderr) = run_child(spec, disabled_rule)?;
    let stdout =
        stdout.rsplit_once(REPLAY_PREFIX).map_or(&*stdout, |(stdout, _)| stdout).trim_end();
    let violation = stdout.rfind(FAILURE_PREFIX).and_then(|at| stdout[at..].split_once(": "));
    let last = || format!("{}{stderr}", stdout.lines().last().unwrap_or_default());
    Ok((!passed).then(|| violation.map_or_else(last, |(_, violation)| violation.to_owned())))
}

/// Runs a seed twice, and checks that both runs have the same fingerprint.
pub(crate) fn check_determinism(spec: &RunSpec, disabled_rule: Option<&str>) -> anyhow::Result<()> {
    let RunSpec { scenario, seed, .. } = spec;
    let fingerprint = || -> anyhow::Result<String> {
        let line = in_subprocess(spec, disabled_rule)?;
        let (_, fingerprint) =
            line.split_once(FINGERPRINT_PREFIX).context("the run printed no fingerprint")?;
        Ok(fingerprint.to_owned())
    };
    let (first, second) = (fingerprint()?, fingerprint()?);
    ensure!(first == second, "{scenario}, seed {seed}: fingerprints {first} and {second} differ");
    println!("{scenario}, seed {seed}: both runs match ({first})");
    Ok(())
}
