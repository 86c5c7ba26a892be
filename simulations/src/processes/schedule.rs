//! The fault schedule, which depends only on the seed. Every class occurs once before any class repeats.
use clap::ValueEnum as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng, SeedableRng};

use super::fault::{ConcurrentFault, DelayedFault, Fault, FaultClass, RoundFaults};
use crate::harness::conditions::Direction;
use crate::harness::starvation::Overload;

/// How long clients publish undisturbed before a fault.
const TRAFFIC_MS: (u64, u64) = (500, 3_000);
/// The minimum duration of a fault.
const FAULT_MS_MIN: u64 = 300;
/// The maximum duration of a fault, if clients may be offline for that long.
const FAULT_MS_MAX: u64 = 6_000;
/// The range of packet loss, in percent.
const LOSS_PERCENT: (u64, u64) = (1, 20);
/// The share of the time in which a starved node may run, in percent.
const CPU_SHARE_PERCENT: (u64, u64) = (10, 40);
/// The range of the longest wait for the CPU, when all nodes are starved.
const OVERLOAD_WAIT_MS: (u64, u64) = (200, 1_200);
/// The fraction of kills after which the nodes restart immediately.
const IMMEDIATE_RESTART_PROBABILITY: f64 = 0.25;
/// The fraction of faults with a duration that get a concurrent fault.
const CONCURRENT_FAULT_PROBABILITY: f64 = 0.4;

/// One round: a period of undisturbed traffic, then the faults.
#[derive(Clone, Debug)]
pub(super) struct Round {
    pub(super) traffic_ms: u64,
    pub(super) faults: RoundFaults,
}

/// How many nodes are killed at once.
#[derive(Clone, Copy, Debug)]
pub(super) enum KillLimit {
    /// Fewer than the replication factor.
    FewerThan(usize),
    /// As many as the replication factor. The survivors may be too few to serve, so the killed nodes restart
    /// immediately.
    TooMany(usize),
}

/// An endless sequence of rounds.
pub(super) struct Schedule {
    rng: StdRng,
    classes: Vec<FaultClass>,
    remaining: Vec<FaultClass>,
    nodes: usize,
    kill_limit: KillLimit,
    fault_ms_max: u64,
}

impl Schedule {
    /// Creates a schedule of all classes, or of those in `only`. `kill_limit` limits how many nodes are killed at once,
    /// and clients may be offline for `offline_ms_max`.
    pub(super) fn new(
        seed: u64,
        only: &[FaultClass],
        nodes: usize,
        kill_limit: KillLimit,
        offline_ms_max: u64,
    ) -> Self {
        let classes = if only.is_empty() { FaultClass::value_variants() } else { only };
        Self {
            rng: StdRng::seed_from_u64(seed ^ 0xc4a05),
            classes: classes.to_vec(),
            remaining: Vec::new(),
            nodes,
            kill_limit,
            fault_ms_max: FAULT_MS_MAX.min(offline_ms_max),
        }
    }

    pub(super) fn next(&mut self) -> Round {
        if self.remaining.is_empty() {
            self.remaining.clone_from(&self.classes);
            self.remaining.shuffle(&mut self.rng);
        }
        // The list is empty only if there are no classes at all.
        let class = self.remaining.pop().unwrap_or(FaultClass::Reconnects);
        let traffic_ms = self.rng.random_range(TRAFFIC_MS.0..=TRAFFIC_MS.1);
        let fault = self.generate_fault(class);
        let concurrent = self.generate_concurrent(&fault);
        Round { traffic_ms, faults: RoundFaults { fault, concurrent } }
    }

    /// May generate a concurrent fault from the enabled classes. It kills a node only if the number of killed nodes
    /// stays below the replication factor.
    fn generate_concurrent(&mut self, fault: &Fault) -> Option<DelayedFault> {
        let duration_ms = fault.duration_ms()?;
        let targets = fault.nodes();
        let victim = self.shuffled_nodes().into_iter().find(|node| !targets.contains(node));
        let kill = victim.map(|node| ConcurrentFault::Kill { node });
        let kill =
            kill.filter(|_| matches!(self.kill_limit, KillLimit::FewerThan(copies) if copies > 1));
        let candidates = kill.into_iter().chain([ConcurrentFault::Reconnects]);
        let candidates: Vec<_> =
            candidates.filter(|concurrent| self.classes.contains(&concurrent.class())).collect();
        let delay_ms = self.rng.random_range(0..duration_ms);
        let happens = self.rng.random_bool(CONCURRENT_FAULT_PROBABILITY);
        let concurrent = candidates.choose(&mut self.rng).filter(|_| happens)?;
        Some(DelayedFault { delay_ms, fault: *concurrent })
    }

    fn generate_fault(&mut self, class: FaultClass) -> Fault {
        let nodes = self.shuffled_nodes();
        let duration_ms = self.rng.random_range(FAULT_MS_MIN..=self.fault_ms_max);
        let rng = &mut self.rng;
        let node = nodes[0];
        match class {
            FaultClass::Kill => match self.kill_limit {
                KillLimit::FewerThan(copies) => Fault::Kill {
                    nodes: nodes[..rng.random_range(1..copies)].to_vec(),
                    restart_immediately: rng.random_bool(IMMEDIATE_RESTART_PROBABILITY),
                },
                KillLimit::TooMany(copies) => {
                    Fault::Kill { nodes: nodes[..copies].to_vec(), restart_immediately: true }
                }
            },
            FaultClass::Pause => Fault::Pause { node, duration_ms },
            FaultClass::FullCut => Fault::FullPartition {
                side: nodes[..rng.random_range(1..=nodes.len() / 2)].to_vec(),
                duration_ms,
            },
            FaultClass::PartialCut => {
                Fault::PartialPartition { one: node, other: nodes[1], duration_ms }
            }
            FaultClass::OneWayCut => {
                let direction =
                    if rng.random_bool(0.5) { Direction::Inbound } else { Direction::Outbound };
                Fault::OneWayPartition { node, direction, duration_ms }
            }
            FaultClass::Loss => Fault::Loss {
                percent: rng.random_range(LOSS_PERCENT.0..=LOSS_PERCENT.1),
                duration_ms,
            },
            FaultClass::Starvation => {
                let percent = rng.random_range(CPU_SHARE_PERCENT.0..=CPU_SHARE_PERCENT.1);
                Fault::Starvation { node, percent, duration_ms }
            }
            FaultClass::Overload => Fault::Overload(Overload {
                wait_ms_max: rng.random_range(OVERLOAD_WAIT_MS.0..=OVERLOAD_WAIT_MS.1),
                duration_ms,
                seed: rng.random(),
            }),
            FaultClass::Files => Fault::FileExhaustion { node, duration_ms },
            FaultClass::Reconnects => Fault::Reconnects,
        }
    }

    /// All nodes, in random order.
    fn shuffled_nodes(&mut self) -> Vec<usize> {
        let mut nodes: Vec<usize> = (0..self.nodes).collect();
        nodes.shuffle(&mut self.rng);
        nodes
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn rounds(seed: u64, count: usize) -> Vec<Round> {
        let mut schedule = Schedule::new(seed, &[], 5, KillLimit::FewerThan(3), 6_000);
        (0..count).map(|_| schedule.next()).collect()
    }

    #[test]
    fn one_seed_gives_one_schedule() {
        let describe = |seed| format!("{:?}", rounds(seed, 50));
        assert_eq!(describe(7), describe(7));
        assert_ne!(describe(7), describe(8));
    }

    #[test]
    fn every_class_occurs_before_any_repeats() {
        let all = FaultClass::value_variants().len();
        let first: BTreeSet<FaultClass> =
            rounds(1, all).iter().map(|round| round.faults.fault.class()).collect();
        assert_eq!(first.len(), all);
    }

    #[test]
    fn kills_reach_the_limit_but_never_exceed_it() {
        let killed = |round: Round| match round.faults.fault {
            Fault::Kill { nodes, .. } => Some(nodes.len()),
            _ => None,
        };
        let counts: BTreeSet<usize> = rounds(3, 500).into_iter().filter_map(killed).collect();
        assert_eq!(counts, BTreeSet::from([1, 2]));
    }

    #[test]
    fn concurrent_faults_overlap_the_main_fault_hit_other_nodes_and_use_enabled_classes() {
        let mut kinds = BTreeSet::new();
        for Round { faults: RoundFaults { fault, concurrent }, .. } in rounds(4, 1_000) {
            let Some(DelayedFault { delay_ms, fault: concurrent }) = concurrent else { continue };
            assert!(
                fault.duration_ms().is_some_and(|duration_ms| delay_ms < duration_ms),
                "{fault:?}"
            );
            if let ConcurrentFault::Kill { node } = concurrent {
                assert!(!fault.nodes().contains(&node), "{fault:?}, {concurrent:?}");
            }
            kinds.insert((fault.class(), matches!(concurrent, ConcurrentFault::Kill { .. })));
        }
        // Kills, overloads and reconnects have no concurrent fault.
        assert_eq!(kinds.len(), 2 * (FaultClass::value_variants().len() - 3));
        let only = [FaultClass::Pause, FaultClass::Reconnects];
        let mut schedule = Schedule::new(4, &only, 5, KillLimit::FewerThan(3), 6_000);
        let concurrent: Vec<_> =
            (0..100).filter_map(|_| schedule.next().faults.concurrent).collect();
        assert!(!concurrent.is_empty());
        assert!(
            concurrent
                .iter()
                .all(|concurrent| matches!(concurrent.fault, ConcurrentFault::Reconnects))
        );
    }
}
