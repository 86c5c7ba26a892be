//! The results of operations, from their commit until they are sent.
use super::output::Output;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Lane, Outcome, PeerFrame};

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
}

/// A result that waits for the disk.
#[derive(Debug)]
pub(crate) struct UnsyncedResult {
    pub(crate) result: OperationResult,
    /// The requirement that its change met at the commit.
    requirement: Requirement,
}

impl UnsyncedResult {
    pub(crate) fn new(result: OperationResult, cluster: &ClusterState) -> Self {
        Self { result, requirement: Requirement::of(cluster) }
    }

    /// The result for the requester, now that the disk has the change.
    pub(crate) fn synced(mut self, cluster: &ClusterState) -> OperationResult {
        // The cluster has changed meanwhile. The requester retries, and gets its result once enough nodes store the change.
        if Requirement::of(cluster).exceeds(self.requirement) {
            self.result.outcome = Outcome::NotOwner(None);
        }
        self.result
    }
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
