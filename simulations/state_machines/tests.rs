//! Seeds that have shown a bug, and the check for determinism.
use super::{RUNNER, Scenario};

/// In both runs, a follower pulls the owner's table before the owner has merged the follower's.
#[test]
fn replicas_converge_after_both_sides_of_a_partition_served() {
    for seed in [700_167, 2_798_939_983] {
        RUNNER.run(Scenario::Values, seed, 0).expect("the replicas converge");
    }
}

/// Two of four members restart empty, after a fifth node has left that is still a seed.
#[test]
fn slots_resume_without_a_seed_that_has_left() {
    RUNNER.run(Scenario::Values, 533, 0).expect("all jobs are delivered");
}

/// Eight nodes are split in half for five minutes. A substitute follower then completes the other side's majority.
#[test]
fn a_registered_replica_keeps_its_values_through_a_long_partition() {
    RUNNER.run(Scenario::Values, 1_076_101_437, 0).expect("no acknowledged value is lost");
}

/// A node loses its claim while it pulls a table, and so refuses the table.
#[test]
fn refused_values_are_not_written_to_the_disk() {
    RUNNER.run(Scenario::Values, 485_150_368, 0).expect("the disk matches the memory");
}

/// A slot moves, and both new replicas pause at once. Its previous owner is stale, and does an unclean failover.
#[test]
fn a_previous_owner_does_not_count_as_up_to_date() {
    // A worker on the owner's node takes a backlog of jobs recursively, and unoptimised frames are large.
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    let replay = thread.spawn(|| RUNNER.run(Scenario::Values, 1_075_486_725, 0).map(drop));
    let result = replay.expect("a thread").join().expect("no panic");
    result.expect("the slot needn't be linearizable");
}

/// A script never finishes, and the queries of workers are parked behind it.
#[test]
fn workers_get_their_jobs_after_a_parked_request_has_expired() {
    RUNNER.run(Scenario::Values, 3_456_857_631, 0).expect("all jobs are delivered");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for scenario in RUNNER.scenarios.iter().filter(|it| **it != Scenario::Values) {
        RUNNER.assert_deterministic(*scenario);
    }
}

/// A separate test, because these runs are the longest.
#[test]
fn the_same_seed_gives_the_same_trace_for_values() {
    RUNNER.assert_deterministic(Scenario::Values);
}
