//! Runs the state machines of a cluster under a virtual clock and network, and checks their guarantees. Of Orbweb's
//! crates, it depends only on `src/core`, so it is ready soon after an edit there.
//!
//! - `options` is the command line, and `scenario` names the scenarios.
//! - `world` is one run: its nodes, faults and workloads.
//! - `regressions` repeats the runs that have shown a bug.
//! - `checkers` has one file for each guarantee, and `channel_clients` is the record that many of them read.
#![expect(clippy::print_stdout, reason = "the report of a run goes to the terminal")]

mod channel_clients;
mod checkers;
mod options;
mod regressions;
mod scenario;
mod world;

use clap::Parser as _;
use rustfs_mimalloc::MiMalloc as Allocator;
use simulator::runner::Runner;

use options::Arguments;
use scenario::Scenario;
use world::config::RunConfig;
use world::{World, plans, scaling};

/// The same allocator as in `orbweb`. With the C library's, a run spends a quarter of its time allocating.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const PROGRAM: &str = "state-machines";
const RULES: &[&[&str]] = &[
    orbweb_delivery::mutant::NAMES,
    orbweb_slots::mutant::NAMES,
    orbweb_members::mutant::NAMES,
    orbweb_streams::mutant::NAMES,
    orbweb_users::mutant::NAMES,
    orbweb_values::mutant::NAMES,
    orbweb_replication::mutant::NAMES,
    orbweb_protocol::mutant::NAMES,
    orbweb_wal::mutant::NAMES,
];
const RUNNER: Runner<Scenario> = Runner {
    program: PROGRAM,
    scenarios: &[
        Scenario::Moves,
        Scenario::Crashes,
        Scenario::Storms,
        Scenario::Chaos,
        Scenario::Blackouts,
        Scenario::Values,
    ],
    required_marks: scenario::REQUIRED_MARKS,
    describe: |scenario, seed| format!("{:?}", RunConfig::from_seed(scenario, seed)),
    simulate: |scenario, seed, timeline| {
        World::new(RunConfig::from_seed(scenario, seed), seed, timeline).run()
    },
};

fn main() -> anyhow::Result<()> {
    let args = Arguments::parse();
    args.run.disable_rule(RULES)?;

    if args.rules {
        println!("{}", RULES.concat().join("\n"));
    } else if args.regressions {
        regressions::run()?;
    } else if let Some(plan) = &args.plan {
        plans::replay(plan, &args.plan_options())?;
    } else if let Some(depth) = args.plans {
        plans::run_all(depth, &args.plan_options())?;
    } else if !args.scale.is_empty() {
        for nodes in args.scale {
            println!("{}", scaling::measure(nodes, args.run.seed.unwrap_or(args.run.from))?);
        }
    } else {
        RUNNER.run_all(args.scenario, &args.run)?;
    }
    Ok(())
}
