//! I24: decides when a cluster must serve without an operator, and when a drain must end in time. It knows only what
//! the plan has done to the nodes, and nothing of their membership.
use std::collections::BTreeSet;

/// The history of the nodes of a plan. Nodes are identified by their numbers.
#[derive(Debug, Default)]
pub(super) struct ProgressOracle {
    /// The size of the cluster.
    nodes: usize,
    /// The nodes that have kept their memory or their disk since they last served.
    intact: BTreeSet<usize>,
    /// The nodes to which all others have handed over, so that only they may have the latest data.
    successors: BTreeSet<usize>,
    /// Whether a node was replaced, or lost the votes on its disk, since the cluster last served.
    has_newcomers: bool,
    /// The nodes that were cloned. A majority may have passed their votes to the clones.
    cloned: BTreeSet<usize>,
}

impl ProgressOracle {
    pub(super) fn new(nodes: usize) -> Self {
        Self { nodes, intact: (0..nodes).collect(), ..Self::default() }
    }

    /// Records that a node has lost its memory, and has no disk or has lost that, too.
    pub(super) fn record_wipe(&mut self, number: usize) {
        self.intact.remove(&number);
    }

    /// Records that a node has a disk without votes. No node can know that the one with them runs nowhere else.
    pub(super) fn record_blank_disk(&mut self) {
        self.has_newcomers = true;
    }

    /// Records that a new node takes the role of this one. `running` are the other nodes that run.
    pub(super) fn record_replacement(&mut self, number: usize, running: &BTreeSet<usize>) {
        // A membership of one node can't identify the former member that a new name replaces. So stopped nodes don't count.
        if !self.successors.is_empty() {
            self.intact.retain(|it| running.contains(it));
        }
        self.record_wipe(number);
        self.has_newcomers = true;
    }

    pub(super) fn record_clone(&mut self, original: usize) {
        self.cloned.insert(original);
    }

    /// Records which nodes stay while another one drains.
    pub(super) fn record_drain(&mut self, staying: &BTreeSet<usize>) {
        if staying.len() == 1 {
            self.successors.extend(staying);
        }
    }

    /// Records that these nodes have run together for longer than all timers, and serve.
    pub(super) fn record_serving(&mut self, running: &BTreeSet<usize>) {
        self.intact.extend(running);
        self.has_newcomers = false;
        if running.len() > 1 {
            self.successors.clear();
        }
    }

    /// Whether these nodes are a majority, and hold the data.
    pub(super) fn must_serve(&self, running: &BTreeSet<usize>) -> bool {
        let intact = &self.intact & running;
        // Two nodes may be both replicas.
        2 * intact.len() > self.nodes
            && intact.len() + 1 >= self.nodes
            && self.successors.is_subset(&intact)
    }

    /// Whether these nodes are a majority, and one of them is among the `replicas`. Any others may be down.
    pub(super) fn has_majority_with_replica(
        &self,
        running: &BTreeSet<usize>,
        replicas: &BTreeSet<usize>,
    ) -> bool {
        let intact = &self.intact & running;
        2 * intact.len() > self.nodes
            && !intact.is_disjoint(replicas)
            && self.successors.is_subset(&intact)
    }

    /// Whether a drain must end. `running` includes the draining node.
    pub(super) fn must_drain(&self, running: &BTreeSet<usize>) -> bool {
        self.must_serve(running) || running.len() == self.nodes && !self.has_newcomers
    }

    /// Whether the cluster may need an operator, even when a node runs in each role.
    pub(super) fn may_need_operator(&self, running: &BTreeSet<usize>) -> bool {
        (self.has_newcomers || !self.cloned.is_empty())
            && !self.must_serve(&(running - &self.cloned))
    }
}
