//! Reads are current: an answer has everything that was acknowledged before the question, even while an old
//! owner doesn't know of the new one.
//!
//! This always holds if no node is taken for dead before its leases are over. Otherwise a claimant doesn't
//! wait for leases. It also doesn't ask nodes that it takes for dead by mistake, and these may still confirm
//! the old owner. Then the old owner may lack what the new one acknowledged, as long as a node confirms it
//! that promised the slot to no other. The new owner may lack what the old one acknowledged, if it doesn't
//! reach the nodes that hold it.
use orbweb::ownership::stream::READ_LEN_MAX;
use orbweb::protocol::channel::Channel;
use orbweb::protocol::ids::{Epoch, Incarnation, Slot};

use super::promises::PromiseChecker;
use crate::clients::Clients;

/// How many of the last acknowledged publications are looked for: an answer carries no more than 300.
const CHECKED_PUBLICATIONS: usize = 40;
/// How long an owner relies on a confirmation by another node.
pub(crate) const LEASE_MS: u64 = 500;

/// A publication that was acknowledged before the question and that the answer lacks.
pub(crate) fn find_missing(
    clients: &Clients,
    channel: &Channel,
    acknowledged: usize,
    response: &[u64],
) -> Option<u64> {
    let before = clients.acknowledged.get(channel).map_or(&[][..], |all| &all[..acknowledged]);
    // The answer has only the end of a long stream. Payloads that were sent again may stand late in it. So
    // only payloads that are higher than all in its older half must be there.
    let is_truncated = response.len() == READ_LEN_MAX;
    let oldest = response[response.len() / 2..].iter().max().filter(|_| is_truncated);
    let is_required = |payload: &&u64| oldest.is_none_or(|oldest| *payload > oldest);
    let mut last = before.iter().rev().take(CHECKED_PUBLICATIONS).filter(is_required);
    last.find(|payload| !response.contains(payload)).copied()
}

/// Whether an owner's answer to a question of the time `requested_at` may lack what was acknowledged under another
/// epoch. `others` are the nodes that lived since then and can have confirmed the owner.
pub(crate) fn may_be_stale(
    promises: &PromiseChecker,
    (slot, own_epoch, acknowledged_epoch): (Slot, Epoch, Epoch),
    mut others: impl Iterator<Item = Incarnation>,
    requested_at: u64,
) -> bool {
    let lease_start = requested_at.saturating_sub(LEASE_MS);
    // After `lease_start`, the owner got its lease from a node that had promised nothing higher until then.
    let mut confirmed =
        || others.any(|node| promises.promised_at(slot, node, lease_start) <= own_epoch);
    acknowledged_epoch < own_epoch || acknowledged_epoch > own_epoch && confirmed()
}
