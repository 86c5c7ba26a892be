//! This crate's rules for [mutation testing](orbweb_primitives::mutant).

orbweb_primitives::rules! {
    /// An owner refuses a key that the layout in its slot places elsewhere.
    CheckPlacement = "check-placement",
    /// A node that gets no values, because it seemed to have them, checks that it still does.
    VerifyOmittedTable = "verify-omitted-table",
    /// If a value was changed twice, the change with the later stamp wins.
    LaterValueWins = "later-value-wins",
    /// A value table replaces an earlier one, including the uncommitted changes that only the earlier one has.
    LaterHistoryWins = "later-history-wins",
    /// A key isn't resurrected if a table doesn't have it although the table's history includes the key's change.
    HistoryImpliesDeletions = "history-implies-deletions",
    /// A transaction runs only if its guards match.
    CheckGuards = "check-guards",
    /// A job stays in its queue until its worker acknowledges it.
    JobsAreLeased = "jobs-are-leased",
    /// A value table replaces one that is too old to compare.
    OldTableIsOutdated = "old-table-is-outdated",
    /// An owner reports a key as expired only once its replicas have deleted it.
    ExpiryIsLogged = "expiry-is-logged",
    /// A follower installs its owner's value table or keeps its own, and never merges the two by key.
    OnlyOwnersMerge = "only-owners-merge",
    /// Two collections that were changed on both sides of a partition are merged member by member.
    MergeMembers = "merge-members",
    /// Every replica applies the removal of a member.
    ReplicateRemovals = "replicate-removals",
}
