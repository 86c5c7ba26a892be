//! Enumerates short plans of faults, runs each on the cores, and checks what is promised of values. Random runs rarely
//! have the long and overlapping faults that these have.
//!
//! [`plan`]: what a plan is. `enumerate`: all of them. [`workload`]: what clients do. `verdict`: what must hold.
//! [`crate::world::scripted`] runs one.
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::panic::{self, AssertUnwindSafe};

use anyhow::{anyhow, bail, ensure};

use crate::options::Arguments;
use crate::parallel;
use crate::scenario::Scenario;
use crate::simulate::command;
use crate::world::scripted;
use crate::world::timeline::Timeline;

mod enumerate;
#[cfg(test)]
mod named;
pub(crate) mod plan;
mod verdict;
pub(crate) mod workload;

use enumerate::PlanSpace;
use plan::Plan;
use verdict::{Anomalies, Anomaly};

/// Runs one plan, as `--plan` asks.
pub(crate) fn replay(plan: &Plan, arguments: &Arguments) -> anyhow::Result<()> {
    let seed = arguments.seed.unwrap_or(0);
    let anomalies = run(plan, seed, Timeline::new(arguments.trace));
    ensure!(anomalies.is_empty(), "{}", report(plan, seed, &anomalies, arguments));
    println!("{plan} passed");
    Ok(())
}

/// Runs the plans of up to `depth` steps, as `--plans` asks. The shortest come first.
pub(crate) fn run_all(depth: usize, arguments: &Arguments) -> anyhow::Result<()> {
    let plans: Vec<Plan> = (1..=depth).flat_map(|length| sample(length, arguments)).collect();
    let first_seed = arguments.from * plans.len() as u64;
    let runs = (first_seed..).take(plans.len()).map(|seed| (seed, Scenario::Values));
    let plan_of = |seed: u64| &plans[(seed - first_seed) as usize];
    let run_one = |_, seed| {
        let anomalies = run(plan_of(seed), seed, Timeline::default());
        let goes_on = anomalies.is_empty() || arguments.keep_going;
        ensure!(goes_on, "{}", report(plan_of(seed), seed, &anomalies, arguments));
        Ok((seed, anomalies))
    };
    // The seeds and evidence of each kind of anomaly, without and with `majority`.
    let mut found: BTreeMap<(Anomaly, bool), BTreeMap<u64, String>> = BTreeMap::new();
    let note = |(seed, anomalies): (u64, Anomalies)| {
        for (anomaly, why) in anomalies {
            found.entry((anomaly, plan_of(seed).cluster.majority)).or_default().insert(seed, why);
        }
    };
    parallel::run_all(parallel::all_cores(), runs, run_one, note).map_err(|failed| failed.why)?;
    for ((anomaly, majority), runs) in &found {
        let Some((seed, why)) = runs.first_key_value() else { continue };
        let partition = if *majority { "majority" } else { "serve" };
        let first = report(plan_of(*seed), *seed, &[(*anomaly, why.clone())].into(), arguments);
        println!("\n{} plans with `{partition}` show {anomaly:?}, first {first}", runs.len());
    }
    if !found.is_empty() {
        bail!("\nsome of {} plans failed", plans.len());
    }
    println!("{} plans passed", plans.len());
    Ok(())
}

/// The plans of one length to run.
fn sample(length: usize, arguments: &Arguments) -> Vec<Plan> {
    let spaces: Vec<_> = enumerate::clusters().map(|it| PlanSpace::new(it, length)).collect();
    let samples = spaces.iter().flat_map(|space| space.sample(arguments.sample, arguments.from));
    let plans: Vec<Plan> = samples.collect();
    let count: u128 = spaces.iter().map(PlanSpace::count).sum();
    println!("length {length}: {} of {count} plans", plans.len());
    plans
}

fn run(plan: &Plan, seed: u64, timeline: Timeline) -> Anomalies {
    let judged = AssertUnwindSafe(|| Ok(verdict::judge(&scripted::run(plan, seed, timeline)?)));
    let judged = panic::catch_unwind(judged).unwrap_or_else(|_| Err(anyhow!("it panicked")));
    judged.unwrap_or_else(|error| [(Anomaly::Aborted, format!("{error:#}"))].into())
}

fn report(plan: &Plan, seed: u64, anomalies: &Anomalies, arguments: &Arguments) -> String {
    let mut report = format!("{plan}\n");
    for (anomaly, why) in anomalies {
        writeln!(report, "  {anomaly:?}: {why}").expect("a string takes any text");
    }
    let replay = format!("--plan '{plan}' --seed {seed} --trace");
    format!("{report}  replay: {}", command(&replay, arguments.without.as_deref()))
}
