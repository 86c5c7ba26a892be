//! Counters of the protocol, for metrics and for the checkers of simulations.
use orbweb_primitives::histogram::DurationHistogram;

/// What has happened on a node since it started.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counters {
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
}
