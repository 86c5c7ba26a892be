//! This crate's rules for [mutation testing](orbweb_primitives::mutant).
pub use orbweb_primitives::mutant::{disable, disabled_rule};

orbweb_primitives::rules! {
    /// The Redis databases that aren't sharded lie in one slot each.
    WholeDatabases = "whole-databases",
    /// A backup fails if keys may have moved between slots while it was taken.
    BackupNoticesConversion = "backup-notices-conversion",
    /// A merge by key gives a value table a version that only copies of the result have.
    MergesAreVersioned = "merges-are-versioned",
    /// A history remembers more epochs than its fingerprint covers.
    ArchiveEpochs = "archive-epochs",
    /// A history doesn't count as having the changes of an epoch that it has forgotten.
    ForgottenIsUnknown = "forgotten-is-unknown",
    /// A member isn't resurrected if a table doesn't have it although the table's history includes the member's change.
    HistoryImpliesRemovals = "history-implies-removals",
    /// A node links with another cluster only at an address in its `join`.
    ClusterIdentity = "cluster-identity",
    /// An address in `join` that has belonged to a member asks for no merge.
    MemberAddressMergesNothing = "member-address-merges-nothing",
    /// A new node doesn't join a cluster at a seed that another cluster reports as its own.
    JoinUndisputedSeeds = "join-undisputed-seeds",
    /// A new node waits for its other seeds if one says that another cluster has had its address.
    WaitAtReusedSeed = "wait-at-reused-seed",
    /// Two nodes that remember each other as members link, even if their disks have different identities.
    MutualMembersLink = "mutual-members-link",
    /// A node merges no two clusters that have both had a member at one of its seeds.
    SharedSeedMergesNothing = "shared-seed-merges-nothing",
    /// A node with a copy of a running node's disk is refused.
    DiskIdentity = "disk-identity",
    /// A reliable channel between two nodes delivers a message only once, however often it arrives.
    ChannelDeliversOnce = "channel-delivers-once",
    /// A reliable channel delivers a message only after all earlier ones have arrived.
    ChannelDeliversInOrder = "channel-delivers-in-order",
}
