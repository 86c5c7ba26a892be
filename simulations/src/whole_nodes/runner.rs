//! Runs whole-node scenarios: one seed in this process, many seeds in a process each, or one seed twice to check
//! determinism.
use std::process::ExitCode;

use super::run;
use super::run_spec::RunSpec;
use crate::options::Arguments;
use crate::scenario::Scenario;
use simulator::parallel::{self, FailedRun};

/// The seed that is run twice.
const META_SEED: u64 = 1;

pub(crate) fn run(args: &Arguments, scenarios: &[Scenario]) -> ExitCode {
    let without = args.run.without.as_deref();
    let mut runs = 0_u64;
    let all = match args.run.seed {
        None if args.meta => Box::new(scenarios.iter().map(|scenario| (META_SEED, *scenario))),
        _ => args.run.runs(scenarios),
    };
    let spec = |scenario, seed| RunSpec::new(scenario, seed, args);
    let run = |scenario, seed| {
        let spec = spec(scenario, seed);
        match args.run.seed {
            _ if args.meta => run::check_determinism(&spec, without),
            Some(_) => run::in_process(&spec, args),
            None => run::in_subprocess(&spec, without).map(|line| println!("{line}")),
        }
    };
    let threads = if args.run.seed.is_some() { 1 } else { args.run.threads() };
    if let Err(failed) = parallel::run_all(threads, all, run, |()| runs += 1) {
        let FailedRun { scenario, seed, error } = failed;
        println!("{error:#}");
        let replay_flag = if args.meta { "--meta" } else { "--trace" };
        println!(
            "{}{} {replay_flag}",
            run::REPLAY_PREFIX,
            spec(scenario, seed).replay_command(without)
        );
        return ExitCode::FAILURE;
    }
    if args.run.seed.is_none() {
        println!("{runs} whole-node runs passed");
    }
    ExitCode::SUCCESS
}
