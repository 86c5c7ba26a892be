//! `--regressions`: the seeds and plans that have shown a bug, and the check for determinism. They simulate hours, so
//! `.ci/sim fixed` runs them optimised, and `cargo test` only runs the short ones.
use anyhow::Context as _;

use orbweb_slots::disk::SyncPolicy;
use simulator::timeline::Timeline;

use crate::world::config::RunConfig;
use crate::world::{World, plans, scaling};
use crate::{RUNNER, Scenario};

/// Seeds of the scenario `values`.
const SEEDS: &[u64] = &[
    // In both runs, a follower pulls the owner's table before the owner has merged the follower's.
    700_167,
    2_798_939_983,
    // Two of four members restart empty, after a fifth node has left that is still a seed.
    533,
    // Eight nodes are split in half for five minutes. A substitute follower then completes the other side's majority.
    1_076_101_437,
    // A node loses its claim while it pulls a table, and so refuses the table.
    485_150_368,
    // A slot moves, and both new replicas pause at once. Its previous owner is stale, and does an unclean failover.
    1_075_486_725,
    // A script never finishes, and the queries of workers are parked behind it.
    3_456_857_631,
    // Two members return with an old claim, whose promises then are a majority of the new members.
    3_210_364_477,
    // An owner leaves just after a split brain, and its successor has a large table that has diverged.
    303,
    // Two owners merge the same tables, and only one of them still has a tombstone.
    831,
    // After a long partition, a queue drains slowly behind the scripts of its slot.
    2_850_736_541,
    // A node resumes in a minority, with responses that the majority has sent before the partition.
    3_176_878_639,
    // An owner leaves just after a split brain, and its successor's follower has a small table that has diverged.
    2_452_968_767,
    // A replica catches up with changes that are seconds old, and then loses power.
    632,
    // Two isolated nodes find each other at the moment when all others pause.
    829,
    // A learner hears of commits before it has the table. It claims the slot, and pulls from a replaced owner first.
    3_660_230_093,
    // Two of four nodes restart, and are cut off when they have got the replica sets of only one other owner.
    4_238_349_365,
    // Three of six nodes complete a claim, and are then split again. The former owner's side goes on alone.
    1_331_443_781,
    // A leaving follower is still the only other replica when it is cut off with the owner.
    2_272_542_175,
];
/// Seeds of the other scenarios.
const OTHER_SEEDS: &[(Scenario, u64)] = &[
    // A follower without a snapshot takes over, and has publications that its subscribers have already got.
    (Scenario::Chaos, 4_068_668_796),
    (Scenario::Chaos, 158_573_280),
    // A replica returns to a continuation with an earlier part of its beginning.
    (Scenario::Chaos, 3_740_168_907),
    // A history is removed after a power loss, while the only disk with its last publication is away.
    (Scenario::Blackouts, 3_152_635_247),
];
/// Plans that have shown a bug with one seed only.
const SEEDED_PLANS: &[(&str, u64)] = &[
    // Two sides begin to serve at the same moment.
    ("3 serve disks: kill a 15s nobody; isolate bc 1s inside; isolate ac 6s both", 16_864),
    // A node leaves just after it has won a slot, and its successor dies.
    ("3 serve one-seed: replace a 1s outside; +stop b 1s outside; +kill a 15s late", 13_123),
];
/// The number of seeds per plan. The seed decides when nodes detect a fault.
const PLAN_SEEDS: u64 = 8;

pub(crate) fn run() -> anyhow::Result<()> {
    for scenario in RUNNER.scenarios {
        RUNNER.assert_deterministic(*scenario);
    }
    for seed in SEEDS {
        RUNNER
            .run(Scenario::Values, *seed, 0)
            .with_context(|| format!("--scenario values --seed {seed}"))?;

        // A wait for disks moves the events of a run, and these bugs have shown without it.
        let config = RunConfig::from_seed(Scenario::Values, *seed);
        if config.scenario != Scenario::Blackouts && config.sync_policy != SyncPolicy::Periodic {
            let config = RunConfig { sync_policy: SyncPolicy::Periodic, ..config };
            World::new(config, *seed, Timeline::default())
                .run()
                .with_context(|| format!("values, seed {seed}, without disks"))?;
        }
    }
    for (scenario, seed) in OTHER_SEEDS {
        RUNNER.run(*scenario, *seed, 0).with_context(|| format!("{scenario:?}, seed {seed}"))?;
    }
    plans::regressions::check(PLAN_SEEDS)?;
    for (plan, seed) in SEEDED_PLANS {
        plans::regressions::check_plan(plan, *seed)?;
    }
    scaling::check_frames_per_publication()?;

    println!("all regressions passed, and each scenario is deterministic");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_trace() {
        RUNNER.assert_deterministic(Scenario::Chaos);
    }

    #[test]
    fn each_scenario_passes_a_seed() {
        for scenario in RUNNER.scenarios {
            RUNNER.run(*scenario, 7, 0).unwrap();
        }
    }

    #[test]
    fn regression_plans_show_no_anomaly() {
        plans::regressions::check(1).unwrap();
    }
}
