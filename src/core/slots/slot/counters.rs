//! Counters for a node's slots. Metrics and the checkers of simulations read them.
use orbweb_protocol::histogram::DurationHistogram;

/// Counters for a node's slots since it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SlotCounters {
    /// Claims started. Each covers many slots.
    pub claims_started: u64,
    /// How long claims took until they were won.
    pub claim_durations: DurationHistogram,
    /// Slots that this node has won. A slot counts each time.
    pub slots_won: u64,
    /// Slots that this node claimed and gave up, because a response had a higher epoch.
    pub slots_rejected: u64,
    /// Slots won while a live node was unresponsive.
    pub slots_won_incomplete: u64,
    /// Changes that weren't committed when their slot was lost.
    pub changes_fenced: u64,
    /// Changes that this node has committed as an owner.
    pub changes_committed: u64,
    /// Snapshots that this node has pulled.
    pub snapshots_pulled: u64,
    /// Parts of snapshots that this node has pulled.
    pub snapshot_parts_pulled: u64,
    /// Substitutes that were added for an unresponsive follower.
    pub substitutes_added: u64,
    /// Followers that reported an incomplete replica after they had acknowledged their snapshot.
    pub snapshots_revoked: u64,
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
