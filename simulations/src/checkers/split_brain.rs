//! I15: with `partition = "majority"`, at most one side of a network partition serves, according to the nodes' own
//! reports.
use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use orbweb_api::ServingState;

use crate::harness::conditions::{Conditions, DirectedLink};
use crate::harness::event_log::RunEvent;
use crate::harness::setup::node_name;

/// How long nodes may take to notice that they are cut off.
const DETECTION_MS: u64 = 3_000;

/// The cluster at one moment.
struct PartitionState {
    /// For each machine, the lowest machine that it reaches, directly or through others. This identifies its side.
    sides: Vec<usize>,
    /// When the sides last changed.
    since: u64,
    /// The nodes that serve.
    serving: BTreeSet<usize>,
    /// Nodes whose processes are paused, so that their reports are stale.
    stopped: BTreeSet<usize>,
}

/// Replays and checks the recorded events of a run with this many machines.
pub(crate) fn check(marks: &[(u64, RunEvent)], machines: usize) -> anyhow::Result<()> {
    let sides = sides(&Conditions::default(), machines);
    let (serving, stopped) = (BTreeSet::new(), BTreeSet::new());
    let mut state = PartitionState { sides, since: 0, serving, stopped };
    for (at, mark) in marks {
        state.check(*at)?;
        state.apply(*at, mark);
    }
    Ok(())
}

impl PartitionState {
    fn check(&self, now: u64) -> anyhow::Result<()> {
        let mut serving: BTreeMap<usize, Vec<String>> = BTreeMap::new();
        for node in self.serving.difference(&self.stopped) {
            serving.entry(self.sides[*node]).or_default().push(node_name(*node));
        }
        let detected = now > self.since + DETECTION_MS;
        ensure!(
            !detected || serving.len() <= 1,
            "I15: several sides of the partition serve at {now} ms: {serving:?}"
        );
        Ok(())
    }

    fn apply(&mut self, now: u64, mark: &RunEvent) {
        match mark {
            RunEvent::Status(node, health) if health.serving != ServingState::No => {
                self.serving.insert(*node);
            }
            RunEvent::Status(node, _) | RunEvent::Killed(node) | RunEvent::Left(node) => {
                self.serving.remove(node);
            }
            RunEvent::Conditions(conditions) => {
                let sides = sides(conditions, self.sides.len());
                if sides != self.sides {
                    (self.sides, self.since) = (sides, now);
                }
                self.stopped.clone_from(&conditions.paused);
            }
            _ => {}
        }
    }
}

fn sides(conditions: &Conditions, machines: usize) -> Vec<usize> {
    let Conditions { blocked: cuts, stalled: still, paused: stopped, .. } = conditions;
    let is_stalled = |machine: &usize| still.contains(machine) || stopped.contains(machine);
    let is_connected = |one: usize, other: usize| {
        let is_cut = |from, to| cuts.contains(&DirectedLink { from, to });
        let cut = is_cut(one, other) || is_cut(other, one);
        !cut && ![one, other].iter().any(is_stalled)
    };
    let mut sides: Vec<usize> = (0..machines).collect();
    for one in 0..machines {
        for other in (0..one).filter(|other| is_connected(one, *other)) {
            let (kept, merged) = (sides[one].min(sides[other]), sides[one].max(sides[other]));
            sides.iter_mut().filter(|side| **side == merged).for_each(|side| *side = kept);
        }
    }
    sides
}

#[cfg(test)]
mod tests {
    use orbweb_api::NodeState;

    use super::*;
    use crate::harness::conditions::Direction;
    use crate::harness::event_log::Health;

    fn health_report(node: usize, serving: ServingState) -> RunEvent {
        RunEvent::Status(
            node,
            Health { state: NodeState::Up, serving, claiming: 0, under_replicated: 0 },
        )
    }

    #[test]
    fn two_sides_may_serve_only_until_they_detect_the_partition() {
        let mut cut = Conditions::default();
        cut.partition(&[0, 1], 5, Direction::Both);
        assert_eq!(sides(&cut, 5), [0, 0, 2, 2, 2]);
        let run = |detected_at: u64| {
            let all = (0..5).map(|node| (0, health_report(node, ServingState::Full)));
            let cut = (10_000, RunEvent::Conditions(cut.clone()));
            let smaller = (0..2).map(|node| (detected_at, health_report(node, ServingState::No)));
            let marks: Vec<_> = all.chain([cut]).chain(smaller).collect();
            check(&marks, 5).map_err(|error| error.to_string())
        };
        assert_eq!(run(10_000 + DETECTION_MS), Ok(()));
        let late = run(10_001 + DETECTION_MS).expect_err("two sides serve for too long");
        assert!(late.starts_with("I15: "), "{late}");
    }

    #[test]
    fn nodes_that_reach_each_other_through_a_third_are_on_one_side() {
        let mut bridge = Conditions::default();
        bridge.partition(&[0], 4, Direction::Inbound);
        assert_eq!(sides(&bridge, 4), [0, 1, 1, 1]);
        let mut bridge = Conditions::default();
        bridge.block_link(0, 1);
        assert_eq!(sides(&bridge, 3), [0, 0, 0]);
    }
}
