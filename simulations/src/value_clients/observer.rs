//! Decides which losses a round's histories may show. Apart from those, they must be linearizable under all faults. It
//! tracks which nodes were killed, and never queries them.
use std::collections::BTreeSet;

use crate::harness::clock;
use crate::harness::setup::Setup;
use simulator::linearizable::ValueHistory;

/// Tracks the kills of a round. All times use the clock of the histories.
#[derive(Debug)]
pub(crate) struct FaultObserver {
    copies: usize,
    killed: BTreeSet<usize>,
    /// The times at which all replicas of a slot may have lost their data.
    data_loss_times: Vec<u64>,
}

impl FaultObserver {
    pub(crate) fn new(setup: &Setup) -> Self {
        Self { copies: setup.copies.into(), killed: BTreeSet::new(), data_loss_times: Vec::new() }
    }

    /// Records that a node is about to be killed. Nodes have no disks.
    pub(crate) fn observe_kill(&mut self, node: usize, now_us: u64) {
        self.killed.insert(node);
        if self.killed.len() >= self.copies {
            self.data_loss_times.push(now_us);
        }
    }

    /// A history with the data losses that it may show.
    pub(crate) fn with_losses(&self, history: &ValueHistory) -> ValueHistory {
        let mut history = history.before(u64::MAX);
        let started_at = history.calls().first().map_or(u64::MAX, |call| call.invoked);
        for at in self.data_loss_times.iter().filter(|at| **at >= started_at) {
            history.lose_all(*at);
        }
        history
    }

    /// The time until which transactions must be strictly serializable. Their checker knows no loss of data.
    pub(crate) fn serializable_until(&self) -> u64 {
        self.data_loss_times.first().copied().unwrap_or(u64::MAX)
    }

    /// Starts a new round. All nodes must agree, and all slots must be fully replicated.
    pub(crate) fn reset(&mut self) {
        self.killed.clear();
        self.data_loss_times.clear();
    }
}

/// The clock of the histories: microseconds since the start of the run.
pub(crate) fn now_us() -> u64 {
    clock::elapsed().as_micros() as u64
}
