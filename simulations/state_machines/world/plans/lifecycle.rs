//! Lists the *lifecycle plans*: every order in which two or three nodes crash, drain, start and are replaced.
use super::plan::{ClusterSpec, Fault, Plan, Step, Writers};

/// A step ends while nodes still detect its fault or drain, or after all their timers have expired.
const WAITS: [(u64, Writers); 2] = [(1_000, Writers::Outside), (15_000, Writers::Late)];
/// Longer plans are too many to list.
pub(super) const STEPS_MAX: usize = 4;

/// The cluster configurations for which plans are listed.
pub(super) fn clusters() -> impl Iterator<Item = ClusterSpec> {
    let settings = [(true, false), (false, false), (true, true), (false, true)];
    let both = |(majority, disks)| {
        [2, 3].map(|nodes| ClusterSpec { nodes, majority, disks, one_seed: true })
    };
    settings.into_iter().flat_map(both)
}

/// All plans of this length.
pub(super) fn plans(cluster: ClusterSpec, length: usize) -> Vec<Plan> {
    let extend = |plans: Vec<Plan>, _| plans.iter().flat_map(extensions).collect();
    (0..length).fold(vec![Plan { cluster, steps: Vec::new() }], extend)
}

/// The plans that have one more step.
fn extensions(plan: &Plan) -> Vec<Plan> {
    let mut plans = Vec::new();
    for role in 0..plan.cluster.nodes {
        let last = plan.steps.iter().rfind(|step| step.roles == [role]);
        let faults: &[Fault] = match last.map(|step| step.fault) {
            Some(Fault::Kill | Fault::Stop) => &[Fault::Start, Fault::Replace],
            _ => &[Fault::Kill, Fault::Stop, Fault::Replace],
        };
        for &fault in faults {
            for (wait_ms, writers) in WAITS {
                let overlaps = !plan.steps.is_empty();
                let step = Step { overlaps, fault, roles: vec![role], wait_ms, writers };
                plans.push(Plan { steps: [&plan.steps[..], &[step]].concat(), ..*plan });
            }
        }
    }
    plans
}
