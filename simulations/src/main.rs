//! Runs Orbweb's nodes under injected faults, and checks their guarantees. `simulations/state_machines` does that for
//! their core alone.
//!
//! The modules, in reading order:
//!
//! - `options` is the command line, and `scenario` names the scenarios.
//! - `whole_nodes` runs whole nodes, and `components` single parts of them. Both use a virtual clock.
//! - `processes` is the subcommand `chaos`: real processes of `orbweb`.
//! - `value_clients` has the Redis clients that whole nodes and real processes share.
//! - `checkers` has one file for each guarantee.
//! - `harness` has the records that the checkers read, and the clients and parameters that whole nodes and real
//!   processes share.
#![expect(clippy::print_stdout, reason = "the report of a run goes to the terminal")]

mod checkers;
mod components;
mod harness;
mod options;
mod processes;
mod scenario;
#[cfg(test)]
mod tests;
mod value_clients;
mod whole_nodes;

use std::process::ExitCode;

use anyhow::ensure;
use clap::Parser as _;
use orbweb::node::allocator::Allocator;

use components::membership_cost;
use options::{Arguments, Command};
use scenario::Scenario;
use whole_nodes::{frozen, runner, shrink};

/// The same allocator as in `orbweb`. With the C library's, a run spends a quarter of its time allocating.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

const PROGRAM: &str = "simulations";
/// The rules of all crates.
const RULES: &[&[&str]] = &[
    orbweb_client::mutant::NAMES,
    orbweb_membership::mutant::NAMES,
    orbweb_delivery::mutant::NAMES,
    orbweb_slots::mutant::NAMES,
    orbweb_members::mutant::NAMES,
    orbweb_streams::mutant::NAMES,
    orbweb_users::mutant::NAMES,
    orbweb_values::mutant::NAMES,
    orbweb_replication::mutant::NAMES,
    orbweb_protocol::mutant::NAMES,
    orbweb_wal::mutant::NAMES,
    orbweb_gateway::mutant::NAMES,
    orbweb_gatewayworker::mutant::NAMES,
];

fn main() -> anyhow::Result<ExitCode> {
    let args = Arguments::parse();
    args.run.disable_rule(RULES)?;

    if let Some(Command::Chaos(chaos)) = &args.command {
        return processes::run(chaos);
    } else if let Some(Command::Frozen { workload }) = args.command {
        frozen::run(workload)?;
    } else if args.rules {
        println!("{}", RULES.concat().join("\n"));
    } else if args.shrink {
        shrink::shrink(&args)?;
    } else if !args.scale.is_empty() {
        for nodes in args.scale {
            println!(
                "{}",
                membership_cost::measure(nodes, args.run.seed.unwrap_or(args.run.from))?
            );
        }
    } else if args.scenario.is_some_and(Scenario::is_whole_node) {
        return Ok(runner::run(&args, args.scenario.as_slice()));
    } else if args.scenario.is_none() && (args.whole || args.meta) {
        return Ok(runner::run(&args, &Scenario::WHOLE_NODE));
    } else {
        ensure!(
            !args.has_whole_node_options(),
            "--nodes, --clients, --leave-out and --report apply only to whole-node scenarios"
        );
        components::RUNNER.run_all(args.scenario, &args.run)?;
    }
    Ok(ExitCode::SUCCESS)
}
