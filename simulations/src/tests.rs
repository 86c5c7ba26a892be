//! Runs a few fixed seeds of the whole-node simulation; `.ci/sim` runs all scenarios. Each run needs its own process.
//! Only on Linux is all entropy of that process derived from the seed.
#![cfg(target_os = "linux")]
use std::process::{self, Command, ExitCode};
use std::{env, thread};

use clap::Parser as _;

use crate::options::Arguments;
use crate::whole_nodes::runner;

/// The environment variable in which a child process gets the command line of its run.
const COMMAND_LINE: &str = "SIMULATION_COMMAND_LINE";

/// Runs a small cluster, because this build isn't optimised. Returns the fingerprint of the run. The process of the
/// run executes the calling test again, and ends in this function.
fn run(scenario: &str, seed: u64) -> String {
    if let Ok(line) = env::var(COMMAND_LINE) {
        let args = Arguments::parse_from(line.split(' '));
        let has_failed = runner::run(&args, args.scenario.as_slice()) != ExitCode::SUCCESS;
        process::exit(has_failed.into());
    }

    let line = format!("simulations --scenario {scenario} --seed {seed} --nodes 3 --clients 6");
    let output = Command::new(env::current_exe().expect("the path of this test"))
        .args(["--nocapture", "--exact", thread::current().name().expect("the name of the test")])
        .env(COMMAND_LINE, line)
        .output()
        .expect("the test starts");

    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    assert!(output.status.success(), "{stdout}{stderr}");
    let (_, fingerprint) = stdout.rsplit_once("fingerprint ").expect("the result of the run");
    fingerprint.trim().to_owned()
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let first = run("smoke", 1);
    assert_eq!(first, run("smoke", 1));
    assert_ne!(first, run("smoke", 2));
}

#[test]
fn the_guarantees_hold_when_owners_are_killed() {
    run("kill_owner", 5);
}

#[test]
fn the_guarantees_hold_in_a_rolling_restart() {
    run("rolling_restart", 6);
}

#[test]
fn the_guarantees_hold_when_a_node_is_isolated() {
    run("isolate_one", 7);
}
