//! I1, I18: a node lease covers only slots that its grantor had promised to the owner, and to no later one, when the
//! owner sent the confirmed request. This fails before a wrong lease leads to a stale read, which needs rarer timing.
use anyhow::ensure;
use orbweb_delivery::event::Event;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::PeerFrame;
use orbweb_protocol::time::Millis;
use orbweb_slots::owner::Ownership;

use super::promises::PromiseChecker;

/// Whether an event has a grant, after which the leases must be checked.
pub(crate) fn has_grant(event: &Event) -> bool {
    let Event::Frames { frames, .. } = event else { return false };
    frames.iter().any(|frame| matches!(frame, PeerFrame::NodeLeaseGrant { .. }))
}

/// Compares the node leases of all slots of an owner with the promises of their grantors.
pub(crate) fn check(
    owner: Incarnation,
    ownership: &Ownership,
    promises: &PromiseChecker,
    slots: u16,
) -> anyhow::Result<()> {
    for slot in (0..slots).map(Slot) {
        let epoch = ownership.promised(slot);
        for (grantor, Millis(at)) in ownership.node_leases(slot) {
            // A promise in the same millisecond may have followed the grant.
            let before = promises.promised_at(slot, grantor, at.saturating_sub(1));
            let latest = promises.promised_at(slot, grantor, u64::MAX);
            ensure!(
                (before..=latest).contains(&epoch),
                "I1: {owner:?} has a lease from {grantor:?} for {slot:?} in {epoch:?}, requested at {at}, but that \
                 node had promised {before:?} by then, and {latest:?} by now"
            );
        }
    }
    Ok(())
}
