//! The results of publications and of changes of users. Subscribers get these at their commit, but the writer's result
//! waits until one disk has the change: that of the node which responds.
use super::node_state::SlotContext;
use super::output::Output;
use crate::mutant::{Rule, is_disabled};
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Lane, Outcome, PeerFrame};
use orbweb_replication::SyncedBatch;

/// The outcome of an operation, on its way to the requester.
#[derive(Debug)]
pub(crate) struct OperationResult {
    pub(crate) slot: Slot,
    pub(crate) operation: OperationId,
    pub(crate) outcome: Outcome,
}

impl OperationResult {
    pub(crate) fn send(self, out: &mut Output) {
        let Self { slot, operation: OperationId { requester, number }, outcome } = self;
        out.send(requester, Lane::Data, PeerFrame::Result { slot, number, outcome });
    }

    /// Sends the result once this node's disk has what this node has of the slot now. A power loss of all nodes would
    /// otherwise take a change that was acknowledged.
    pub(crate) fn send_when_synced(self, cx: &mut SlotContext<'_>) {
        if is_disabled(Rule::SyncBeforeResult) {
            return self.send(cx.out);
        }

        let node = &mut *cx.node;
        let slot = self.slot;
        let unsynced = UnsyncedResult { result: self, requirement: Requirement::of(&node.cluster) };
        if let Some(unsynced) = node.app.unsynced_results.hold(slot, unsynced, &mut node.disk) {
            unsynced.result.send(cx.out);
        }
    }
}

/// A result that waits for the disk.
#[derive(Debug)]
pub(crate) struct UnsyncedResult {
    pub(crate) result: OperationResult,
    /// What its change had to meet at the commit.
    requirement: Requirement,
}

/// Where a change must be stored before it is acknowledged.
#[derive(Clone, Copy, Debug)]
struct Requirement {
    replicas: usize,
    has_two_zones: bool,
}

impl Requirement {
    fn of(cluster: &ClusterState) -> Self {
        // A node that may not serve has no excuse for fewer replicas.
        let replicas = match cluster.required_replicas() {
            0 => cluster.replication_factor(),
            required => required,
        };
        Self { replicas, has_two_zones: cluster.requires_two_zones() }
    }

    fn exceeds(self, other: Self) -> bool {
        self.replicas > other.replicas || self.has_two_zones && !other.has_two_zones
    }
}

/// Sends the results that have waited for a batch.
pub(super) fn release_results(batch: &SyncedBatch, cx: &mut SlotContext<'_>) {
    let current = Requirement::of(&cx.node.cluster);
    for UnsyncedResult { mut result, requirement } in cx.node.app.unsynced_results.release(batch) {
        // The cluster has changed meanwhile. The requester retries, and gets its result once enough nodes store the change.
        if current.exceeds(requirement) {
            result.outcome = Outcome::NotOwner(None);
        }
        result.send(cx.out);
    }
}
