//! The roster: one record for each run of a node, which says how far others still rely on it. Membership drops a silent
//! node within seconds, but that node may only be slow or cut off. So a missing run is *suspected* at first.
//!
//! Each event loop that queues messages for other nodes keeps a roster, on its own clock. A timeout then starts when
//! that loop learns of the absence: it may skip what membership reports while this node itself is stalled.
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Sub;
use std::time::Duration;

use crate::mutant::{Rule, is_disabled};
use orbweb_primitives::ids::{Incarnation, NodeName};

#[cfg(test)]
mod tests;

/// How many missing runs are remembered. Those that have been missing for longest are forgotten first.
const MISSING_MAX: usize = 1_024;

/// How far other nodes still rely on a run. Until there is a sign of life, its standing only moves down this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Membership lists it.
    Live,
    /// It is missing. Its clients count as online, and messages for them are queued.
    Suspected,
    /// Its clients count as offline. Messages are still queued, because it may return with its clients.
    Failed,
    /// It has left, was restarted, has been missing for very long, or is unknown. Nothing is queued.
    Gone,
}

/// How long a run may be missing before it gets each standing.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// A run whose process is known to have exited has failed at once.
    pub failed: Duration,
    /// At least [`Self::failed`].
    pub gone: Duration,
}

/// The report of membership at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    /// The runs that it lists.
    pub live: &'a BTreeSet<Incarnation>,
    /// The names of running nodes. A missing run is gone as soon as another one has its name.
    pub names: &'a BTreeMap<Incarnation, NodeName>,
    /// The live runs that close their clients, and then exit.
    pub draining: &'a BTreeSet<Incarnation>,
    /// The runs whose process is known to have exited.
    pub exited: &'a BTreeSet<Incarnation>,
}

impl<'a> Observation<'a> {
    /// An observation with which only the timeouts change a standing.
    pub fn of(live: &'a BTreeSet<Incarnation>) -> Self {
        const NO_NAMES: &BTreeMap<Incarnation, NodeName> = &BTreeMap::new();
        const NO_RUNS: &BTreeSet<Incarnation> = &BTreeSet::new();
        Self { live, names: NO_NAMES, draining: NO_RUNS, exited: NO_RUNS }
    }
}

/// The record of one run. `T` is a time of the caller's clock.
#[derive(Debug)]
pub struct Run<T> {
    /// `None` if no observation had it.
    pub name: Option<NodeName>,
    /// How far this node relies on it.
    pub standing: Standing,
    /// `None` while it is live.
    pub missing_since: Option<T>,
    /// Whether its process was known to have exited within [`Timeouts::failed`], so that its machine kept running.
    pub has_exited: bool,
    /// Whether another run of its name has followed it. Late gossip may still list it as live again.
    pub is_replaced: bool,
    is_draining: bool,
}

/// The live runs, and those that were live earlier.
#[derive(Debug)]
pub struct Roster<T> {
    timeouts: Timeouts,
    runs: BTreeMap<Incarnation, Run<T>>,
}

impl<T: Copy + Ord + Sub<Output = Duration>> Roster<T> {
    /// Creates a roster that knows no run.
    pub fn new(timeouts: Timeouts) -> Self {
        assert!(timeouts.failed <= timeouts.gone, "{timeouts:?}");
        Self { timeouts, runs: BTreeMap::new() }
    }

    /// Applies a change of membership.
    pub fn observe(&mut self, observation: Observation<'_>, now: T) {
        for node in observation.live {
            let is_replaced = self.is_replaced(*node);
            let name = observation.names.get(node).cloned();
            let is_draining = observation.draining.contains(node);
            self.runs.insert(*node, Run { name, is_replaced, is_draining, ..Run::live() });
        }

        // An earlier run must not make its successor count as restarted: the successor would lose its queues.
        let current_names: BTreeSet<&NodeName> = observation
            .names
            .iter()
            .filter(|(node, _)| !self.is_replaced(**node) || is_disabled(Rule::IgnoreEarlierRuns))
            .map(|(_, name)| name)
            .collect();

        for (node, run) in &mut self.runs {
            if observation.live.contains(node) {
                continue;
            }

            let since = *run.missing_since.get_or_insert(now);
            let has_restarted = run.name.as_ref().is_some_and(|name| current_names.contains(name));
            let has_exited = has_restarted || observation.exited.contains(node);
            run.is_replaced |= has_restarted;
            run.has_exited |= has_exited && now - since < self.timeouts.failed;

            // One sign isn't enough to drop messages. A draining run may only be cut off, with messages still to send,
            // and a firewall that rejects connections looks like an exit.
            let standing = match (run.is_draining, has_exited) {
                _ if has_restarted => Standing::Gone,
                (true, true) => Standing::Gone,
                (true, false) | (false, true) => Standing::Failed,
                (false, false) => Standing::Suspected,
            };
            run.standing = run.standing.max(standing);
        }
        self.forget_oldest();
    }

    /// Records that a run may be alive although membership doesn't list it. Its timeouts start now.
    pub fn suspect(&mut self, node: Incarnation, now: T) {
        if self.standing(node) == Standing::Live {
            return;
        }

        let run = self.runs.entry(node).or_insert_with(Run::live);
        run.standing = Standing::Suspected;
        run.missing_since = Some(now);
        self.forget_oldest();
    }

    /// Advances the timers, and returns whether a standing has changed. Call it several times a second.
    pub fn poll(&mut self, now: T) -> bool {
        let mut has_changed = false;
        for run in self.runs.values_mut() {
            let Some(since) = run.missing_since else { continue };
            let standing = match now - since {
                time if time >= self.timeouts.gone => Standing::Gone,
                time if time >= self.timeouts.failed => Standing::Failed,
                _ => Standing::Suspected,
            };
            has_changed |= standing > run.standing;
            run.standing = run.standing.max(standing);
        }
        has_changed
    }

    /// `None` if the run was never seen, or has been forgotten.
    pub fn run(&self, node: Incarnation) -> Option<&Run<T>> {
        self.runs.get(&node)
    }

    /// An unknown run is gone.
    pub fn standing(&self, node: Incarnation) -> Standing {
        self.run(node).map_or(Standing::Gone, |run| run.standing)
    }

    /// `None` if the run is live or unknown.
    pub fn missing_since(&self, node: Incarnation) -> Option<T> {
        self.run(node)?.missing_since
    }

    /// See [`Run::is_replaced`].
    pub fn is_replaced(&self, node: Incarnation) -> bool {
        self.run(node).is_some_and(|run| run.is_replaced)
    }

    fn forget_oldest(&mut self) {
        if self.runs.len() <= MISSING_MAX {
            return;
        }

        let mut missing: Vec<(T, Incarnation)> =
            self.runs.iter().filter_map(|(node, run)| Some((run.missing_since?, *node))).collect();
        missing.sort_unstable();
        for (_, node) in missing.iter().rev().skip(MISSING_MAX) {
            self.runs.remove(node);
        }
    }
}

impl<T> Run<T> {
    fn live() -> Self {
        Self {
            name: None,
            standing: Standing::Live,
            missing_since: None,
            has_exited: false,
            is_replaced: false,
            is_draining: false,
        }
    }
}
