//! Regression tests: plans that reproduce bugs that users have hit.

/// The name of each bug, and the plan that reproduces it.
const REGRESSIONS: &[(&str, &str)] = &[
    ("replicas_are_unreachable", "5 majority: pause ab 15s outside"),
    ("small_side_starts_empty", "5 serve: cut cd 15s both; +cut cd 15s both"),
    ("counter_restarts_while_its_replicas_pause", "4 serve disks: pause ab 15s outside"),
    ("merge_deletes_older_keys", "5 serve: cut ab 15s both; +cut ab 15s both; +cut ab 15s both"),
    ("clone_votes_for_its_original", "3 majority disks one-seed: clone a 15s both"),
    (
        "damaged_disk_counts_as_complete",
        "3 majority disks one-seed: heal 6s outside; kill abc 1s nobody; +damage a 1s nobody; +start ac 15s both",
    ),
    ("two_of_five_nodes_are_down", "5 majority: kill ac 15s outside"),
    ("lock_is_granted_twice", "5 majority: cut ab 15s both"),
    ("minority_restarts", "5 majority: cut cd 6s nobody; +crash cd 15s both"),
    (
        "restarted_node_makes_a_second_majority",
        "5 majority: cut de 15s nobody; +kill c 1s nobody; cut ab 15s both",
    ),
    ("deleted_value_comes_back", "3 majority: pause a 300s outside"),
    ("counter_goes_back", "3 majority: cut a 6s inside; +cut b 6s inside; cut b 15s nobody"),
    ("half_a_transaction_stays", "3 majority: cut a 15s both"),
    ("lone_node_serves_after_a_restart", "3 serve: restart c 6s nobody; cut a 15s nobody"),
    ("disks_come_back_late", "4 serve disks: kill ab 300s nobody"),
    ("substitute_commits_in_the_minority", "5 majority: cut ac 6s both"),
    ("lease_in_the_minority", "5 majority: cut ac 1s outside"),
    (
        "last_writes_vanish_when_the_older_disk_starts_first",
        "2 serve disks one-seed: stop a 15s late; +stop b 1s nobody; +start a 15s late",
    ),
    (
        "last_writes_vanish_after_crashes",
        "2 serve disks one-seed: kill b 15s late; +kill a 1s nobody; +start b 15s late",
    ),
    (
        "drain_hangs_while_its_only_peer_returns",
        "2 serve one-seed: kill b 1s nobody; +stop a 1s nobody; +start b 15s nobody",
    ),
    (
        "two_of_three_nodes_run_and_serve_nothing",
        "3 majority disks one-seed: stop a 15s late; +kill b 1s nobody; +start a 15s late",
    ),
    (
        "second_drained_node_does_not_count",
        "3 majority disks one-seed: stop bc 15s late; +start c 15s late; +replace c 15s late",
    ),
    (
        "node_that_finds_only_itself_ignores_majority",
        "3 majority one-seed: cut c 1s nobody; +crash c 15s both",
    ),
    (
        "node_drains_while_a_replacement_joins",
        "3 majority disks one-seed: replace c 1s outside; +stop a 15s late; +replace b 1s outside",
    ),
    (
        "new_node_takes_the_cluster_of_an_exited_one_for_empty",
        "2 serve disks one-seed: stop a 1s outside; +replace a 1s outside; +stop b 15s late",
    ),
    (
        "member_is_seen_briefly_after_a_restart",
        "3 serve disks: pause a 1s both; +damage ac 1s both; +kill b 6s inside; +damage bc 15s outside",
    ),
    (
        "new_node_restarts_before_it_has_found_its_cluster",
        "2 serve disks one-seed: replace b 1s outside; +kill a 1s outside; +kill b 1s outside; +start b 1s outside",
    ),
    ("crash_loop_drops_the_other_side", "5 serve disks: cut ac 15s outside; +loop ac 150s nobody"),
    (
        "deleted_value_returns_after_a_crash_loop",
        "3 serve disks: kill b 6s outside; +loop ac 150s nobody",
    ),
];

/// Runs each plan with this many seeds.
pub(crate) fn check(seeds: u64) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for (name, text) in REGRESSIONS {
        if let Err(error) = (0..seeds).try_for_each(|seed| check_plan(text, seed)) {
            failures.push(format!("{name}: {error}"));
        }
    }
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Runs a plan with one seed.
pub(crate) fn check_plan(text: &str, seed: u64) -> anyhow::Result<()> {
    let anomalies = super::run(&text.parse()?, seed, Default::default());
    anyhow::ensure!(anomalies.is_empty(), "--plan '{text}' --seed {seed}: {anomalies:?}");
    Ok(())
}
