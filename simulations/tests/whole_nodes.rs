//! Runs a few fixed seeds of the whole-node simulation; `.ci/sim` runs all scenarios. Each run needs its own process.
//! Only on Linux is all entropy of that process derived from the seed.
#![cfg(target_os = "linux")]
use std::path::PathBuf;
use std::process::Command;

/// The example `simulations`. Cargo has no variable for the path of an example.
fn program() -> PathBuf {
    let test = std::env::current_exe().expect("the path of this test");
    test.ancestors().nth(2).expect("a target directory").join("examples/simulations")
}

/// Runs a small cluster, because this build isn't optimised. Returns the fingerprint of the run.
fn run(scenario: &str, seed: u64) -> String {
    let output = Command::new(program())
        .args(["--scenario", scenario, "--seed", &seed.to_string()])
        .args(["--nodes", "3", "--clients", "6"])
        .output()
        .expect("`cargo test` builds the examples; with `--test`, add `--examples`");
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
