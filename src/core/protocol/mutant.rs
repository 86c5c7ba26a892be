//! Mutation testing: protocol rules that a test build can disable. A simulation or a test must then fail. Only builds
//! with `--cfg mutants` can disable a rule; in all others [`is_disabled`] is `false` at compile time. In such a build,
//! the environment variable `ORBWEB_WITHOUT` names the disabled rule.
//!
//! To add a rule, name it in the list below, and call [`is_disabled`] where the code enforces it. `.ci/sim mutants`
//! then expects the simulations to fail without it. The tables in that script list the rules that need a directed test
//! or complete nodes.

macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident = $name:literal,)+) => {
        /// A protocol rule that can be disabled.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum Rule {
            $($(#[$doc])* $rule),+
        }

        impl Rule {
            /// All rules, with the names that the simulations use.
            pub const ALL: [(Self, &'static str); [$($name),+].len()] = [$((Self::$rule, $name)),+];
        }
    };
}

rules! {
    /// The Redis databases that aren't sharded lie in one slot each.
    WholeDatabases = "whole-databases",
    /// An owner refuses a key that the layout in its slot places elsewhere.
    CheckPlacement = "check-placement",
    /// A key is copied to its new slot only if no other node has copied one since it was read.
    GuardMoves = "guard-moves",
    /// A large slot has a spare replica, so that its writes wait for no copy after a failure.
    SpareReplica = "spare-replica",
    /// A large slot returns to its preferred owner only when that has a current replica.
    ReturnAfterCopy = "return-after-copy",
    /// A node that gets no values, because it seemed to have them, checks that it still does.
    VerifyOmittedTable = "verify-omitted-table",
    /// A change of values that is applied later than it was received is written to the disk again.
    JournalLateChanges = "journal-late-changes",
    /// A replay applies the changes that were written during a rewrite to its result.
    ReplayDuringRewrite = "replay-during-rewrite",
    /// A node refuses to promise an epoch if it has promised a higher one.
    Fence = "fence",
    /// A node that lost a slot to a higher promise claims it again after a backoff.
    ClaimAgain = "claim-again",
    /// A claimant pulls the data of other replicas before it serves.
    PullBeforeServing = "pull-before-serving",
    /// Requesters send a claimant their interest before it serves, and compare it with the new owner immediately.
    InterestInClaims = "interest-in-claims",
    /// A leaving node stays until its data is replicated to other nodes.
    StayUntilReplicated = "stay-until-replicated",
    /// A node sends changes or snapshots again only when a probe shows that they aren't in transit.
    ProbeBeforeResending = "probe-before-resending",
    /// A requester sends a request to the same node again only when that node doesn't have it.
    InquireBeforeResending = "inquire-before-resending",
    /// A leaving owner serves a slot until its next owner has a replica.
    MoveAfterCopy = "move-after-copy",
    /// A claimant serves each slot as soon as it has pulled that slot.
    WinPulledSlots = "win-pulled-slots",
    /// With `partition = "majority"`, a leaving node stays while a slot has no registered replica in the view.
    StayWhileRegistered = "stay-while-registered",
    /// A node keeps its replica while it is in the latest replica set that it knows.
    KeepWhileRegistered = "keep-while-registered",
    /// An owner calls a replica redundant only once that node knows the slot's latest replica set.
    RegisterBeforeRelease = "register-before-release",
    /// Nothing is acknowledged before the required number of replicas has stored it.
    AckAfterReplication = "ack-after-replication",
    /// A slot whose replicas would share a zone gets one more in another zone.
    Zones = "zones",
    /// A change is committed only when nodes of two zones store it.
    CommitInTwoZones = "commit-in-two-zones",
    /// The registered replicas of a slot's values are in two zones.
    ReplicaSetInTwoZones = "replica-set-in-two-zones",
    /// The substitute for an unresponsive follower is in another zone than the owner.
    SubstituteInOtherZone = "substitute-in-other-zone",
    /// A retried operation is acknowledged only when enough replicas have stored it.
    DedupAfterReplication = "dedup-after-replication",
    /// An acknowledgement needs the configured replication factor, even if the view is smaller. `Serving` lists the
    /// exceptions.
    FixedReplicationFactor = "fixed-replication-factor",
    /// A node claims only while it may serve.
    ClaimWhenServing = "claim-when-serving",
    /// A node claims slots of live owners only once its view is stable.
    ClaimWhenStable = "claim-when-stable",
    /// Only nodes that a former owner depends on notify it that its epoch is superseded.
    TargetedFencing = "targeted-fencing",
    /// The winner of a claim notifies only the nodes that the slots affect.
    TargetedOwnerAnnouncement = "targeted-owner-announcement",
    /// A response to a claim lists the live nodes unless the claimant sees the same ones.
    ListLiveNodes = "list-live-nodes",
    /// A stream's epoch changes with the first publication after a change of owner.
    NewEpoch = "new-epoch",
    /// An epoch includes the incarnation that claimed it.
    IncarnationInEpoch = "incarnation-in-epoch",
    /// A recreated stream gets an epoch that no stream had before.
    IndexInEpoch = "index-in-epoch",
    /// A node doesn't drop a replica because the ring has changed.
    KeepOrphans = "keep-orphans",
    /// The owner acknowledges an operation, not the requester.
    OwnerAcknowledges = "owner-acknowledges",
    /// A claimant doesn't count a node as missing while snapshots arrive from it.
    TransferCountsAsResponse = "transfer-counts-as-response",
    /// An owner serves a read as current only if another node has recently confirmed its ownership.
    ReadLease = "read-lease",
    /// An owner responds to a query only after it has committed everything that a follower may have delivered already.
    ReadAfterDelivered = "read-after-delivered",
    /// While a replica may be missing, the owner doesn't declare any position unrecoverable.
    NoGapWhileIncomplete = "no-gap-while-incomplete",
    /// A client doesn't resume if it has seen a publication that the owner doesn't have.
    ReportLoss = "report-loss",
    /// A new owner commits the changes that it inherited with a slot before it serves reads.
    CommitInheritedFirst = "commit-inherited-first",
    /// If a field of a user's record was changed twice, the change with the later stamp wins.
    LaterStampWins = "later-stamp-wins",
    /// A user without connections is marked offline only after a grace period.
    OfflineGracePeriod = "offline-grace-period",
    /// A publication that a stream has evicted because of its limits isn't appended again.
    EvictedStaysEvicted = "evicted-stays-evicted",
    /// Publications with the same idempotency key are one message, even if several owners accepted them.
    OneMessagePerKey = "one-message-per-key",
    /// An operation keeps its number when it is retried.
    RetryKeepsNumber = "retry-keeps-number",
    /// A client learns of a new epoch no later than with the first publication of that epoch.
    ReportEpoch = "report-epoch",
    /// A requester delivers only publications that continue the position that it has reached.
    ContinuesPosition = "continues-position",
    /// A requester notifies the owner when a client unsubscribes.
    ReportUnsubscribe = "report-unsubscribe",
    /// A stream remembers which publications the positions of a diverged branch referred to.
    RememberForks = "remember-forks",
    /// If a diverged branch has evicted publications, clients that follow the other branch are notified of the gap.
    ReportGap = "report-gap",
    /// A node whose own ticks are late doesn't declare other nodes dead.
    DetectOwnStall = "detect-own-stall",
    /// A member that stalls repeatedly, or whose disk blocks acknowledgements, gives up its slots.
    Standby = "standby",
    /// No more members are on standby than are healthy.
    StandbyLimit = "standby-limit",
    /// A member returns from standby only after it has been well for a while.
    StandbyProbation = "standby-probation",
    /// Merging two branches of a stream loses nothing: publications that only one has are appended to the other.
    MergeBothBranches = "merge-both-branches",
    /// A position is resolved by its epoch and its offset, not by its offset alone.
    EpochInPosition = "epoch-in-position",
    /// If two nodes know the clients of a dead node, only one of them notifies the workers that these clients are gone.
    OneNodeReportsLostClients = "one-node-reports-lost-clients",
    /// A GatewayWorker node keeps the queue and the routes of a node that is missing, but may still run.
    KeepMissingGateway = "keep-missing-gateway",
    /// Queries of PHP processes include the clients of a missing node until it is declared failed.
    QuerySuspectedGateway = "query-suspected-gateway",
    /// Workers get no `onClose` for a client of a failed node if its user is connected elsewhere.
    SkipReturnedUsers = "skip-returned-users",
    /// `onClose` for the clients of a failed node waits while new clients are logging in.
    WaitForLogins = "wait-for-logins",
    /// By default, `onClose` for a client of a failed node runs only in the worker that served it.
    CloseInSameWorker = "close-in-same-worker",
    /// A node that returns closes the clients for which workers got `onClose` in its absence.
    CloseReportedClients = "close-reported-clients",
    /// With `partition = "majority"`, a node in the minority sends no `onClose` for the clients of other nodes.
    MinorityReportsNobody = "minority-reports-nobody",
    /// A reliable channel between two nodes delivers a message only once, however often it arrives.
    ChannelDeliversOnce = "channel-delivers-once",
    /// A reliable channel delivers a message only after all earlier ones have arrived.
    ChannelDeliversInOrder = "channel-delivers-in-order",
    /// The bus, which carries messages between backend processes, retransmits messages that another node hasn't
    /// acknowledged.
    BusRetransmits = "bus-retransmits",
    /// A subscription is acknowledged only when all live nodes know of it.
    BusWaitsForAcks = "bus-waits-for-acks",
    /// A node that hasn't announced its subscriptions yet gets all messages.
    BusSendsToUnannounced = "bus-sends-to-unannounced",
    /// A node that has just started buffers its messages for nodes that it doesn't know yet.
    BusBuffersAtStartup = "bus-buffers-at-startup",
    /// Messages are buffered for a node that is briefly missing.
    BusWaitsForMissing = "bus-waits-for-missing",
    /// If messages for a node were dropped, its subscribers are disconnected.
    BusReportsGaps = "bus-reports-gaps",
    /// A node that has discarded the subscriptions of a peer requests them again.
    BusResyncsSubscriptions = "bus-resyncs-subscriptions",
    /// Subscribers on a failed node aren't counted.
    BusCountsLiveNodes = "bus-counts-live-nodes",
    /// Subscribers on a missing node are counted and served until it is declared failed.
    BusKeepsSuspected = "bus-keeps-suspected",
    /// Neither publishers nor subscribers wait long for a stalled node.
    BusSkipsStalledNodes = "bus-skips-stalled-nodes",
    /// A removal from a history covers everything that precedes it in the replication log.
    RemovalCoversLog = "removal-covers-log",
    /// A snapshot doesn't restore publications that were removed from a history.
    RemovedStaysRemoved = "removed-stays-removed",
    /// A webhook event is retained until the backend has acknowledged it.
    RetainEventsUntilAcked = "retain-events-until-acked",
    /// Every replica of a publication also stores the webhook event about it.
    FollowersKeepEvents = "followers-keep-events",
    /// A new owner checks which connections of users have closed in the meantime.
    NewOwnerChecksConnections = "new-owner-checks-connections",
    /// After a full cluster restart, the next epoch of a slot is higher than all earlier ones.
    EpochFloor = "epoch-floor",
    /// After a full cluster restart, a node waits for the others before it uses the data on its disk.
    WaitForOthers = "wait-for-others",
    /// Data on a disk ages by the time for which its cluster has run without it.
    DiskDataAges = "disk-data-ages",
    /// With `data_sync = "0s"`, a node counts a change as stored only once it is on its disk.
    PersistFirst = "persist-first",
    /// The interest that a requester sends with its promise replaces its requests from before the claim.
    LatestInterest = "latest-interest",
    /// Bytes that are truncated from a file after a failed write don't reappear after a power loss.
    DurableTruncation = "durable-truncation",
    /// If a value was changed twice, the change with the later stamp wins.
    LaterValueWins = "later-value-wins",
    /// A retried operation on values gets its original reply, and doesn't run again.
    RetryGetsFirstReply = "retry-gets-first-reply",
    /// An owner returns a value only once it is committed.
    ValuesReadCommitted = "values-read-committed",
    /// An owner serves no values while all replicas of some of them may be missing.
    NoValuesWhileIncomplete = "no-values-while-incomplete",
    /// A value table replaces an earlier one, including the uncommitted changes that only the earlier one has.
    LaterHistoryWins = "later-history-wins",
    /// A key isn't resurrected if a table doesn't have it although the table's history includes the key's change.
    HistoryImpliesDeletions = "history-implies-deletions",
    /// An owner serves inherited values only once its replicas have them under its epoch.
    TakeOverFirst = "take-over-first",
    /// An owner relies on a replica set only once a majority has registered it.
    RegisterFirst = "register-first",
    /// A change of values is committed only when all registered replicas have stored it.
    OnlyReplicasCommit = "only-replicas-commit",
    /// Only its replicas or a majority can grant an owner a read lease for values.
    LeaseFromReplicas = "lease-from-replicas",
    /// A new owner serves no values while the previous one may have a read lease.
    WaitOutLease = "wait-out-lease",
    /// A renewal extends a node lease only if the grantor has changed no promise since it confirmed the list of slots.
    LeaseNeedsGeneration = "lease-needs-generation",
    /// A node lease doesn't cover a slot that was won after its list was sent.
    LeaseCoversListed = "lease-covers-listed",
    /// An owner gives up the slots that a grantor has rejected, before it relies on that grantor's node lease.
    LeaseExcludesRejected = "lease-excludes-rejected",
    /// A replica's node lease counts for values only once that replica has registered the replica set.
    LeaseNeedsRegistration = "lease-needs-registration",
    /// A node that has lost its state doesn't count towards the majority that knows the latest replica set.
    MajorityKnowsSet = "majority-knows-set",
    /// A transaction runs only if its guards match.
    CheckGuards = "check-guards",
    /// A job stays in its queue until its worker acknowledges it.
    JobsAreLeased = "jobs-are-leased",
    /// A joining node immediately counts towards the quorum: a node that serves with too few replicas must see half of
    /// the counted nodes.
    JoiningNodesCount = "joining-nodes-count",
    /// Nodes that remember no membership have a majority only if they outnumber the seeds that they don't see.
    OutnumberSeeds = "outnumber-seeds",
    /// While members are missing, a restarted node doesn't count towards a majority.
    RestartedDontVote = "restarted-dont-vote",
    /// Nodes that remember no membership have a majority only if they are as many as `bootstrap_expect`.
    BootstrapExpect = "bootstrap-expect",
    /// A new member set counts alone only once the nodes that know it have a majority of each earlier one.
    JointMajority = "joint-majority",
    /// A node with a disk accepts a new member set only once it has stored it.
    StoreMembership = "store-membership",
    /// A member with a disk stays in the membership if its removal doesn't make the majority smaller.
    RetainMembers = "retain-members",
    /// A leaving node stays until the others have a majority without it.
    LeaveAfterCommit = "leave-after-commit",
    /// With `partition = "majority"`, a node with a disk confirms a promise or a replica set only once it has stored it.
    StoreVotes = "store-votes",
    /// A restarted node counts as the replica that its predecessor was only if its disk is complete.
    CompleteDisk = "complete-disk",
    /// After an unclean failover, the changes of the missing replicas are merged, even if they seem uncommitted.
    MarkUncleanFailover = "mark-unclean-failover",
    /// Without `partition = "majority"`, a new replica set commits an empty change before its first write.
    ConfirmNewSet = "confirm-new-set",
    /// A node without a stable membership takes over from a leaving one.
    SucceedLeavingNode = "succeed-leaving-node",
    /// A later duplicate of a refused operation on values doesn't run.
    RefusedStaysRefused = "refused-stays-refused",
    /// An owner reports a key as expired only once its replicas have deleted it.
    ExpiryIsLogged = "expiry-is-logged",
    /// A node counts towards the majority of an owner only after it has joined.
    JoinBeforeCounting = "join-before-counting",
    /// The fingerprint of a slot covers the idempotency keys that the slot has seen.
    KeysAreCompared = "keys-are-compared",
    /// A field isn't resurrected if a replica doesn't have it although the replica's change ranges include the field's
    /// change.
    RangesImplyDeletions = "ranges-imply-deletions",
    /// When two diverged value tables are merged, a conflicting transaction is rolled back as a whole.
    AtomicRollback = "atomic-rollback",
    /// A follower installs its owner's value table or keeps its own, and never merges the two by key.
    OnlyOwnersMerge = "only-owners-merge",
    /// A merge by key gives a value table a version that only copies of the result have.
    MergesAreVersioned = "merges-are-versioned",
    /// An owner exports nothing to a backup while only missing nodes may have some of its slot's data.
    ExportNeedsReplica = "export-needs-replica",
    /// A restored publication is appended only right after its predecessor.
    RestoreContinuesStream = "restore-continues-stream",
    /// A restored publication is skipped only if the one in its place is committed.
    RestoreSkipsCommitted = "restore-skips-committed",
    /// A restore doesn't replace a field of a user's record.
    RestoreKeepsFields = "restore-keeps-fields",
    /// After an unclean failover, a slot retains its tombstones until its missing replicas return.
    KeepTombstones = "keep-tombstones",
    /// With `partition = "majority"`, a slot without a known replica set waits for all nodes.
    UnknownSetWaits = "unknown-set-waits",
    /// Two collections that were changed on both sides of a partition are merged member by member.
    MergeMembers = "merge-members",
    /// A member isn't resurrected if a table doesn't have it although the table's history includes the member's change.
    HistoryImpliesRemovals = "history-implies-removals",
    /// Every replica applies the removal of a member.
    ReplicateRemovals = "replicate-removals",
    /// While a script runs, other writes to the values of its slot wait.
    ScriptLocksSlot = "script-locks-slot",
    /// Requests for values don't time out while their owner runs a long script or replicates a large write.
    WaitWhileBusy = "wait-while-busy",
    /// An owner doesn't append a publication after a later one of the same requester.
    NoLateAppend = "no-late-append",
    /// When a parked request expires, the owner serves those that were parked behind it.
    ServeAfterExpiry = "serve-after-expiry",
    /// A pull lists where a stream's earlier epochs end, so an outdated replica doesn't send all of its publications.
    ListEarlierEpochs = "list-earlier-epochs",
    /// A requester compares its member lists with the owners', and announces the joins and leaves that it has missed.
    RepairMemberLists = "repair-member-lists",
    /// A new connection gets the messages in its inbox that no connection of its user has received.
    ReplayUnread = "replay-unread",
    /// A message in an inbox counts as received only when the client has answered a later ping.
    ReceiptNeedsPong = "receipt-needs-pong",
    /// The owner of an inbox stores how far its user has received it.
    StoreReceipts = "store-receipts",
    /// A reconnecting client gets a stored subscription from the position at which it began.
    StartStoredSubscription = "start-stored-subscription",
    /// A follower that has dropped data, or can't apply a change, notifies the owner and doesn't count as a full replica.
    RevokeSnapshot = "revoke-snapshot",
}

/// Whether a rule is disabled.
#[cfg(not(mutants))]
pub const fn is_disabled(_rule: Rule) -> bool {
    false
}

#[cfg(mutants)]
pub use switch::{is_disabled, switch_off};

#[cfg(mutants)]
mod switch {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Rule;

    /// The discriminant that means that no rule is disabled.
    const NONE: u8 = u8::MAX;

    /// The discriminant of the disabled rule.
    static OFF: LazyLock<AtomicU8> =
        LazyLock::new(|| AtomicU8::new(from_environment().map_or(NONE, |rule| rule as u8)));

    /// Whether a rule is disabled.
    ///
    /// # Panics
    /// If `ORBWEB_WITHOUT` is set to a name that no rule has.
    pub fn is_disabled(rule: Rule) -> bool {
        OFF.load(Ordering::Relaxed) == rule as u8
    }

    /// Disables one rule for the lifetime of the process. Overrides `ORBWEB_WITHOUT`.
    pub fn switch_off(rule: Rule) {
        OFF.store(rule as u8, Ordering::Relaxed);
    }

    fn from_environment() -> Option<Rule> {
        let wanted = std::env::var_os("ORBWEB_WITHOUT").filter(|name| !name.is_empty())?;
        match Rule::ALL.into_iter().find(|(_, name)| wanted == *name) {
            Some((rule, _)) => Some(rule),
            None => panic!(
                "unknown rule in ORBWEB_WITHOUT: {wanted:?}; see src/core/protocol/mutant.rs"
            ),
        }
    }
}
