//! Rules of the cores that a test build can switch off: a simulation or a test must then fail. Only
//! builds with `--cfg mutants` can do so; in all others [`without`] is `false` at compile time.
//! In such a build, the environment variable `ORBWEB_WITHOUT` names the rule that is off.
//!
//! To add a rule, name it in the list below, and ask [`without`] where the code follows it. `.ci/sim mutants`
//! then expects that the simulations miss it; its tables list the rules that need a directed test or whole nodes.

macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident = $name:literal,)+) => {
        /// A rule that can be switched off.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u8)]
        pub enum Rule {
            $($(#[$doc])* $rule),+
        }

        impl Rule {
            /// All of them, with the names that the simulations know them by.
            pub const ALL: [(Self, &'static str); [$($name),+].len()] = [$((Self::$rule, $name)),+];
        }
    };
}

rules! {
    /// A node refuses a promise if it has given a higher one.
    Fence = "fence",
    /// A node that lost a slot to a higher promise claims it again after a pause.
    ClaimAgain = "claim-again",
    /// A claimant pulls what others hold before it serves.
    PullBeforeServing = "pull-before-serving",
    /// Gateways tell a claimant their interest before it serves, and compare it with the new owner at once.
    InterestInClaims = "interest-in-claims",
    /// A leaving node stays until others have what it holds.
    StayUntilReplicated = "stay-until-covered",
    /// Nothing is acknowledged before the required number of nodes holds it.
    AckAfterReplication = "all-copies",
    /// A repeated operation is answered only when enough nodes hold it.
    DedupAfterReplication = "dedup-of-held",
    /// An acknowledgement needs as many copies as are configured, even if the view is smaller. `Serving` has
    /// the exceptions.
    FixedReplicationFactor = "fixed-copies",
    /// A node claims only while it may serve.
    ClaimWhenServing = "claim-when-serving",
    /// A node claims slots of living owners only once its view rests.
    ClaimWhenStable = "claim-when-quiet",
    /// Only nodes that matter to a former owner tell it that its epoch is over.
    TargetedFencing = "few-fence",
    /// The winner of a claim tells only nodes that the slots concern.
    TargetedOwnerAnnouncement = "few-owned",
    /// An answer to a claim names the live nodes unless the claimant sees the same ones.
    ListLiveNodes = "name-other-nodes",
    /// A stream's epoch changes with the first publication after a change of owner.
    NewEpoch = "new-epoch",
    /// An epoch names the incarnation that claimed it.
    IncarnationInEpoch = "incarnation-in-epoch",
    /// A stream that is created again gets an epoch that no stream had before.
    IndexInEpoch = "index-in-epoch",
    /// A node doesn't drop a copy because the ring has changed.
    KeepOrphans = "keep-strays",
    /// The owner acknowledges an operation, not the gateway.
    OwnerAcknowledges = "owner-acknowledges",
    /// A claimant doesn't count a node as missing while copies arrive from it.
    TransferCountsAsResponse = "transfer-is-answer",
    /// An owner shows something as current only if another node has confirmed its ownership a moment ago.
    ReadLease = "read-lease",
    /// An owner answers a question only after it has committed what a follower may have shown already.
    ReadAfterDelivered = "read-behind-shown",
    /// While a holder may be missing, the owner calls no position lost.
    NoGapWhileIncomplete = "no-verdict-while-incomplete",
    /// A client that has seen a publication which the owner lacks doesn't resume.
    ReportLoss = "loss-is-told",
    /// A new owner commits what it took over with a slot before it answers reads.
    CommitInheritedFirst = "settle-first",
    /// If a user's field was changed twice, the change with the later stamp counts.
    LaterStampWins = "later-stamp",
    /// A user without connections is called offline only after a while.
    OfflineGracePeriod = "wait-for-return",
    /// A publication that a stream has dropped by its bounds isn't appended again.
    EvictedStaysEvicted = "outlived",
    /// Publications with one idempotency key are one message, even if several owners took them.
    OneMessagePerKey = "one-message-a-key",
    /// An operation keeps its number when it is sent again.
    RetryKeepsNumber = "retry-keeps-number",
    /// A client learns a new epoch before or with the first publication of it.
    ReportEpoch = "epoch-is-told",
    /// A gateway delivers only publications that continue the position that it has reached.
    ContinuesPosition = "continues-position",
    /// A gateway tells the owner when a subscription ends.
    ReportUnsubscribe = "end-is-told",
    /// A stream remembers which publications the positions of a line that parted stood for.
    RememberForks = "remember-sides",
    /// If a line that parted has dropped publications, clients that follow the other line are told of the
    /// gap.
    ReportGap = "gap-is-told",
    /// A node whose own ticks come late doesn't take others for dead.
    DetectOwnStall = "self-doubt",
    /// When two lines of a stream meet, nothing is lost: what only one has is appended to the other.
    MergeBothBranches = "both-lines-stay",
    /// The place of a position depends on its epoch, not on its offset alone.
    EpochInPosition = "epoch-in-position",
    /// If two nodes know the clients of a dead one, one of them has workers told that these are gone.
    OneNodeReportsLostClients = "one-node-mourns",
    /// A line takes a word only once, however often it comes.
    ChannelDeliversOnce = "line-takes-once",
    /// A line takes no word before all earlier ones have come.
    ChannelDeliversInOrder = "line-has-no-gaps",
    /// The bus sends again what another node hasn't confirmed.
    BusRetransmits = "bus-repeats",
    /// A subscription is answered only when the living nodes know of it.
    BusWaitsForAcks = "bus-waits-for-answers",
    /// A node that hasn't told yet who listens there gets all messages.
    BusSendsToUnannounced = "bus-sends-to-untold",
    /// A node that has just started keeps its messages for nodes that it doesn't know yet.
    BusBuffersAtStartup = "bus-keeps-early",
    /// Messages wait for a node that is missing for a moment.
    BusWaitsForMissing = "bus-waits-for-missing",
    /// If messages for a node were given up, its subscribers are cut off.
    BusReportsGaps = "bus-tells-of-gaps",
    /// A node that has forgotten the subscriptions of another one asks for them again.
    BusResyncsSubscriptions = "bus-asks-again",
    /// Subscribers on a node that is missing or doesn't answer aren't counted.
    BusCountsLiveNodes = "bus-counts-the-living",
    /// Neither publishers nor subscribers wait long for a node that is stuck.
    BusSkipsStalledNodes = "bus-leaves-the-stuck",
    /// A removal from a history covers all that is in the log before it.
    RemovalCoversLog = "removal-covers-log",
    /// A copy doesn't bring back what was removed from a history.
    RemovedStaysRemoved = "removed-stays-away",
    /// An event is kept until the operator's backend has confirmed it.
    RetainEventsUntilAcked = "events-wait",
    /// All nodes that hold a publication keep the event about it, too.
    FollowersKeepEvents = "followers-keep-events",
    /// A new owner looks which connections of users have ended meanwhile.
    NewOwnerChecksConnections = "next-owner-looks",
    /// After all nodes were down, the next epoch of a slot is above all that there were.
    EpochFloor = "epoch-floor",
    /// After all nodes were down, a node waits for the others before it uses what its disk has.
    WaitForOthers = "wait-for-others",
    /// Data on a disk ages by the time that its cluster has lived without it.
    DiskDataAges = "disk-ages",
    /// With `data_sync = "0s"`, a node holds only what its disk has.
    PersistFirst = "stored-first",
    /// The interest that a gateway tells with its promise replaces its requests from before the claim.
    LatestInterest = "latest-interest",
    /// Bytes that are cut off a file after a failed write don't come back with a power loss.
    DurableTruncation = "cuts-last",
    /// If a value was changed twice, the change with the later stamp counts.
    LaterValueWins = "later-value",
    /// An operation on values that comes again gets its first reply, and doesn't run again.
    RetryGetsFirstReply = "first-reply",
    /// An owner shows a value only once it is committed.
    ValuesReadCommitted = "values-shown-committed",
    /// An owner serves no values while all holders of some may be missing.
    NoValuesWhileIncomplete = "no-values-while-lacking",
    /// A table of values replaces an earlier one, with the uncommitted changes that only that one has.
    LaterHistoryWins = "later-history-wins",
    /// A key that a table lacks, though its history has the key's change, doesn't come back.
    HistoryImpliesDeletions = "history-shows-deletions",
    /// An owner shows the values that it took over only once its replicas have them under its epoch.
    TakeOverFirst = "take-over-first",
    /// An owner counts on a replica set only once a majority has registered it.
    RegisterFirst = "register-first",
    /// A change of values is committed only when all registered replicas hold it.
    OnlyReplicasCommit = "only-replicas-commit",
    /// Only its replicas or a majority can give an owner a lease for reading values.
    LeaseFromReplicas = "lease-from-replicas",
    /// A new owner serves no values while the last one may have a lease.
    WaitOutLease = "wait-out-lease",
    /// A node that has lost its memory doesn't belong to the majority that knows the latest replica set.
    MajorityKnowsSet = "majority-knows-set",
    /// A transaction runs only if its guards hold.
    CheckGuards = "guards-hold",
    /// A job stays in its queue until its taker confirms it.
    JobsAreLeased = "jobs-are-lent",
    /// A node that joins counts at once among those of which a degraded node must see half.
    JoiningNodesCount = "newcomers-count",
    /// Nodes that remember no membership have a majority only if they outnumber the seeds that they don't see.
    OutnumberSeeds = "outnumber-seeds",
    /// While members are missing, a node that has restarted doesn't count for a majority.
    RestartedDontVote = "restarted-dont-vote",
    /// A later copy of a refused operation on values doesn't run.
    RefusedStaysRefused = "refused-stays-refused",
    /// An owner shows a key as expired only once its replicas have deleted it.
    ExpiryIsLogged = "expiry-is-logged",
    /// A node counts for the majority of an owner only after it has joined.
    JoinBeforeCounting = "join-before-counting",
    /// The fingerprint of a slot says which idempotency keys it has had.
    KeysAreCompared = "keys-are-compared",
    /// A field that a holder lacks, though its ranges have the field's change, doesn't come back.
    RangesImplyDeletions = "ranges-show-deletions",
    /// When two histories are merged, a transaction that conflicts is undone as a whole.
    AtomicRollback = "whole-transactions",
    /// A slot that has gone on without its holders keeps its tombstones for their return.
    KeepTombstones = "keep-tombstones",
    /// With `partition = "majority"`, a slot without a known replica set waits for all nodes.
    UnknownSetWaits = "unknown-set-waits",
}

/// Whether a rule is switched off.
#[cfg(not(mutants))]
pub const fn without(_rule: Rule) -> bool {
    false
}

#[cfg(mutants)]
pub use switch::{switch_off, without};

#[cfg(mutants)]
mod switch {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Rule;

    /// The discriminant of no rule.
    const NONE: u8 = u8::MAX;

    /// The discriminant of the rule that is switched off.
    static OFF: LazyLock<AtomicU8> =
        LazyLock::new(|| AtomicU8::new(from_environment().map_or(NONE, |rule| rule as u8)));

    /// Whether a rule is switched off.
    ///
    /// # Panics
    /// If `ORBWEB_WITHOUT` is set to a name that no rule has.
    pub fn without(rule: Rule) -> bool {
        OFF.load(Ordering::Relaxed) == rule as u8
    }

    /// Switches one rule off for the rest of the process, in place of the one that `ORBWEB_WITHOUT` names.
    pub fn switch_off(rule: Rule) {
        OFF.store(rule as u8, Ordering::Relaxed);
    }

    fn from_environment() -> Option<Rule> {
        let wanted = std::env::var_os("ORBWEB_WITHOUT").filter(|name| !name.is_empty())?;
        match Rule::ALL.into_iter().find(|(_, name)| wanted == *name) {
            Some((rule, _)) => Some(rule),
            None => panic!("ORBWEB_WITHOUT names no rule: {wanted:?}; see src/cores/mutant.rs"),
        }
    }
}
