//! Decides which part of a round's histories must be linearizable. It tracks which nodes were killed, which links
//! failed, and which nodes replied afterwards. It never queries the nodes.
//!
//! Nodes detect a fault and its end with a delay. So a failed link or node counts as failed until the round ends.
use std::collections::BTreeSet;

use orbweb_config::Partition;

use crate::harness::clock;
use crate::harness::conditions::{Conditions, DirectedLink, TOLERATED_LOSS_PERCENT};
use crate::harness::setup::Setup;
use simulator::linearizable::ValueHistory;

/// Tracks the faults of a round. All times use the clock of the histories.
#[derive(Debug)]
pub(crate) struct FaultObserver {
    nodes: usize,
    copies: usize,
    partition: Partition,
    round: RoundState,
}

#[derive(Default, Debug)]
struct RoundState {
    first_fault_at: Option<u64>,
    killed: BTreeSet<usize>,
    paused: BTreeSet<usize>,
    /// The directed links that were blocked.
    blocked: BTreeSet<DirectedLink>,
    /// Whether packet loss was so high that any link may have failed.
    is_lossy: bool,
    /// The times at which all replicas of a slot may have lost their data.
    data_loss_times: Vec<u64>,
    /// From this time on, values needn't be linearizable: a second side of a partition may have served, or a side
    /// without a replica.
    unchecked_since: Option<u64>,
}

impl FaultObserver {
    pub(crate) fn new(setup: &Setup) -> Self {
        let (nodes, copies) = (setup.nodes, usize::from(setup.copies));
        Self { nodes, copies, partition: setup.partition, round: RoundState::default() }
    }

    /// Records that a node is about to be killed. Nodes have no disks.
    pub(crate) fn observe_kill(&mut self, node: usize, now_us: u64) {
        self.round.first_fault_at.get_or_insert(now_us);
        self.round.killed.insert(node);
        if self.round.killed.len() >= self.copies {
            self.round.data_loss_times.push(now_us);
        }
    }

    /// Records that a node is about to be paused.
    pub(crate) fn observe_pause(&mut self, node: usize, now_us: u64) {
        self.round.first_fault_at.get_or_insert(now_us);
        self.round.paused.insert(node);
    }

    /// Records the network conditions that are about to be applied.
    pub(crate) fn observe_network(&mut self, conditions: &Conditions, now_us: u64) {
        self.round.first_fault_at.get_or_insert(now_us);
        self.round.blocked.extend(&conditions.blocked);
        self.round.is_lossy |= u64::from(conditions.quality.loss) > 100 * TOLERATED_LOSS_PERCENT;
    }

    /// Records that a node has acknowledged an operation.
    pub(crate) fn observe_ack(&mut self, node: usize) {
        if self.partition == Partition::Serve && self.may_fork(node) {
            self.round.unchecked_since = self.round.first_fault_at;
        }
    }

    /// The prefix of a history that must be linearizable, with the data losses that it may show.
    pub(crate) fn linearizable_prefix(&self, history: &ValueHistory) -> ValueHistory {
        let mut history = history.before(self.round.unchecked_since.unwrap_or(u64::MAX));
        let started_at = history.calls().first().map_or(u64::MAX, |call| call.invoked);
        self.round
            .data_loss_times
            .iter()
            .filter(|at| **at >= started_at)
            .for_each(|at| history.lose_all(*at));
        history
    }

    /// The time until which transactions must be strictly serializable. Their checker knows no loss of data.
    pub(crate) fn serializable_until(&self) -> u64 {
        let ends = self.round.data_loss_times.iter().chain(&self.round.unchecked_since);
        ends.copied().min().unwrap_or(u64::MAX)
    }

    /// Starts a new round. All nodes must agree, and all slots must be fully replicated.
    pub(crate) fn reset(&mut self) {
        self.round = RoundState::default();
    }

    /// Whether a node's side of the partition is large enough to serve, while the missing nodes are enough to form a
    /// second side or to include all replicas of a slot. A smaller side commits nothing, so its replies must be
    /// linearizable.
    fn may_fork(&self, node: usize) -> bool {
        let side_size = (0..self.nodes).filter(|other| self.reaches(node, *other)).count();
        let running = self.nodes - self.round.killed.len();
        let may_serve = side_size >= self.copies || 2 * side_size >= running;
        self.round.is_lossy || may_serve && self.nodes - side_size >= self.copies
    }

    fn reaches(&self, node: usize, other: usize) -> bool {
        let RoundState { killed, paused, blocked, .. } = &self.round;
        let is_blocked = blocked.contains(&DirectedLink { from: node, to: other })
            || blocked.contains(&DirectedLink { from: other, to: node });
        let is_paused = paused.contains(&node) || paused.contains(&other);
        node == other || !(is_blocked || is_paused || killed.contains(&other))
    }
}

/// The clock of the histories: microseconds since the start of the run.
pub(crate) fn now_us() -> u64 {
    clock::elapsed().as_micros() as u64
}
