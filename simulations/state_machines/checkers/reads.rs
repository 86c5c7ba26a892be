//! Reads are never stale: a response contains everything that was acknowledged before the query, even while an old
//! owner does not know of the new one.
//!
//! This always holds if no node is declared dead before its read leases expire. Otherwise a claimant does not wait for
//! leases. It also does not query nodes that it wrongly considers dead, and these may still confirm the old owner. Two
//! kinds of stale reads are then allowed:
//!
//! - The old owner may miss what the new one acknowledged, as long as it is confirmed by a node that has not promised
//!   the slot to another.
//! - The new owner may miss what the old one acknowledged, if it cannot reach those replicas.
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_streams::stream::READ_LEN_MAX;

use super::promises::PromiseChecker;
use crate::channel_clients::ChannelClients;

/// How many of the latest acknowledged publications are checked. A response has at most 300.
const CHECKED_PUBLICATIONS: usize = 40;
/// How long an owner relies on a confirmation by another node.
pub(crate) const LEASE_MS: u64 = 500;

/// Finds a publication that was acknowledged before the query and is missing from the response.
pub(crate) fn find_missing(
    clients: &ChannelClients,
    channel: &Channel,
    acknowledged: usize,
    response: &[u64],
) -> Option<u64> {
    let before = clients.acknowledged.get(channel).map_or(&[][..], |all| &all[..acknowledged]);
    // The response has only the tail of a long stream, and retried payloads may appear late in it. So only payloads
    // that are higher than all in its older half are required.
    let is_truncated = response.len() == READ_LEN_MAX;
    let oldest = response[response.len() / 2..].iter().max().filter(|_| is_truncated);
    let is_required = |payload: &&u64| oldest.is_none_or(|oldest| *payload > oldest);
    let mut last = before.iter().rev().take(CHECKED_PUBLICATIONS).filter(is_required);
    last.find(|payload| !response.contains(payload)).copied()
}

/// A response that misses an acknowledged publication.
pub(crate) struct StaleRead {
    pub(crate) slot: Slot,
    /// The epoch of the owner that has responded.
    pub(crate) own_epoch: Epoch,
    /// The epoch in which the publication was acknowledged.
    pub(crate) acknowledged_epoch: Epoch,
}

/// Whether an owner's response to a query sent at `requested_at` may miss what was acknowledged in another epoch.
/// `others` are the nodes that were alive since then and could have confirmed the owner.
pub(crate) fn may_be_stale(
    promises: &PromiseChecker,
    StaleRead { slot, own_epoch, acknowledged_epoch }: StaleRead,
    mut others: impl Iterator<Item = Incarnation>,
    requested_at: u64,
) -> bool {
    let lease_start = requested_at.saturating_sub(LEASE_MS);
    // After `lease_start`, the owner got its read lease from a node that had promised nothing higher until then.
    let mut confirmed =
        || others.any(|node| promises.promised_at(slot, node, lease_start) <= own_epoch);
    acknowledged_epoch < own_epoch || acknowledged_epoch > own_epoch && confirmed()
}
