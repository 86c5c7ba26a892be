//! Runs the cores, or whole nodes, under a virtual clock and network, and checks what they promise. A run of
//! one seed first prints what was drawn from the seed. A failure prints the timeline and the command that
//! replays it.
use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;
use std::time::Instant;

use clap::Parser;

use crate::bus;
use crate::closings;
use crate::options::{Arguments, Swarm};
use crate::outcome::Outcome;
use crate::parallel::{self, Failed};
use crate::plans;
use crate::scenario::Scenario;
use crate::shrink;
use crate::whole;
use crate::world::timeline::Timeline;
use crate::world::{World, growth};

/// The program `simulations`.
pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.rules {
        orbweb::mutant::Rule::ALL.iter().for_each(|(_, name)| println!("{name}"));
        return ExitCode::SUCCESS;
    }
    let scenarios = match arguments.scenario {
        Some(scenario) => vec![scenario],
        None if arguments.whole || arguments.meta => Scenario::WHOLE.to_vec(),
        None => Scenario::CORES.to_vec(),
    };
    if let Err(unknown) = switch_off(arguments.without.as_deref()) {
        println!("{unknown}");
        return ExitCode::FAILURE;
    }
    if arguments.shrink {
        return told(shrink::shrink(&arguments));
    }
    if let Some(plan) = &arguments.plan {
        return told(plans::replay(plan, &arguments));
    }
    if let Some(depth) = arguments.plans {
        return told(plans::run_all(depth, &arguments));
    }
    if !arguments.scale.is_empty() {
        return told(scale(&arguments));
    }
    if scenarios.iter().all(|scenario| scenario.is_whole()) {
        return whole::run(&arguments, &scenarios);
    }
    if arguments.are_of_whole_nodes() {
        println!("nodes, clients, steps and reports are of whole nodes alone");
        return ExitCode::FAILURE;
    }
    let mut totals = Outcome::default();
    let runs = seeds(&arguments).flat_map(|seed| scenarios.iter().map(move |s| (seed, *s)));
    let run = |scenario, seed| {
        if arguments.seed.is_some() {
            println!("{}", title(scenario, seed));
        }
        run(scenario, seed, arguments.trace)
    };
    let threads = if arguments.seed.is_some() { 1 } else { parallel::all_cores() };
    if let Err(failed) = parallel::run_all(threads, runs, run, |outcome| totals.add(&outcome)) {
        let Failed { scenario, seed, why } = failed;
        println!("{why}");
        let course = format!("--scenario {scenario} --seed {seed} --trace");
        println!("replay: {}", command(&course, arguments.without.as_deref()));
        return ExitCode::FAILURE;
    }
    println!("{totals}");
    let missing = totals.unmet();
    if missing.is_empty() || arguments.scenario.is_some() || arguments.seed.is_some() {
        return ExitCode::SUCCESS;
    }
    println!("never happened in any run, so nothing was shown of it: {}", missing.join(", "));
    // Some faults are rare, and a busy machine gets through few runs in a given time.
    if arguments.minutes.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn told(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Prints what clusters of these sizes cost.
fn scale(arguments: &Arguments) -> anyhow::Result<()> {
    for nodes in &arguments.scale {
        let seed = arguments.seed.unwrap_or(arguments.from);
        println!("{}", crate::rosters::measure(*nodes, seed)?);
        println!("{}", growth::grow(*nodes, seed)?);
    }
    Ok(())
}

/// The seeds to run: those asked for, or random ones until the time is over.
pub(crate) fn seeds(arguments: &Arguments) -> Box<dyn Iterator<Item = u64> + Send> {
    if let Some(seed) = arguments.seed {
        return Box::new(std::iter::once(seed));
    }
    if let Some(minutes) = arguments.minutes {
        let first: u32 = rand::random();
        println!("random seeds from {first}");
        let began = Instant::now();
        let over = move |_: &u64| began.elapsed().as_secs_f64() / 60.0 < minutes;
        return Box::new((u64::from(first)..).take_while(over));
    }
    Box::new(arguments.from..arguments.from + arguments.seeds)
}

/// Switches off the rule of that name.
fn switch_off(name: Option<&str>) -> anyhow::Result<()> {
    let Some(name) = name else { return Ok(()) };
    let rules = orbweb::mutant::Rule::ALL;
    let names: Vec<&str> = rules.iter().map(|(_, name)| *name).collect();
    let Some((rule, _)) = rules.into_iter().find(|(_, known)| *known == name) else {
        anyhow::bail!("no rule is called {name:?}; there are {}", names.join(", "));
    };
    #[cfg(mutants)]
    orbweb::mutant::switch_off(rule);
    anyhow::ensure!(
        orbweb::mutant::without(rule),
        "switching rules off needs a build with RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc-mutants"
    );
    Ok(())
}

/// The command that runs this again in a build like this one. A build that can switch rules off also has some
/// other sizes.
pub(crate) fn command(arguments: &str, without: Option<&str>) -> String {
    let wrapper = match cfg!(mutants) {
        true => "RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc-mutants ",
        false => "",
    };
    let rule = without.map(|rule| format!(" --without {rule}")).unwrap_or_default();
    format!("{wrapper}cargo run --profile sim --bin simulations -- {arguments}{rule}")
}

/// The scenario, the seed, and what was drawn from it.
fn title(scenario: Scenario, seed: u64) -> String {
    match scenario {
        Scenario::Closings => format!("{scenario}, seed {seed}: {:?}", closings::Plan::draw(seed)),
        Scenario::Bus => format!("{scenario}, seed {seed}: {:?}", bus::BusPlan::draw(seed)),
        _ => format!("{scenario}, seed {seed}: {:?}", Swarm::draw(scenario, seed)),
    }
}

fn run(scenario: Scenario, seed: u64, trace: u8) -> anyhow::Result<Outcome> {
    let timeline = Timeline::new(trace);
    let verdict = panic::catch_unwind(AssertUnwindSafe(|| match scenario {
        Scenario::Closings => closings::run(seed, timeline.clone()),
        Scenario::Bus => bus::run(seed, timeline.clone()),
        _ => World::new(Swarm::draw(scenario, seed), seed, timeline.clone()).run(),
    }));
    verdict.unwrap_or_else(|_| Err(anyhow::anyhow!("it panicked"))).map_err(|broken| {
        anyhow::anyhow!("{}{}\n{broken:#}", timeline.end(), title(scenario, seed))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_traces(scenario: Scenario) {
        let first = run(scenario, 7, 0).expect("seed 7 passes");
        let second = run(scenario, 7, 0).expect("seed 7 passes");
        assert_eq!(first.fingerprint, second.fingerprint, "{scenario}");
        let other = run(scenario, 8, 0).expect("seed 8 passes");
        assert_ne!(first.fingerprint, other.fingerprint, "{scenario}");
    }

    #[test]
    fn one_seed_gives_one_trace() {
        Scenario::CORES.into_iter().filter(|it| *it != Scenario::Values).for_each(check_traces);
    }

    /// Its runs are the longest.
    #[test]
    fn one_seed_gives_one_trace_of_values() {
        check_traces(Scenario::Values);
    }
}
