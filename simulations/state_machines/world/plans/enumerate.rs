//! Indexes all plans of one length for a cluster, so that they can be run in order or sampled evenly.
use clap::ValueEnum as _;

use super::plan::{ClusterSpec, Fault, Plan, Step, Writers};

/// The step durations end just after failure detection, after the timeouts for missing nodes, after the stable
/// membership has changed, and after tombstones have expired.
const WAITS_MS: [u64; 4] = [1_000, 6_000, 15_000, 300_000];
/// Faults affect only the first roles. Later roles have no replica, and behave like the last of these.
const ROLES_MAX: usize = 4;
/// The distance between the indices of sampled plans. It is prime, so they don't repeat.
const STRIDE: u128 = (1 << 61) - 1;

/// The cluster configurations for which plans are generated.
pub(super) fn clusters() -> impl Iterator<Item = ClusterSpec> {
    let settings = [(true, false), (false, false), (true, true), (false, true)];
    let both = |(majority, disks)| {
        [3, 5].map(|nodes| ClusterSpec { nodes, majority, disks, one_seed: majority && nodes == 3 })
    };
    settings.into_iter().flat_map(both)
}

/// All plans of one length for a cluster.
pub(super) struct PlanSpace {
    cluster: ClusterSpec,
    /// The choices for each step.
    choices: Vec<Vec<Step>>,
}

impl PlanSpace {
    pub(super) fn new(cluster: ClusterSpec, length: usize) -> Self {
        Self { cluster, choices: (0..length).map(|step| steps(cluster, step == 0)).collect() }
    }

    pub(super) fn count(&self) -> u128 {
        self.choices.iter().map(|steps| steps.len() as u128).product()
    }

    /// Returns at most `max` distinct plans. Each `round` returns the next sample.
    pub(super) fn sample(&self, max: u64, round: u64) -> impl Iterator<Item = Plan> {
        let count = self.count();
        sample_indices(count, max, round).map(move |index| self.plan(index))
    }

    fn plan(&self, mut index: u128) -> Plan {
        let steps = self.choices.iter().map(|steps| {
            let choice = index % steps.len() as u128;
            index /= steps.len() as u128;
            steps[choice as usize].clone()
        });
        Plan { cluster: self.cluster, steps: steps.collect() }
    }
}

/// Returns at most `max` distinct indices below `count`. Each `round` returns the next sample.
pub(super) fn sample_indices(count: u128, max: u64, round: u64) -> impl Iterator<Item = u128> {
    let first = u128::from(round) * u128::from(max);
    let indices = first..first + count.min(max.into());
    indices.map(move |index| (index % count).wrapping_mul(STRIDE) % count)
}

/// All possible steps.
fn steps(cluster: ClusterSpec, is_first: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    for (overlaps, fault, roles) in faults(cluster, is_first) {
        for wait_ms in WAITS_MS {
            let step = |writers| Step { overlaps, fault, roles: roles.clone(), wait_ms, writers };
            steps.extend(
                [Writers::Nobody, Writers::Inside, Writers::Outside, Writers::Both].map(step),
            );
        }
    }
    steps
}

fn faults(cluster: ClusterSpec, is_first: bool) -> Vec<(bool, Fault, Vec<usize>)> {
    let roles = cluster.nodes.min(ROLES_MAX);
    let pairs = (0..roles).flat_map(|second| (0..second).map(move |first| vec![first, second]));
    let sets: Vec<Vec<usize>> = (0..roles).map(|role| vec![role]).chain(pairs).collect();
    let mut faults = if is_first { vec![] } else { vec![(false, Fault::Heal, vec![])] };
    for &fault in Fault::value_variants() {
        let is_applicable = |roles: &&Vec<usize>| match fault {
            // Cutting off more nodes is the same as cutting off the others.
            Fault::Cut => 2 * roles.len() < cluster.nodes,
            Fault::Isolate => roles.len() > 1,
            Fault::Pause | Fault::Kill | Fault::Crash => true,
            Fault::Wipe | Fault::Damage => cluster.disks,
            Fault::Clone => {
                is_first && cluster.disks && cluster.majority && 2 * roles.len() < cluster.nodes
            }
            Fault::Restart => roles.len() == 1,
            // `lifecycle.rs` enumerates the first three. A crash loop takes too long for a sample of plans.
            Fault::Stop | Fault::Start | Fault::Replace | Fault::Heal | Fault::Loop => false,
        };
        for roles in sets.iter().filter(is_applicable) {
            faults.push((false, fault, roles.clone()));
            faults.extend((!is_first).then(|| (true, fault, roles.clone())));
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn successive_samples_cover_each_plan_once() {
        let space = PlanSpace::new(
            ClusterSpec { nodes: 3, majority: true, disks: false, one_seed: false },
            1,
        );
        assert_eq!(space.count(), 27 * 4 * 4);
        let plans = (0..4).flat_map(|round| space.sample(27 * 4, round));
        let plans: BTreeSet<String> = plans.map(|plan| plan.to_string()).collect();
        assert_eq!(plans.len() as u128, space.count());
    }
}
