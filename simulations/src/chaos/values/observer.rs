//! Decides how much of a round's histories must be linearizable. It observes which nodes were killed, which links
//! failed, and which nodes answered after that. It never asks the nodes.
//!
//! Nodes notice a fault and its end late. So a failed link or node counts as failed until the round ends.
use std::collections::BTreeSet;

use orbweb::config::Partition;

use crate::chaos::fault::BEARABLE_LOSS;
use crate::checkers::linearizable::ValueHistory;
use crate::cluster::conditions::Conditions;
use crate::cluster::setup::Setup;

/// See the module. Times are those of the histories.
#[derive(Debug)]
pub(in crate::chaos) struct Observer {
    nodes: usize,
    copies: usize,
    partition: Partition,
    round: Observed,
}

#[derive(Default, Debug)]
struct Observed {
    first_fault_at: Option<u64>,
    killed: BTreeSet<usize>,
    stopped: BTreeSet<usize>,
    /// Links from one node to another that were cut.
    cuts: BTreeSet<(usize, usize)>,
    /// Whether so many packets were lost that any link may have failed.
    is_lossy: bool,
    /// The times when all replicas of a slot may have lost their memory.
    losses: Vec<u64>,
    /// From this time on, values needn't be linearizable: a second part may have served, or one without a replica.
    weak_since: Option<u64>,
}

impl Observer {
    pub(super) fn new(setup: &Setup) -> Self {
        let (nodes, copies) = (setup.nodes, usize::from(setup.copies));
        Self { nodes, copies, partition: setup.partition, round: Observed::default() }
    }

    /// Notes that a node is about to be killed. Nodes have no disks.
    pub(in crate::chaos) fn observe_kill(&mut self, node: usize, now_us: u64) {
        self.round.first_fault_at.get_or_insert(now_us);
        self.round.killed.insert(node);
        if self.round.killed.len() >= self.copies {
            self.round.losses.push(now_us);
        }
    }

    /// Notes that a node is about to be stopped.
    pub(in crate::chaos) fn observe_stop(&mut self, node: usize, now_us: u64) {
        self.round.first_fault_at.get_or_insert(now_us);
        self.round.stopped.insert(node);
    }

    /// Notes the conditions that the network is about to have.
    pub(in crate::chaos) fn observe_network(&mut self, conditions: &Conditions, now_us: u64) {
        self.round.first_fault_at.get_or_insert(now_us);
        self.round.cuts.extend(&conditions.cuts);
        self.round.is_lossy |= u64::from(conditions.weather.loss) > 100 * BEARABLE_LOSS;
    }

    /// Notes that a node has acknowledged an operation.
    pub(super) fn observe_answer(&mut self, node: usize) {
        if self.partition == Partition::Serve && self.may_fork(node) {
            self.round.weak_since = self.round.first_fault_at;
        }
    }

    /// The part of a history that must be linearizable, with the losses that it may show.
    pub(super) fn demanded(&self, history: &ValueHistory) -> ValueHistory {
        let mut history = history.before(self.round.weak_since.unwrap_or(u64::MAX));
        let began = history.calls().first().map_or(u64::MAX, |call| call.invoked);
        self.round.losses.iter().filter(|at| **at >= began).for_each(|at| history.lose_all(*at));
        history
    }

    /// Begins a new round. All nodes must agree, and have all copies.
    pub(super) fn forget_faults(&mut self) {
        self.round = Observed::default();
    }

    /// Whether a node's part is large enough to serve, and lacks so many nodes that they may be a second part, or all
    /// replicas of a slot. A smaller part commits nothing, so its answers must be linearizable.
    fn may_fork(&self, node: usize) -> bool {
        let part = (0..self.nodes).filter(|other| self.reaches(node, *other)).count();
        let running = self.nodes - self.round.killed.len();
        let may_serve = part >= self.copies || 2 * part >= running;
        self.round.is_lossy || may_serve && self.nodes - part >= self.copies
    }

    fn reaches(&self, node: usize, other: usize) -> bool {
        let Observed { killed, stopped, cuts, .. } = &self.round;
        let is_cut = cuts.contains(&(node, other)) || cuts.contains(&(other, node));
        let is_stopped = stopped.contains(&node) || stopped.contains(&other);
        node == other || !(is_cut || is_stopped || killed.contains(&other))
    }
}
