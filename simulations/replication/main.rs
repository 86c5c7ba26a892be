//! Simulates the replication protocol alone, under a virtual clock and network. Its data is a list for one commit rule,
//! and a register for the other. So this is also the smallest complete application of the protocol.
//!
//! - [`list`] and [`register`] are the data. [`data`] describes them to the protocol, [`application`] handles its events,
//!   and [`requests`] serves clients.
//! - [`host`] is one node, with its [`gossip`]. [`world`] connects the nodes through a [`network`], as [`config`] says.
//! - [`faults`] disturbs them, [`checker`] checks what clients get, and [`votes`] what nodes confirm to each other.
#![expect(clippy::print_stdout, reason = "the report of a run goes to the terminal")]

mod application;
mod checker;
mod config;
mod data;
mod faults;
mod gossip;
mod host;
mod list;
mod network;
// Its crate would compile the state machines.
#[path = "../simulator/parallel.rs"]
#[expect(unreachable_pub, reason = "it is public in that crate")]
mod parallel;
mod register;
mod requests;
mod votes;
mod world;

use std::num::NonZero;
use std::thread::available_parallelism;

use anyhow::{Result, bail, ensure};
use clap::{Parser, ValueEnum};
use orbweb_replication::mutant::NAMES;

use config::Scenario;
use world::World;

#[derive(Parser)]
#[command(about = "Simulates the replication protocol alone")]
struct Options {
    /// Runs only this scenario.
    #[arg(long)]
    scenario: Option<Scenario>,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// The number of seeds for each scenario.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// Runs only this seed, and prints each message.
    #[arg(long, requires = "scenario")]
    seed: Option<u64>,
    /// Disables one rule of the protocol.
    #[arg(long, value_name = "RULE")]
    without: Option<String>,
    /// Lists those rules.
    #[arg(long)]
    rules: bool,
    /// The default is one for each core.
    #[arg(long)]
    threads: Option<NonZero<usize>>,
}

fn main() -> Result<()> {
    let options = Options::parse();
    if options.rules {
        println!("{}", NAMES.join("\n"));
        return Ok(());
    }

    if let Some(rule) = &options.without {
        ensure!(
            cfg!(mutants),
            "this build can't disable rules; `.ci/sim replication` makes one that can"
        );
        ensure!(NAMES.contains(&rule.as_str()), "no rule is named '{rule}'; --rules lists them");
        orbweb_primitives::mutant::disable(rule);
    }

    match options.scenario.zip(options.seed) {
        Some((scenario, seed)) => World::new(scenario, seed, true).run().map(drop),
        None => run_seeds(&options),
    }
}

fn run_seeds(options: &Options) -> Result<()> {
    let scenarios =
        options.scenario.as_ref().map_or(Scenario::value_variants(), std::slice::from_ref);
    let seeds = options.from..options.from.saturating_add(options.seeds);
    let runs = seeds.flat_map(|seed| scenarios.iter().map(move |scenario| (seed, *scenario)));
    let threads = options.threads.map_or_else(available_parallelism, Ok)?.get();

    let (mut passed, mut responses) = (0, 0);
    let run = |scenario, seed| World::new(scenario, seed, false).run();
    let result = parallel::run_all(threads, runs, run, |count| {
        passed += 1;
        responses += count;
    });

    if let Err(parallel::FailedRun { scenario, seed, error }) = result {
        let name = scenario.to_possible_value().expect("each scenario has a name");
        let without =
            options.without.as_ref().map(|rule| format!(" --without {rule}")).unwrap_or_default();
        bail!(
            "{error}\nreplay: .ci/sim replication --scenario {} --seed {seed}{without}",
            name.get_name()
        );
    }
    println!("{passed} runs passed, with {responses} responses");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_scenario_passes_and_repeats_exactly() {
        for scenario in Scenario::value_variants() {
            let run = || World::new(*scenario, 1, false).run().expect("no invariant is violated");
            let responses = run();
            assert!(responses > 100, "{scenario:?} has only {responses} responses");
            assert_eq!(run(), responses, "{scenario:?}");
        }
    }

    #[test]
    fn a_restarted_node_keeps_the_replicas_that_its_earlier_run_has_registered() {
        World::new(Scenario::SplitBrain, 1_019_583_599, false).run().expect("no write is lost");
    }

    #[test]
    fn the_members_that_remain_after_a_removal_learn_the_latest_replica_sets() {
        World::new(Scenario::Majority, 298_483_309, false).run().expect("no write is lost");
    }
}
