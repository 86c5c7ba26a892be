//! This crate's rules for [mutation testing](orbweb_protocol::rules).

orbweb_protocol::rules! {
    /// A change of values that is applied later than it was received is written to the disk again.
    JournalLateChanges = "journal-late-changes",
    /// A replay applies the changes that were written during a rewrite to its result.
    ReplayDuringRewrite = "replay-during-rewrite",
    /// Requesters send a claimant their interest before it serves, and compare it with the new owner immediately.
    InterestInClaims = "interest-in-claims",
    /// A node keeps its replica while it is in the latest replica set that it knows.
    KeepWhileRegistered = "keep-while-registered",
    /// A retried operation is acknowledged only when enough replicas have stored it.
    DedupAfterReplication = "dedup-after-replication",
    /// An owner responds to a query only after it has committed everything that a follower may have delivered already.
    ReadAfterDelivered = "read-after-delivered",
    /// While a replica may be missing, the owner doesn't declare any position unrecoverable.
    NoGapWhileIncomplete = "no-gap-while-incomplete",
    /// During an outage, connections keep the fields of a record that its owner lacks.
    MissingRecordIsUnknown = "missing-record-is-unknown",
    /// During an outage, subscribers keep their position in a stream that its owner lacks.
    MissingStreamIsUnknown = "missing-stream-is-unknown",
    /// A client doesn't resume if it has seen a publication that the owner doesn't have.
    ReportLoss = "report-loss",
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
    /// The interest that a requester sends with its promise replaces its requests from before the claim.
    LatestInterest = "latest-interest",
    /// A retried operation on values gets its original reply, and doesn't run again.
    RetryGetsFirstReply = "retry-gets-first-reply",
    /// An owner returns a value only once it is committed.
    ValuesReadCommitted = "values-read-committed",
    /// An operation that changes nothing is answered before its commit only if it has read only committed keys.
    EarlyReplyReadsCommitted = "early-reply-reads-committed",
    /// The result of a publication, or of a change of a user, waits until a disk has that.
    SyncBeforeResult = "sync-before-result",
    /// Unless `data_sync` is an interval, a disk learns that the last change of values is committed.
    StoreCommits = "store-commits",
    /// Unless `data_sync` is an interval, the result of the first write after a pause waits for the commit of an empty change.
    ConfirmAfterPause = "confirm-after-pause",
    /// A later duplicate of a refused operation on values doesn't run.
    RefusedStaysRefused = "refused-stays-refused",
    /// The fingerprint of a slot covers the idempotency keys that the slot has seen.
    KeysAreCompared = "keys-are-compared",
    /// A field isn't resurrected if a replica doesn't have it although the replica's change ranges include the field's
    /// change.
    RangesImplyDeletions = "ranges-imply-deletions",
    /// An owner exports nothing to a backup while only missing nodes may have some of its slot's data.
    ExportNeedsReplica = "export-needs-replica",
    /// After a power loss, a history is removed only when all disks that may have its last publications are back.
    RemovalNeedsDisks = "removal-needs-disks",
    /// A retry is relayed if the first publication with its key may have died with its publisher's node.
    RetryReplacesOrphan = "retry-replaces-orphan",
    /// A restored publication is appended only right after its predecessor.
    RestoreContinuesStream = "restore-continues-stream",
    /// A restored publication is skipped only if the one in its place is committed.
    RestoreSkipsCommitted = "restore-skips-committed",
    /// A restore doesn't replace a field of a user's record.
    RestoreKeepsFields = "restore-keeps-fields",
    /// After an unclean failover, a slot retains its tombstones until its missing replicas return.
    KeepTombstones = "keep-tombstones",
    /// While a script runs, other writes to the values of its slot wait.
    ScriptLocksSlot = "script-locks-slot",
    /// A request for a channel doesn't wait behind requests for values.
    ChannelsOvertakeValues = "channels-overtake-values",
    /// Requests for values don't time out while their owner runs a long script or replicates a large write.
    WaitWhileBusy = "wait-while-busy",
    /// A large write goes at the pace of the slowest responsive follower, although a commit may not need that one.
    PaceLargeWrites = "pace-large-writes",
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
    /// The time in which all nodes were down counts towards a value's TTL.
    TtlRunsThroughOutage = "ttl-runs-through-outage",
    /// After an outage, an owner relays publications without history only once its ownership is confirmed.
    RelayAfterLease = "relay-after-lease",
    /// A node whose subscriptions the owner doesn't know gets all publications without history.
    RelayToUnreported = "relay-to-unreported",
    /// Replicas recognise the operations of a missing node for as long as it may retry them.
    RememberMissingRequesters = "remember-missing-requesters",
    /// In a cluster with revocations, a slot without its latest values admits no user.
    UsersWaitForRevocations = "users-wait-for-revocations",
    /// A slot that has lost its revocations admits the tokens that were issued since.
    AdmitFreshTokens = "admit-fresh-tokens",
    /// Only the registered replicas commit the revocation of a token.
    OnlyReplicasRevoke = "only-replicas-revoke",
    /// A node doesn't drop a replica because the ring has changed.
    KeepOrphans = "keep-orphans",
}
