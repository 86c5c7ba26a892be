//! This crate's rules for [mutation testing](orbweb_protocol::rules).

orbweb_protocol::rules! {
    /// A large slot returns to its preferred owner only when that has a current replica.
    ReturnAfterCopy = "return-after-copy",
    /// A leaving owner doesn't register a smaller replica set.
    LeaverKeepsReplicas = "leaver-keeps-replicas",
    /// An owner stops holding a slot for a follower whose pulls keep failing.
    LimitHandoverPulls = "limit-handover-pulls",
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
    /// A leaving owner serves a slot until its next owner has a replica.
    MoveAfterCopy = "move-after-copy",
    /// A claimant serves each slot as soon as it has pulled that slot.
    WinPulledSlots = "win-pulled-slots",
    /// A leaving node stays while a slot has no registered replica in the view.
    StayWhileRegistered = "stay-while-registered",
    /// A node keeps its replica while it is in the latest replica set that it knows.
    KeepWhileRegistered = "keep-while-registered",
    /// An owner calls a replica redundant only once that node knows the slot's latest replica set.
    RegisterBeforeRelease = "register-before-release",
    /// Nothing is acknowledged before the required number of replicas has stored it.
    AckAfterReplication = "ack-after-replication",
    /// A change is committed only when nodes of two zones store it.
    CommitInTwoZones = "commit-in-two-zones",
    /// The registered replicas of a slot's values are in two zones.
    ReplicaSetInTwoZones = "replica-set-in-two-zones",
    /// A retried operation is acknowledged only when enough replicas have stored it.
    DedupAfterReplication = "dedup-after-replication",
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
    /// An epoch includes the incarnation that claimed it.
    IncarnationInEpoch = "incarnation-in-epoch",
    /// A node doesn't drop a replica because the ring has changed.
    KeepOrphans = "keep-orphans",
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
    /// A user without connections is marked offline only after a grace period.
    OfflineGracePeriod = "offline-grace-period",
    /// A stream records that a node has lost its position.
    RecordLostCatchUp = "record-lost-catch-up",
    /// A stream records that a client which subscribes again on its connection has lost its position.
    RecordLostResubscribe = "record-lost-resubscribe",
    /// A stream that has replaced a missing one records that a reconnecting client has lost its position.
    RecordLostResume = "record-lost-resume",
    /// The client continues only when that record is committed.
    CommitLossMarker = "commit-loss-marker",
    /// Followers get the gaps before publications that are appended again together with these.
    ReplicateGaps = "replicate-gaps",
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
    /// Data on a disk ages by the time for which its cluster has run without it.
    DiskDataAges = "disk-data-ages",
    /// With `data_sync = "0s"`, a node counts a change as stored only once it is on its disk.
    PersistFirst = "persist-first",
    /// The interest that a requester sends with its promise replaces its requests from before the claim.
    LatestInterest = "latest-interest",
    /// A retried operation on values gets its original reply, and doesn't run again.
    RetryGetsFirstReply = "retry-gets-first-reply",
    /// An owner returns a value only once it is committed.
    ValuesReadCommitted = "values-read-committed",
    /// An owner serves no values while all replicas of some of them may be missing.
    NoValuesWhileIncomplete = "no-values-while-incomplete",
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
    /// A node isn't ready while the replica set of a slot names a failed node, or a member hasn't registered it.
    ReadyAfterRegistration = "ready-after-registration",
    /// With `data_sync = "0s"`, a disk learns that the last change of values is committed.
    StoreCommits = "store-commits",
    /// With `data_sync = "0s"`, the first write after a pause waits for the commit of an empty change.
    ConfirmAfterPause = "confirm-after-pause",
    /// A leaving node stays until the others have a majority without it.
    LeaveAfterCommit = "leave-after-commit",
    /// With `partition = "majority"`, a node with a disk confirms a promise or a replica set only once it has stored it.
    StoreVotes = "store-votes",
    /// A restarted node counts as the replica that its predecessor was only if its disk is complete.
    CompleteDisk = "complete-disk",
    /// After an unclean failover, the changes of the missing replicas are merged, even if they seem uncommitted.
    MarkUncleanFailover = "mark-unclean-failover",
    /// A new replica set commits an empty change before its first write.
    ConfirmNewSet = "confirm-new-set",
    /// A later duplicate of a refused operation on values doesn't run.
    RefusedStaysRefused = "refused-stays-refused",
    /// The fingerprint of a slot covers the idempotency keys that the slot has seen.
    KeysAreCompared = "keys-are-compared",
    /// A field isn't resurrected if a replica doesn't have it although the replica's change ranges include the field's
    /// change.
    RangesImplyDeletions = "ranges-imply-deletions",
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
    /// While a script runs, other writes to the values of its slot wait.
    ScriptLocksSlot = "script-locks-slot",
/// A request for a channel doesn't wait behind requests for values.
ChannelsOvertakeValues = "channels-overtake-values",
    /// Requests for values don't time out while their owner runs a long script or replicates a large write.
    WaitWhileBusy = "wait-while-busy",
    /// An owner doesn't append a publication after a later one of the same requester.
    NoLateAppend = "no-late-append",
    /// When a parked request expires, the owner serves those that were parked behind it.
    ServeAfterExpiry = "serve-after-expiry",
    /// A pull lists where a stream's earlier epochs end, so an outdated replica doesn't send all of its publications.
    ListEarlierEpochs = "list-earlier-epochs",
    /// A new connection gets the messages in its inbox that no connection of its user has received.
    ReplayUnread = "replay-unread",
    /// The owner of an inbox stores how far its user has received it.
    StoreReceipts = "store-receipts",
    /// A follower that has dropped data, or can't apply a change, notifies the owner and doesn't count as a full replica.
    RevokeSnapshot = "revoke-snapshot",
    /// A side with less than half of the members never resumes without missing values.
    ResumeNeedsHalf = "resume-needs-half",
    /// Another side does so only after `values.replica_wait`.
    WaitForReplicas = "wait-for-replicas",
    /// That wait continues under the slot's next owner.
    InheritWait = "inherit-wait",
    /// The time in which all nodes were down counts towards a value's TTL.
    TtlRunsThroughOutage = "ttl-runs-through-outage",
    /// After a stall, an owner relays publications without history only once its ownership is confirmed.
    RelayAfterLease = "relay-after-lease",
    /// A node whose subscriptions the owner doesn't know gets all publications without history.
    RelayToUnreported = "relay-to-unreported",
    /// Replicas recognise the operations of a missing node for as long as it may retry them.
    RememberMissingRequesters = "remember-missing-requesters",
    /// In a cluster with revocations, a slot without its latest values admits no user.
    UsersWaitForRevocations = "users-wait-for-revocations",
    /// It does so only while a revocation of the cluster hasn't expired.
    RevocationsExpire = "revocations-expire",
    /// A slot that has lost its revocations admits the tokens that were issued since.
    AdmitFreshTokens = "admit-fresh-tokens",
    /// The next owner of such a slot knows of the loss.
    InheritLoss = "inherit-loss",
    /// So does a node that restarts with its disk.
    StoreLoss = "store-loss",
    /// The loss ends when a replica returns with its data.
    ReturnEndsLoss = "return-ends-loss",
    /// Only the registered replicas commit the revocation of a token.
    OnlyReplicasRevoke = "only-replicas-revoke",
}
