//! Counters for a node's slots. Metrics and the checkers of simulations read them.
use orbweb_replication::Counters;

/// Counters for a node's slots since it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SlotCounters {
    /// Those of the replication protocol.
    pub replication: Counters,
    /// Requests that were parked and then handled by this node.
    pub requests_unparked: u64,
    /// Operations that were detected as duplicates.
    pub duplicate_operations: u64,
    /// Queries that waited for a commit.
    pub queries_deferred: u64,
    /// Detached publications that were appended again.
    pub publications_reappended: u64,
    /// Values that this node has removed because they expired.
    pub values_expired: u64,
    /// Values that this node has evicted from a cache.
    pub values_evicted: u64,
    /// How often this node has merged the values of a slot key by key, because two replicas had diverged.
    pub values_merged: u64,
    /// Keys that both replicas of such a merge had written, or that it has rolled back.
    pub value_conflicts: u64,
    /// Requests refused because this node, or a node that would have stored a replica, was out of memory.
    pub refused_for_memory: u64,
}
