//! This crate's rules for [mutation testing](orbweb_primitives::mutant).

orbweb_primitives::rules! {
    /// A stream's epoch changes with the first publication after a change of owner.
    NewEpoch = "new-epoch",
    /// A recreated stream gets an epoch that no stream had before.
    IndexInEpoch = "index-in-epoch",
    /// A publication that a stream has evicted because of its limits isn't appended again.
    EvictedStaysEvicted = "evicted-stays-evicted",
    /// Publications with the same idempotency key are one message, even if several owners accepted them.
    OneMessagePerKey = "one-message-per-key",
    /// A stream remembers which publications the positions of a diverged branch referred to.
    RememberForks = "remember-forks",
    /// If a diverged branch has evicted publications, clients that follow the other branch are notified of the gap.
    ReportGap = "report-gap",
    /// It continues in a new epoch, which only the replicas with that record know.
    EpochAfterLoss = "epoch-after-loss",
    /// Publications that a client may have seen before it lost its position aren't delivered when the owner appends them again.
    SkipReappendedRepeats = "skip-reappended-repeats",
    /// Nor are they delivered when a merge puts them on the branch.
    SkipMergedRepeats = "skip-merged-repeats",
    /// Nor are they delivered if the history is too small to recognise them as repeats.
    OverflowIsGap = "overflow-is-gap",
    /// Nor are they delivered when the branch to which they were appended is merged into another one.
    PassOnRepeats = "pass-on-repeats",
    /// A branch that is merged a second time adds no publication that the history has evicted in between.
    MergeOnce = "merge-once",
    /// A client that has seen a publication on a fork doesn't get the one with the same idempotency key.
    SeenKeyIsSeen = "seen-key-is-seen",
    /// A client can't resume if the stream has forgotten which publications it saw on a fork.
    ForgottenForkIsGap = "forgotten-fork-is-gap",
    /// A client gets no pages of a stream that contain what it has seen on a fork.
    NoPagesWithRepeats = "no-pages-with-repeats",
    /// Merging two branches of a stream loses nothing: publications that only one has are appended to the other.
    MergeBothBranches = "merge-both-branches",
    /// A position is resolved by its epoch and its offset, not by its offset alone.
    EpochInPosition = "epoch-in-position",
    /// A removal from a history covers everything that precedes it in the replication log.
    RemovalCoversLog = "removal-covers-log",
}
