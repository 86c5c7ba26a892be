//! Runs the state machines or whole nodes under a virtual clock and network, and checks their guarantees. A single-seed
//! run first prints the configuration derived from the seed. A failure prints the timeline and the command that replays
//! it.
use std::panic::{self, AssertUnwindSafe};
use std::process::ExitCode;

use clap::Parser;

use crate::options::{Arguments, runs};
use crate::parallel::{self, FailedRun};
use crate::replay::replay_command;
use crate::scenario::Scenario;
use crate::state_machines::config::RunConfig;
use crate::state_machines::outcome::Outcome;
use crate::state_machines::timeline::Timeline;
use crate::state_machines::{World, bus, client_backup, membership_cost, plans, scaling};
use crate::whole_nodes::{runner, shrink};

/// The rules of all crates.
const RULES: &[&[&str]] = &[
    orbweb_client::mutant::NAMES,
    orbweb_membership::mutant::NAMES,
    orbweb_delivery::mutant::NAMES,
    orbweb_ownership::mutant::NAMES,
    orbweb_protocol::mutant::NAMES,
    orbweb_wal::mutant::NAMES,
    orbweb_gateway::mutant::NAMES,
    orbweb_gatewayworker::mutant::NAMES,
];

/// The entry point of the `simulations` binary.
pub fn main() -> ExitCode {
    let args = Arguments::parse();
    if args.rules {
        for name in RULES.concat() {
            println!("{name}");
        }
        return ExitCode::SUCCESS;
    }
    let scenarios = match args.scenario {
        Some(scenario) => vec![scenario],
        None if args.whole || args.meta => Scenario::WHOLE_NODE.to_vec(),
        None => Scenario::STATE_MACHINE.to_vec(),
    };
    if let Err(unknown) = disable_rule(args.without.as_deref()) {
        println!("{unknown}");
        return ExitCode::FAILURE;
    }
    if args.shrink {
        return exit_code(shrink::shrink(&args));
    }
    if let Some(plan) = &args.plan {
        return exit_code(plans::replay(plan, &args.plan_options()));
    }
    if let Some(depth) = args.plans {
        return exit_code(plans::run_all(depth, &args.plan_options()));
    }
    if !args.scale.is_empty() {
        return exit_code(scale(&args));
    }
    if scenarios.iter().all(|scenario| scenario.is_whole_node()) {
        return runner::run(&args, &scenarios);
    }
    if args.has_whole_node_options() {
        println!("--nodes, --clients, --leave-out and --report apply only to whole-node scenarios");
        return ExitCode::FAILURE;
    }
    let mut totals = Outcome::default();
    let runs = runs(&args, &scenarios);
    let run = |scenario, seed| {
        if args.seed.is_some() {
            println!("{}", title(scenario, seed));
        }
        run(scenario, seed, args.trace)
    };
    let threads = if args.seed.is_some() { 1 } else { args.threads() };
    if let Err(failed) = parallel::run_all(threads, runs, run, |outcome| totals.add(&outcome)) {
        let FailedRun { scenario, seed, error } = failed;
        println!("{error}");
        let replay_args = format!("--scenario {scenario} --seed {seed} --trace");
        println!("replay: {}", replay_command(&replay_args, args.without.as_deref()));
        return ExitCode::FAILURE;
    }
    println!("{totals}");
    let missing = totals.missing_marks();
    if missing.is_empty() || args.scenario.is_some() || args.seed.is_some() {
        return ExitCode::SUCCESS;
    }
    println!("not covered by any run: {}", missing.join(", "));
    // Some faults are rare, and a busy machine completes few runs in a given time.
    if args.minutes.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Prints the cost of clusters of these sizes.
fn scale(args: &Arguments) -> anyhow::Result<()> {
    for nodes in &args.scale {
        let seed = args.seed.unwrap_or(args.from);
        println!("{}", membership_cost::measure(*nodes, seed)?);
        println!("{}", scaling::measure(*nodes, seed)?);
    }
    Ok(())
}

/// Disables the rule with this name.
fn disable_rule(name: Option<&str>) -> anyhow::Result<()> {
    let Some(name) = name else { return Ok(()) };
    let names = RULES.concat();
    anyhow::ensure!(
        names.contains(&name),
        "unknown rule {name:?}; expected one of {}",
        names.join(", ")
    );
    orbweb_protocol::mutant::disable(name);
    anyhow::ensure!(
        cfg!(mutants),
        "disabling rules needs a build with RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/rustc-mutants"
    );
    Ok(())
}

/// The scenario, the seed, and the configuration derived from it.
fn title(scenario: Scenario, seed: u64) -> String {
    match scenario {
        Scenario::Closings => {
            format!("{scenario}, seed {seed}: {:?}", client_backup::BackupConfig::from_seed(seed))
        }
        Scenario::Bus => format!("{scenario}, seed {seed}: {:?}", bus::BusConfig::from_seed(seed)),
        _ => format!("{scenario}, seed {seed}: {:?}", RunConfig::from_seed(scenario, seed)),
    }
}

fn run(scenario: Scenario, seed: u64, trace: u8) -> anyhow::Result<Outcome> {
    let timeline = Timeline::new(trace);
    let decision = panic::catch_unwind(AssertUnwindSafe(|| match scenario {
        Scenario::Closings => client_backup::run(seed, timeline.clone()),
        Scenario::Bus => bus::run(seed, timeline.clone()),
        _ => World::new(RunConfig::from_seed(scenario, seed), seed, timeline.clone()).run(),
    }));
    decision
        .unwrap_or_else(|_| Err(anyhow::anyhow!("the run panicked")))
        .map_err(|error| anyhow::anyhow!("{}{}\n{error:#}", timeline.tail(), title(scenario, seed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_determinism(scenario: Scenario) {
        let first = run(scenario, 7, 0).expect("seed 7 passes");
        let second = run(scenario, 7, 0).expect("seed 7 passes");
        assert_eq!(first.fingerprint, second.fingerprint, "{scenario}");
        let other = run(scenario, 8, 0).expect("seed 8 passes");
        assert_ne!(first.fingerprint, other.fingerprint, "{scenario}");
    }

    /// In both runs, a follower pulls the owner's table before the owner has merged the follower's.
    #[test]
    fn replicas_converge_after_both_sides_of_a_partition_served() {
        for seed in [700_167, 2_798_939_983] {
            run(Scenario::Values, seed, 0).expect("the replicas converge");
        }
    }

    /// Two of four members restart empty, after a fifth node has left that is still a seed.
    #[test]
    fn slots_resume_without_a_seed_that_has_left() {
        run(Scenario::Values, 533, 0).expect("all jobs are delivered");
    }

    /// Eight nodes are split in half for five minutes. A substitute follower then completes the other side's majority.
    #[test]
    fn a_registered_replica_keeps_its_values_through_a_long_partition() {
        run(Scenario::Values, 1_076_101_437, 0).expect("no acknowledged value is lost");
    }

    /// A node loses its claim while it pulls a table, and so refuses the table.
    #[test]
    fn refused_values_are_not_written_to_the_disk() {
        run(Scenario::Values, 485_150_368, 0).expect("the disk matches the memory");
    }

    /// A slot moves, and both new replicas pause at once. Its previous owner is stale, and does an unclean failover.
    #[test]
    fn a_previous_owner_does_not_count_as_up_to_date() {
        // A worker on the owner's node takes a backlog of jobs recursively, and unoptimised frames are large.
        let thread = std::thread::Builder::new().stack_size(64 << 20);
        let replay = thread.spawn(|| run(Scenario::Values, 1_075_486_725, 0).map(drop));
        let result = replay.expect("a thread").join().expect("no panic");
        result.expect("the slot needn't be linearizable");
    }

    /// A script never finishes, and the queries of workers are parked behind it.
    #[test]
    fn workers_get_their_jobs_after_a_parked_request_has_expired() {
        run(Scenario::Values, 3_456_857_631, 0).expect("all jobs are delivered");
    }

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        Scenario::STATE_MACHINE
            .into_iter()
            .filter(|it| *it != Scenario::Values)
            .for_each(check_determinism);
    }

    /// A separate test, because these runs are the longest.
    #[test]
    fn the_same_seed_gives_the_same_trace_for_values() {
        check_determinism(Scenario::Values);
    }
}
