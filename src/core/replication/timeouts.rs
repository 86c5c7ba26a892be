//! All timeouts and intervals of the protocol, in milliseconds, and the relations between them that it relies on.
use std::ops::RangeInclusive;

use orbweb_members::departures::REJOIN_WINDOW_MS;

// Followers.

/// If a follower acknowledges nothing for this long while a commit waits, another node substitutes for it.
pub(crate) const FOLLOWER_TIMEOUT_MS: u64 = 250;
/// The owner probes a follower that has acknowledged nothing for this long. The replies then arrive before
/// [`FOLLOWER_TIMEOUT_MS`].
pub(crate) const FOLLOWER_PROBE_AFTER_MS: u64 = 50;
/// How long a commit waits for changes in transit. After that, another node may have a faster link, and substitutes for
/// the follower.
pub(crate) const TRANSIT_MS_MAX: u64 = 2_000;
/// The minimum interval between retransmissions to a follower that reports missing changes.
pub(crate) const RETRANSMIT_INTERVAL_MS: u64 = 100;
/// The maximum backoff for retransmissions to an unresponsive follower.
pub(crate) const RETRANSMIT_MS_MAX: u64 = 2_000;
/// If a follower is unresponsive for this long, its substitute is promoted and gets a snapshot.
pub(crate) const PROMOTE_SUBSTITUTE_MS: u64 = 3_000;
/// How often the commit index is sent to followers, if no later change carries it.
pub(crate) const COMMIT_INTERVAL_MS: u64 = 100;
/// How often followers that still need a snapshot are asked again to pull it, and revoke the last one again.
pub(crate) const SNAPSHOT_RETRY_MS: u64 = 1_000;
/// That interval grows by this time for each slot that waits for a snapshot, unless the snapshot is urgent. Otherwise
/// the requests for thousands of slots would fill a narrow link.
pub(crate) const SNAPSHOT_RETRY_MS_PER_SLOT: u64 = 4;

// Claims.

/// The delay before a retry to an unresponsive node.
pub(crate) const PREPARE_RETRY_MS: u64 = 250;
/// A node counts as missing if neither its response nor a part of its snapshots has arrived for this long. The claim
/// then continues without it.
pub(crate) const ACCEPTOR_TIMEOUT_MS: u64 = 1_000;
/// The delay before a retry to a missing node. If all nodes are slow because they are overloaded, retries add to the
/// load.
pub(crate) const RETRY_MISSING_MS: u64 = 2 * ACCEPTOR_TIMEOUT_MS;
/// The minimum time before and between the splits of a claim. Each is announced to the other nodes.
pub(crate) const SPLIT_INTERVAL_MS: u64 = 250;
/// How often a node announces the slots that it owns without being their preferred owner, while its view doesn't
/// change.
pub(crate) const ANNOUNCE_NON_PREFERRED_MS: u64 = 1_000;

// When to claim.

/// How long a view must be unchanged, per node in it: the more nodes there are, the longer all their changes take.
pub(crate) const DEBOUNCE_MS_PER_NODE: u64 = 15;
/// The upper limit of that delay.
pub(crate) const DEBOUNCE_MS_MAX: u64 = 500;
/// After this time, a node claims even if its view still changes.
pub(crate) const UNSTABLE_VIEW_MS_MAX: u64 = 3_000;
/// The first backoff after a lost claim. Each step is twice as long as the previous one, minus a jitter of up to half.
pub(crate) const CLAIM_BACKOFF_MS: u64 = 200;
/// The upper limit of that backoff.
pub(crate) const CLAIM_BACKOFF_MS_MAX: u64 = 10_000;
/// After a lost claim, a node backs off before it claims the slot again. If it then keeps the slot for this long, the
/// backoff is reset.
pub(crate) const BACKOFF_RESET_MS: u64 = 20_000;
/// The delay before this node reclaims a slot that it lost to a live claimant, if its own view still makes it the
/// preferred owner. By then, it should have the claimant's view.
pub(crate) const RECLAIM_DELAY_MS: u64 = 500;
/// A slot that its owner has released waits at most this long for a stable view, or for its preferred owner. That is
/// less than a failover takes.
pub(crate) const RELEASED_MS_MAX: u64 = 1_000;
/// A slot that is lost within this time after it was won isn't reclaimed at once.
pub(crate) const EARLY_LOSS_MS: u64 = 10_000;

// Leases.

/// How long a lease is valid, counted from the request.
pub const LEASE_MS: u64 = 500;
/// A read renews a node lease that is this old. So steady reads never wait, and an idle node sends nothing.
pub(crate) const RENEW_AFTER_MS: u64 = LEASE_MS / 2;
/// The delay before a lease request is retried.
pub(crate) const LEASE_RETRY_MS: u64 = 100;
/// After this time a lease has expired, even if the owner's clock runs slower than that of its grantor.
pub(crate) const GRANT_MS: u64 = LEASE_MS / 4 * 5;
/// If this process has handled no event for this long, it has stalled. Another node may have taken over its slots.
pub(crate) const STALL_MS: u64 = 300;
/// For this long after a stall, the process may still read frames that were sent to it during the stall.
pub(crate) const STALL_RECOVERY_MS: u64 = 1_000;

// Replica sets.

/// The delay before an unacknowledged `Register` is sent again.
pub(crate) const REGISTER_RETRY_MS: u64 = 250;
/// The same for a `Recall`. It doubles, because a member may be unreachable or recalling for long.
pub(crate) const RECALL_RETRY_MS: RangeInclusive<u64> = 100..=1_000;
/// The interval at which all slots that wait for replicas are reconciled. After a failover there are thousands.
pub(crate) const RECONCILE_INTERVAL_MS: u64 = 500;

// Pulls.

/// Both sides probe the bulk lane once a pull has made no progress for this long.
pub(crate) const PULL_PROBE_AFTER_MS: u64 = 500;
/// A pull is lost if its first part hasn't arrived after this time and the sender isn't sending it. A round trip takes
/// less.
pub(crate) const FIRST_PART_TIMEOUT_MS: u64 = 1_000;
/// The same timeout once a part has arrived. It is longer, because the next part may be on a slow link.
pub(crate) const NEXT_PART_TIMEOUT_MS: u64 = 2_000;
/// Both sides drop a pull that has made no progress for this long.
pub(crate) const PULL_IDLE_TIMEOUT_MS: u64 = 5_000;

// Handover.

/// How often an owner lists the slots that it holds. Each list may cause a claim.
pub(crate) const HOLD_INTERVAL_MS: u64 = 1_000;
/// How long such a list is valid. A preferred owner that pulls nothing for as long claims its slots anyway.
pub(crate) const HOLD_TIMEOUT_MS: u64 = 3 * HOLD_INTERVAL_MS;
/// How long after a view change a preferred owner waits for the list that belongs to the new view.
pub(crate) const FIRST_LIST_TIMEOUT_MS: u64 = 500;

// Orphans.

/// Orphaned replicas are reported this long after a change.
pub(crate) const REPORT_DELAY_MS: u64 = 500;
/// While a slot needs a handoff, the report is repeated with exponential backoff, up to this delay.
pub(crate) const REPORT_BACKOFF_MS_MAX: u64 = 2_000;
/// How often orphans are reported while nothing changes and none needs a handoff.
pub(crate) const REPORT_INTERVAL_MS: u64 = 5_000;
/// How often a leaving node reports its replicas. It stays until other nodes have their data.
pub(crate) const LEAVING_REPORT_MS: u64 = 200;
/// That interval is at least the duration of the handover so far divided by this, up to [`LEAVING_REPORT_MS_MAX`]. A long
/// handover means a narrow link, which the reports would fill.
pub(crate) const LEAVING_REPORT_DIVISOR: u64 = 4;
/// The upper limit of that interval.
pub(crate) const LEAVING_REPORT_MS_MAX: u64 = 1_000;

// Learners.

/// Joining nodes bootstrap a new cluster if, for this long, the view is empty and they see the same nodes.
pub(crate) const BOOTSTRAP_MS: u64 = 500;
/// How often the owner checks whether joining nodes have caught up.
pub(crate) const LEARNER_CHECK_MS: u64 = 200;
/// An owner resends `CaughtUp`, because the frame may be lost. All nodes send it, so the interval grows by this time for
/// each live node.
pub(crate) const CAUGHT_UP_RESEND_MS_PER_NODE: u64 = 20;
/// The upper limit of that interval.
pub(crate) const CAUGHT_UP_RESEND_MS_MAX: u64 = 2_000;

// Probes.

/// The interval between two probes on one lane. It doubles while there is no reply.
pub(crate) const PROBE_INTERVAL_MS: u64 = 100;
/// The upper limit of that interval.
pub(crate) const PROBE_INTERVAL_MS_MAX: u64 = 1_000;
/// How long the shortest measured round trip counts. After that, the route may have changed.
pub(crate) const ROUND_TRIP_TTL_MS: u64 = 10_000;
/// A longer round trip counts as this long, so that a stalled peer isn't mistaken for a distant one.
pub(crate) const ROUND_TRIP_MS_MAX: u64 = 1_000;
/// A round trip that is longer than this is measured again at once, because the peer may only have been busy.
pub(crate) const SHORT_ROUND_TRIP_MS: u64 = 50;

// Safety.
const _: () = {
    // The next owner waits for a grant to end. An owner whose clock runs slower would otherwise still serve reads.
    assert!(GRANT_MS > LEASE_MS);
    // A claim continues without an owner that doesn't respond. By then, its lease must have ended.
    assert!(ACCEPTOR_TIMEOUT_MS > GRANT_MS);
    // A process must notice any stall in which a claim could have timed out on it.
    assert!(STALL_MS < ACCEPTOR_TIMEOUT_MS);
    // A node that was missing from a claim must be asked again while its data is still expected.
    assert!(RETRY_MISSING_MS < REJOIN_WINDOW_MS);
};

// Progress.
const _: () = {
    // A renewal may be lost once, and steady reads still never wait.
    assert!(RENEW_AFTER_MS + 2 * LEASE_RETRY_MS <= LEASE_MS);
    // A slow link is told from a dead peer before any timeout ends.
    assert!(FOLLOWER_PROBE_AFTER_MS + PROBE_INTERVAL_MS < FOLLOWER_TIMEOUT_MS);
    assert!(PULL_PROBE_AFTER_MS + PROBE_INTERVAL_MS < FIRST_PART_TIMEOUT_MS);
    // One lost `Prepare` doesn't make a node count as missing.
    assert!(2 * PREPARE_RETRY_MS < ACCEPTOR_TIMEOUT_MS);
    // A follower that is only behind a slow link causes no snapshot for its substitute.
    assert!(TRANSIT_MS_MAX < PROMOTE_SUBSTITUTE_MS);
    // A pull counts as lost, and is restarted, before both sides forget it.
    assert!(
        FIRST_PART_TIMEOUT_MS <= NEXT_PART_TIMEOUT_MS
            && NEXT_PART_TIMEOUT_MS < PULL_IDLE_TIMEOUT_MS
    );
    // One lost list releases no slot.
    assert!(2 * HOLD_INTERVAL_MS < HOLD_TIMEOUT_MS);
    // Two nodes that keep taking a slot from each other don't return to the first backoff.
    assert!(CLAIM_BACKOFF_MS_MAX < BACKOFF_RESET_MS);
};
