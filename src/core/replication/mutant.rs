//! This crate's rules for [mutation testing](orbweb_primitives::mutant).

orbweb_primitives::rules! {
    /// A large slot returns to its preferred owner only when that has a current replica.
    ReturnAfterCopy = "return-after-copy",
    /// A leaving owner doesn't register a smaller replica set.
    LeaverKeepsReplicas = "leaver-keeps-replicas",
    /// An owner chooses no replica set while too few nodes stay to register it.
    SetNeedsMajority = "set-needs-majority",
    /// An owner stops holding a slot for a follower whose pulls keep failing.
    LimitHandoverPulls = "limit-handover-pulls",
    /// A node refuses to promise an epoch if it has promised a higher one.
    Fence = "fence",
    /// A node that lost a slot to a higher promise claims it again after a backoff.
    ClaimAgain = "claim-again",
    /// A claimant pulls the data of other replicas before it serves.
    PullBeforeServing = "pull-before-serving",
    /// An owner that finds data which it lacks steps down, and claims the slot again.
    ClaimAfterDivergence = "claim-after-divergence",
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
    /// An owner calls a replica redundant only once that node knows the slot's latest replica set.
    RegisterBeforeRelease = "register-before-release",
    /// Nothing is acknowledged before the required number of replicas has stored it.
    AckAfterReplication = "ack-after-replication",
    /// A change is committed only when nodes of two zones store it.
    CommitInTwoZones = "commit-in-two-zones",
    /// The nodes of a replica set are in two zones.
    ReplicaSetInTwoZones = "replica-set-in-two-zones",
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
    /// The pull of a claim replaces the queued ones of earlier claims.
    SupersedePulls = "supersede-pulls",
    /// An epoch includes the incarnation that claimed it.
    IncarnationInEpoch = "incarnation-in-epoch",
    /// A claimant doesn't count a node as missing while snapshots arrive from it.
    TransferCountsAsResponse = "transfer-counts-as-response",
    /// An owner serves a read as current only if another node has recently confirmed its ownership.
    ReadLease = "read-lease",
    /// A new owner commits the changes that it inherited with a slot before it serves reads.
    CommitInheritedFirst = "commit-inherited-first",
    /// A node counts a change that must be on its disk as stored only once it is there.
    PersistFirst = "persist-first",
    /// An owner calls a replica redundant only once its own disk has that data.
    SyncBeforeRelease = "sync-before-release",
    /// An owner serves no registered data while all replicas of some of it may be missing.
    WaitForLatestData = "wait-for-latest-data",
    /// An owner serves inherited registered data only once its replicas have it under its epoch.
    TakeOverFirst = "take-over-first",
    /// Joining nodes start no cluster while they are still discovering nodes.
    DiscoverBeforeBootstrap = "discover-before-bootstrap",
    /// An owner relies on a replica set only once a majority has registered it.
    RegisterFirst = "register-first",
    /// A change of registered data is committed only when all registered replicas have stored it.
    OnlyReplicasCommit = "only-replicas-commit",
    /// Only its replicas or a majority can grant an owner a read lease for registered data.
    LeaseFromReplicas = "lease-from-replicas",
    /// A new owner serves no registered data while the previous one may have a read lease.
    WaitOutLease = "wait-out-lease",
    /// A renewal extends a node lease only if the grantor has changed no promise since it confirmed the list of slots.
    LeaseNeedsGeneration = "lease-needs-generation",
    /// A node lease doesn't cover a slot that was won after its list was sent.
    LeaseCoversListed = "lease-covers-listed",
    /// An owner gives up the slots that a grantor has rejected, before it relies on that grantor's node lease.
    LeaseExcludesRejected = "lease-excludes-rejected",
    /// A replica's node lease counts for registered data only once that replica has registered the replica set.
    LeaseNeedsRegistration = "lease-needs-registration",
    /// A node that has lost its state doesn't count towards the majority that knows the latest replica set.
    MajorityKnowsSet = "majority-knows-set",
    /// A node that is new, or has lost its votes, recalls the members' promises before it registers a set.
    RecallPromises = "recall-promises",
    /// A new node does so again when it has become a member.
    RecallAsMember = "recall-as-member",
    /// Each node does so again when members were removed.
    RecallAfterRemoval = "recall-after-removal",
    /// A node that recalls confirms no outdated replica set: it adopts the members' sets, and without a disk doubts older ones.
    RecallSets = "recall-sets",
    /// A node isn't ready while the replica set of a slot names a failed node, or a member hasn't registered it.
    ReadyAfterRegistration = "ready-after-registration",
    /// A leaving node stays until the others have a majority without it.
    LeaveAfterCommit = "leave-after-commit",
    /// A node with a disk confirms a promise or a replica set only once it has stored it.
    StoreVotes = "store-votes",
    /// A restarted node counts as the replica that its predecessor was only if its disk is complete.
    CompleteDisk = "complete-disk",
    /// After an unclean failover, the changes of the missing replicas are merged, even if they seem uncommitted.
    MarkUncleanFailover = "mark-unclean-failover",
    /// A new replica set commits an empty change before its first write.
    ConfirmNewSet = "confirm-new-set",
    /// A slot without a known replica set waits for all nodes.
    UnknownSetWaits = "unknown-set-waits",
    /// A follower that has dropped data, or can't apply a change, notifies the owner and doesn't count as a full replica.
    RevokeSnapshot = "revoke-snapshot",
    /// A follower that has dropped data repeats its revocation until it pulls a new snapshot.
    RepeatRevocations = "repeat-revocations",
    /// A slot whose replicas have all returned with empty disks doesn't resume by itself.
    BlankDiskIsMissing = "blank-disk-is-missing",
    /// An owner without a quorum claims a slot again whose log is blocked by registered data.
    UnblockWithoutQuorum = "unblock-without-quorum",
    /// The wait for missing replicas continues under the slot's next owner.
    InheritWait = "inherit-wait",
    /// A slot reports that it may have lost tracked changes only until the last of them has expired.
    LossesExpire = "losses-expire",
    /// The next owner of such a slot knows of the loss.
    InheritLoss = "inherit-loss",
    /// So does a node that restarts with its disk.
    StoreLoss = "store-loss",
    /// The loss ends when a replica returns with its data.
    ReturnEndsLoss = "return-ends-loss",
}
