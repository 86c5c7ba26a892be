//! Enumerates short fault plans, runs each against the state machines, and checks the guarantees for values. Plans have
//! long and overlapping faults that random runs rarely produce.
//!
//! [`plan`] defines plans, `enumerate` and `lifecycle` generate them, and [`workload`] defines what clients do.
//! [`scripted`] runs a plan, `progress` decides when its cluster must serve, and `anomalies` checks the result.
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::panic::{self, AssertUnwindSafe};

use anyhow::{anyhow, bail, ensure};

use crate::scenario::Scenario;
use simulator::parallel;
use simulator::replay::replay_command;
use simulator::timeline::Timeline;

mod anomalies;
mod enumerate;
mod lifecycle;
pub(crate) mod plan;
mod progress;
pub(crate) mod regressions;
mod scripted;
mod workload;

use anomalies::{Anomalies, Anomaly};
use enumerate::PlanSpace;
use plan::Plan;

/// The options of the command line that apply to plans.
pub(crate) struct PlanOptions {
    /// The seed of a single plan, which decides when nodes detect a fault.
    pub(crate) seed: Option<u64>,
    /// The number of the sample, from 0.
    pub(crate) from: u64,
    /// The maximum number of plans for each length and cluster.
    pub(crate) sample: u64,
    /// Whether to run only the lifecycle plans.
    pub(crate) only_lifecycle: bool,
    /// Whether to continue after a plan has failed.
    pub(crate) keep_going: bool,
    /// The number of plans that run at a time.
    pub(crate) threads: usize,
    /// 1 prints the timeline, and 2 also every frame.
    pub(crate) trace: u8,
    /// The disabled rule, which the replay command must repeat.
    pub(crate) without: Option<String>,
}

/// Runs one plan, for `--plan`.
pub(crate) fn replay(plan: &Plan, options: &PlanOptions) -> anyhow::Result<()> {
    let seed = options.seed.unwrap_or(0);
    let anomalies = run(plan, seed, Timeline::new(options.trace));
    ensure!(anomalies.is_empty(), "{}", report(plan, seed, &anomalies, options));
    println!("{plan} passed");
    Ok(())
}

/// Runs the plans of up to `depth` steps, shortest first, for `--plans`.
pub(crate) fn run_all(depth: usize, options: &PlanOptions) -> anyhow::Result<()> {
    let plans: Vec<Plan> = (1..=depth).flat_map(|length| sample(length, options)).collect();
    let first_seed = options.from * plans.len() as u64;
    let runs = (first_seed..).take(plans.len()).map(|seed| (seed, Scenario::Values));
    let plan_of = |seed: u64| &plans[(seed - first_seed) as usize];
    let run_one = |_, seed| {
        let anomalies = run(plan_of(seed), seed, Timeline::default());
        let may_continue = anomalies.is_empty() || options.keep_going;
        ensure!(may_continue, "{}", report(plan_of(seed), seed, &anomalies, options));
        Ok((seed, anomalies))
    };
    // The seeds and evidence of each kind of anomaly, with and without `majority`.
    let mut found: BTreeMap<(Anomaly, bool), BTreeMap<u64, String>> = BTreeMap::new();
    let collect = |(seed, anomalies): (u64, Anomalies)| {
        for (anomaly, evidence) in anomalies {
            found
                .entry((anomaly, plan_of(seed).cluster.majority))
                .or_default()
                .insert(seed, evidence);
        }
    };
    parallel::run_all(options.threads, runs, run_one, collect).map_err(|failed| failed.error)?;
    for ((anomaly, majority), runs) in &found {
        let Some((seed, evidence)) = runs.first_key_value() else { continue };
        let partition = if *majority { "majority" } else { "serve" };
        let first = report(plan_of(*seed), *seed, &[(*anomaly, evidence.clone())].into(), options);
        println!("\n{} plans with `{partition}` show {anomaly:?}, first {first}", runs.len());
    }
    if !found.is_empty() {
        bail!("\nsome of {} plans failed", plans.len());
    }
    println!("{} plans passed", plans.len());
    Ok(())
}

/// The plans of one length to run.
fn sample(length: usize, options: &PlanOptions) -> Vec<Plan> {
    let clusters = enumerate::clusters().filter(|_| !options.only_lifecycle);
    let spaces: Vec<_> = clusters.map(|it| PlanSpace::new(it, length)).collect();
    let samples = spaces.iter().flat_map(|space| space.sample(options.sample, options.from));
    let mut plans: Vec<Plan> = samples.collect();
    let mut count: u128 = spaces.iter().map(PlanSpace::count).sum();
    for cluster in lifecycle::clusters().filter(|_| length <= lifecycle::STEPS_MAX) {
        let all = lifecycle::plans(cluster, length);
        count += all.len() as u128;
        let indices = enumerate::sample_indices(all.len() as u128, options.sample, options.from);
        plans.extend(indices.map(|index| all[index as usize].clone()));
    }
    println!("length {length}: {} of {count} plans", plans.len());
    plans
}

fn run(plan: &Plan, seed: u64, timeline: Timeline) -> Anomalies {
    let result =
        AssertUnwindSafe(|| Ok(anomalies::find_anomalies(&scripted::run(plan, seed, timeline)?)));
    let result = panic::catch_unwind(result).unwrap_or_else(|_| Err(anyhow!("the run panicked")));
    result.unwrap_or_else(|error| [(Anomaly::Aborted, format!("{error:#}"))].into())
}

fn report(plan: &Plan, seed: u64, anomalies: &Anomalies, options: &PlanOptions) -> String {
    let mut report = format!("{plan}\n");
    for (anomaly, evidence) in anomalies {
        writeln!(report, "  {anomaly:?}: {evidence}").expect("writing to a string cannot fail");
    }
    let replay = format!("--plan '{plan}' --seed {seed} --trace");
    format!(
        "{report}  replay: {}",
        replay_command(crate::PROGRAM, &replay, options.without.as_deref())
    )
}
