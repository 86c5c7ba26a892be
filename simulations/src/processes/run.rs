//! Runs the fault schedule of a seed and reports the result. After the fault of each round, the cluster quiesces and
//! the client history is checked.
use std::io::Read as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep};

use super::cluster::ProcessCluster;
use super::fault::{DelayedFault, RoundFaults};
use super::options::Arguments;
use super::schedule::{KillLimit, Round, Schedule};
use super::summary::{self, Progress, Summary};
use crate::checkers::{contiguous, in_order, no_duplicates, positions};
use crate::harness::client::Activity;
use crate::harness::clock;

/// A client that is offline for too long misses more publications than one recovery reply holds. A fault must end this
/// long before that limit, so that the nodes agree in time.
const RECOVERY_MS: u64 = 3_000;

/// Runs a seed's schedule inside the run's namespaces, and prints the result.
pub(super) fn run(arguments: &Arguments, seed: u64) -> anyhow::Result<ExitCode> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, run_and_report(arguments, seed))
}

async fn run_and_report(arguments: &Arguments, seed: u64) -> anyhow::Result<ExitCode> {
    clock::elapsed();
    // There may be new commits while the run goes on.
    let commit = summary::commit();
    let mut cluster = ProcessCluster::new(arguments, seed).await?;
    println!("{:?}", cluster.setup);
    let mut progress = Progress::default();
    let result = tokio::select! {
        result = run_schedule(arguments, seed, &mut cluster, &mut progress) => result,
        () = cancelled() => Err(anyhow::anyhow!("cancelled")),
    };
    let failure = result.err().map(|error| format!("{error:#}"));
    if let Some(failure) = &failure {
        println!("{}{failure}", cluster.trace.timeline());
        println!("replay this schedule with: {}", arguments.replay_command(seed));
    }
    let summary = Summary::new(seed, commit, &cluster, &progress, failure.as_deref());
    let text = serde_json::to_string_pretty(&summary)?;
    println!("{text}");
    if let Some(file) = &arguments.json {
        std::fs::write(file, text + "\n").with_context(|| format!("{}", file.display()))?;
    }
    Ok(if failure.is_none() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Waits until stdin closes, which means that the parent process has exited or cancelled the run. A dedicated thread
/// does the blocking read.
async fn cancelled() {
    let (sender, receiver) = oneshot::channel::<()>();
    std::thread::spawn(move || {
        let _read = std::io::stdin().read(&mut [0]);
        drop(sender);
    });
    let _closed = receiver.await;
}

async fn run_schedule(
    arguments: &Arguments,
    seed: u64,
    cluster: &mut ProcessCluster,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    cluster.start(arguments.sdk).await?;
    let setup = &cluster.setup;
    let offline_ms_max = setup.offline_ms_max().saturating_sub(RECOVERY_MS);
    let copies = usize::from(setup.copies);
    let kills =
        if arguments.overkill { KillLimit::TooMany(copies) } else { KillLimit::FewerThan(copies) };
    let mut schedule = Schedule::new(seed, &arguments.only, setup.nodes, kills, offline_ms_max);
    let deadline = Instant::now() + arguments.lasting;
    while Instant::now() < deadline {
        let round = schedule.next();
        println!("{:>8} ms  round {}: {round:?}", clock::now_ms(), progress.rounds + 1);
        run_round(&round, cluster, progress)
            .await
            .with_context(|| format!("{round:?}, at {} ms", clock::now_ms()))?;
    }
    check_coverage(cluster, progress)
}

async fn run_round(
    Round { traffic_ms, faults }: &Round,
    cluster: &mut ProcessCluster,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    cluster.set_client_activity(Activity::Publish);
    cluster.values.start_clients();
    let gaps = cluster.history.borrow().gaps();
    sleep(Duration::from_millis(*traffic_ms)).await;
    cluster.trace.log(format_args!("{faults:?}"));
    let class = faults.fault.class();
    *progress.faults.entry(class).or_default() += 1;
    if let Some(DelayedFault { fault: concurrent, .. }) = faults.concurrent {
        *progress.concurrent.entry(concurrent.class()).or_default() += 1;
    }
    let recovery_time = cluster.inject(faults).await?;
    progress.recovery_times.entry(class).or_default().push(recovery_time);
    cluster.values.stop_clients().await?;
    let quiesced = cluster.quiesce().await;
    let values = cluster.values.check_round().await.map(|counts| {
        println!("{:>8} ms  values: {counts}", clock::now_ms());
        progress.values.add(&counts);
    });
    check(faults, [quiesced, values], gaps, cluster, progress)?;
    progress.rounds += 1;
    let mut history = cluster.history.borrow_mut();
    println!(
        "{:>8} ms  recovered after {} ms; {} duplicates, {} gaps",
        clock::now_ms(),
        recovery_time.as_millis(),
        history.duplicates(),
        history.gaps() - gaps
    );
    progress.duplicates += history.duplicates();
    history.checkpoint(faults.may_split_brain());
    Ok(())
}

/// Checks all guarantees that hold despite the faults. The error lists all violations.
fn check(
    faults: &RoundFaults,
    [quiesced, values]: [anyhow::Result<()>; 2],
    gaps_before: usize,
    cluster: &ProcessCluster,
    progress: &mut Progress,
) -> anyhow::Result<()> {
    let history = cluster.history.borrow();
    let may_split_brain = faults.may_split_brain();
    let mut results = vec![
        quiesced,
        values,
        cluster.ephemeral_log.borrow().check_order(),
        positions::check_received(&mut progress.names, &history),
        contiguous::check(&history, may_split_brain),
        no_duplicates::check(&history, may_split_brain),
    ];
    if !may_split_brain {
        results.push(in_order::check(&history));
    }
    if !faults.may_lose_positions() {
        results.push(check_no_gaps(history.gaps() - gaps_before));
    }
    let violations: Vec<String> =
        results.into_iter().filter_map(|v| Some(format!("{:#}", v.err()?))).collect();
    ensure!(violations.is_empty(), "{}", violations.join("\n"));
    Ok(())
}

fn check_no_gaps(gaps: usize) -> anyhow::Result<()> {
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}

/// Fails if the run was vacuous: no round was completed, nothing was acknowledged, received or resumed, or no values
/// were checked.
fn check_coverage(cluster: &ProcessCluster, progress: &Progress) -> anyhow::Result<()> {
    let history = cluster.history.borrow();
    for (event, count) in [
        ("round was completed", progress.rounds),
        ("publication was acknowledged", history.acknowledged() as u64),
        ("publication was received", history.received() as u64),
        ("position was resumed", history.resumed),
    ] {
        if count == 0 {
            bail!("vacuous run: no {event}");
        }
    }
    cluster.ephemeral_log.borrow().check_coverage()?;
    progress.values.check_coverage()
}
