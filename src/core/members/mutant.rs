//! This crate's rules for [mutation testing](orbweb_primitives::mutant).

orbweb_primitives::rules! {
    /// A node's earlier run that is listed again doesn't end the queue for its current run.
    IgnoreEarlierRuns = "ignore-earlier-runs",
    /// A large slot has a spare replica, so that its writes wait for no copy after a failure.
    SpareReplica = "spare-replica",
    /// A slot whose replicas would share a zone gets one more in another zone.
    Zones = "zones",
    /// The substitute for an unresponsive follower is in another zone than the owner.
    SubstituteInOtherZone = "substitute-in-other-zone",
    /// An acknowledgement needs the configured replication factor, even if the view is smaller. `Serving` lists the
    /// exceptions.
    FixedReplicationFactor = "fixed-replication-factor",
    /// A node whose own ticks are late doesn't declare other nodes dead.
    DetectOwnStall = "detect-own-stall",
    /// After a full cluster restart, a node waits for the others before it uses the data on its disk.
    WaitForOthers = "wait-for-others",
    /// A new node takes the place of a missing member at once.
    ReplaceMissingVoters = "replace-missing-voters",
    /// Nodes that remember no membership found one only when all their seeds answer.
    AllSeedsAnswer = "all-seeds-answer",
    /// Such a node without seeds first waits for the peers of an earlier run.
    WaitForDialers = "wait-for-dialers",
    /// An empty disk doesn't have the vote of the member whose name it has.
    VoteBelongsToDisk = "vote-belongs-to-disk",
    /// A node becomes a member only when its disk has a vote.
    VoteBeforeMember = "vote-before-member",
    /// While several members stop, the membership stays as it is.
    StopTogether = "stop-together",
    /// While members are missing, a restarted node doesn't count towards a majority.
    RestartedDontVote = "restarted-dont-vote",
    /// Nodes that remember no membership have a majority only if they are as many as `bootstrap_expect`.
    BootstrapExpect = "bootstrap-expect",
    /// Nodes without votes start no cluster without a majority of the member set that they have witnessed.
    CountWitnessed = "count-witnessed",
    /// A node that restarts before it has a vote remembers that set.
    StoreWitnessed = "store-witnessed",
    /// A starting node learns the set that its peers have witnessed.
    AdoptWitnessed = "adopt-witnessed",
    /// A new member set counts alone only once the nodes that know it have a majority of each earlier one.
    JointMajority = "joint-majority",
    /// A node with a disk accepts a new member set only once it has stored it.
    StoreMembership = "store-membership",
    /// A member with a disk stays in the membership if its removal doesn't make the majority smaller.
    RetainMembers = "retain-members",
    /// A node counts towards the majority of an owner only after it has joined.
    JoinBeforeCounting = "join-before-counting",
    /// A node acknowledges with fewer replicas only if it sees half of the members.
    DegradedNeedsHalf = "degraded-needs-half",
    /// A disk's vote passes to a new name only when a majority has made that name a member.
    VoteNeedsConsent = "vote-needs-consent",
    /// A node that stalls again and again keeps serving.
    ServeWhileStarved = "serve-while-starved",
}
