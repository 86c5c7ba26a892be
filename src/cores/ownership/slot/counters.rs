//! Counters of what happened to a node's slots since it started. Metrics and checkers read them.
use crate::histogram::DurationHistogram;

/// Counters of a node's slots since the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SlotCounters {
    /// Claims begun, each of many slots.
    pub claims_started: u64,
    /// How long claims took until they were won.
    pub claim_durations: DurationHistogram,
    /// Slots won.
    pub slots_won: u64,
    /// Slots that this node claimed and gave up, because an answer named a higher epoch.
    pub slots_rejected: u64,
    /// Slots won while a live node was silent.
    pub slots_won_incomplete: u64,
    /// Changes that weren't committed when their slot was lost.
    pub changes_fenced: u64,
    /// Changes committed.
    pub changes_committed: u64,
    /// Whole copies that this node has pulled.
    pub snapshots_pulled: u64,
    /// Nodes that stood in for a silent one.
    pub substitutes_added: u64,
    /// Requests that waited for a slot and were then handled here.
    pub requests_unparked: u64,
    /// Operations that came again and were recognised.
    pub duplicate_operations: u64,
    /// Questions that waited for a commit.
    pub queries_deferred: u64,
    /// Loose publications that were appended anew.
    pub publications_reappended: u64,
    /// Requests refused because there was no memory left, here or on a node that would have held a copy.
    pub refused_for_memory: u64,
}
