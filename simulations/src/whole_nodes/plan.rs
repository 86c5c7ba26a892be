//! The fault plan of the `swarm` scenario. Each step is a fault with a start time, a target and a duration. The plan is
//! plain data, generated from the seed. A step keeps its number when others are skipped.
mod fault;
mod generate;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::harness::setup::Setup;
pub(crate) use fault::{FaultClass, PlannedFault};

/// One fault of a plan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Step {
    /// Its index in the plan as generated.
    pub(crate) number: usize,
    /// A round starts with a healthy cluster, and ends with all its faults undone.
    pub(crate) round: usize,
    /// The start time, in milliseconds since the start of its round.
    pub(crate) at_ms: u64,
    pub(crate) duration_ms: u64,
    pub(crate) fault: PlannedFault,
}

impl Step {
    pub(crate) fn end_ms(&self) -> u64 {
        self.at_ms + self.duration_ms
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, round, at_ms, duration_ms, fault } = self;
        write!(f, "{number:>2}: round {round}, at {at_ms} ms for {duration_ms} ms: {fault}")
    }
}

/// A list of faults, grouped into rounds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Plan {
    pub(crate) steps: Vec<Step>,
}

impl Plan {
    /// Generates the plan for a seed and its setup.
    pub(crate) fn generate(seed: u64, setup: &Setup) -> Self {
        Self { steps: generate::steps(seed, setup) }
    }

    /// The plan without the given steps.
    pub(crate) fn without(mut self, skipped: &BTreeSet<usize>) -> Self {
        self.steps.retain(|step| !skipped.contains(&step.number));
        self
    }

    /// The plan with only the steps that apply to a cluster of this size.
    pub(crate) fn restricted_to(mut self, nodes: usize) -> Self {
        self.steps.retain_mut(|step| step.fault.restrict_to(nodes));
        self
    }

    /// The steps of each round, ordered by start time.
    pub(crate) fn rounds(&self) -> Vec<Vec<&Step>> {
        let mut rounds: BTreeMap<usize, Vec<&Step>> = BTreeMap::new();
        for step in &self.steps {
            rounds.entry(step.round).or_default().push(step);
        }
        rounds.into_values().collect()
    }

    /// Whether the plan has a disk fault, or a fault that nodes survive only with disks.
    pub(crate) fn needs_disks(&self) -> bool {
        let disk_classes = [FaultClass::PowerLoss, FaultClass::Disk];
        self.steps.iter().any(|step| disk_classes.contains(&step.fault.class()))
    }

    /// Whether a disk is destroyed in the moment in which all nodes lose power.
    pub(crate) fn destroys_disk(&self) -> bool {
        let mut faults = self.steps.iter().map(|step| &step.fault);
        faults.any(|fault| matches!(fault, PlannedFault::PowerLoss { damaged: Some(_) }))
    }

    /// Whether two sides of a partition may serve independently.
    pub(crate) fn may_partition(&self, nodes: usize) -> bool {
        self.rounds().iter().any(|round| may_partition(round, nodes))
    }
}

/// Whether a round may partition a cluster of this size: either one step isolates some nodes, or all steps together
/// leave a node with links to fewer than half of the others.
pub(crate) fn may_partition(round: &[&Step], nodes: usize) -> bool {
    let faults = || round.iter().map(|step| &step.fault);
    let others = nodes.saturating_sub(1 + faults().filter(|fault| fault.loses_node()).count());
    let blocked_links = |node: usize| {
        let links: BTreeSet<_> = faults().filter_map(PlannedFault::flapping_link).collect();
        links.into_iter().filter(|link| link.from == node || link.to == node).count()
    };
    faults().any(PlannedFault::isolates_nodes)
        || (0..nodes).any(|node| 2 * blocked_links(node) > others)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(faults: impl IntoIterator<Item = PlannedFault>) -> Plan {
        let step = |(number, fault)| Step { number, round: 0, at_ms: 0, duration_ms: 1, fault };
        Plan { steps: faults.into_iter().enumerate().map(step).collect() }
    }

    fn flap(one: usize, other: usize) -> PlannedFault {
        PlannedFault::Flap { one, other, interval_ms: 100 }
    }

    #[test]
    fn a_node_that_keeps_half_of_its_links_is_not_partitioned() {
        assert!(!round([flap(0, 1), flap(2, 3), PlannedFault::Kill(4)]).may_partition(5));
        assert!(!round([flap(0, 1), flap(0, 1), flap(0, 2)]).may_partition(5));
        assert!(round([flap(0, 1), flap(2, 0), PlannedFault::Kill(4)]).may_partition(5));
        assert!(round([flap(0, 1), PlannedFault::Kill(2)]).may_partition(3));
        assert!(round([PlannedFault::Stall(3)]).may_partition(5));
    }

    #[test]
    fn skipping_steps_keeps_the_numbers_of_the_others() {
        let plan = round([PlannedFault::Kill(0), flap(1, 4), PlannedFault::Drain(2)]);
        let numbers = |plan: Plan| plan.steps.iter().map(|s| s.number).collect::<Vec<_>>();
        assert_eq!(numbers(plan.clone().without(&BTreeSet::from([0]))), [1, 2]);
        assert_eq!(numbers(plan.restricted_to(4)), [0, 2]);
    }

    #[test]
    fn every_round_loses_fewer_nodes_than_the_replication_factor() {
        for seed in 0..200 {
            let setup = Setup::generate(seed);
            let plan = Plan::generate(seed, &setup);
            assert_eq!(plan, Plan::generate(seed, &setup));
            assert!(plan.steps.iter().enumerate().all(|(index, step)| step.number == index));
            for round in plan.rounds() {
                let node_losses = round.iter().filter(|step| step.fault.loses_node());
                assert!(node_losses.count() < usize::from(setup.copies), "seed {seed}: {round:?}");
            }
        }
    }
}
