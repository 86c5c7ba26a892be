//! Keeps owners informed of this node's interest by comparing fingerprints from time to time. Interest never begins
//! here, but with a question.
use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::queries::{QUERY_TIMEOUT_MS, Queries};
use super::subscriptions::Subscriptions;
use crate::delivery::interest::Interests;
use crate::mutant::{Rule, without};
use crate::ownership::subscribers::split_interest;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{
    Lane, PeerFrame, SlotComparison, SlotDigest, SlotInterest, UNSOLICITED,
};
use crate::protocol::time::Millis;

/// How long after its answer a question may still reach an owner: it may have been on its way, and then
/// parked.
const STALE_QUERY_WINDOW_MS: u64 = 2 * QUERY_TIMEOUT_MS;
/// Pause between two comparisons of interest with the owners, in milliseconds.
const COMPARE_INTERVAL_MS: u64 = 5_000;
/// Slots compared at each tick.
const SLOTS_PER_TICK: usize = 1_024;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    /// Slots in which owners may believe that this node has interest.
    reported: BTreeSet<Slot>,
    /// Slots in which interest ended, and until when earlier questions about them may still reach an owner.
    /// Questions are sent again, also to other nodes, and some of these answer late.
    stale_until: BTreeMap<Slot, Millis>,
    /// The slot from which the next tick compares.
    cursor: Slot,
    /// When the last slot was compared.
    last_round_at: Millis,
}

impl AntiEntropy {
    /// Notes that an owner is told of interest in a slot.
    pub(super) fn mark_reported(&mut self, slot: Slot) {
        self.reported.insert(slot);
    }

    /// The slots in which owners may believe that this node has interest.
    pub(super) fn reported_slots(&self) -> impl Iterator<Item = Slot> {
        self.reported.iter().copied()
    }

    /// Notes that interest in a slot has ended.
    pub(super) fn mark_removed(&mut self, slot: Slot, now: Millis) {
        self.stale_until.insert(slot, now + STALE_QUERY_WINDOW_MS);
    }

    /// Compares all at the next tick: owners may have sent deliveries that were lost with a link.
    pub(super) fn restart(&mut self) {
        (self.cursor, self.last_round_at) = (Slot(0), Millis(0));
    }

    /// Compares some slots with their new owner. It may not have known this node when it claimed, and hears now
    /// what clients want here.
    pub(super) fn sync_new_owner(
        &self,
        owner: Incarnation,
        in_range: impl Fn(Slot) -> bool,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        let reported = self.reported.iter().filter(|slot| in_range(**slot));
        let slots = reported.map(|&slot| SlotDigest { slot, digest: interests.digest(slot) });
        let slots: Vec<SlotDigest> = slots.collect();
        if !slots.is_empty() && !without(Rule::InterestInClaims) {
            context.out.send(owner, Lane::Data, PeerFrame::Digest { slots });
        }
    }

    /// Every [`COMPARE_INTERVAL_MS`] tells each owner the fingerprint of this node's interest.
    pub(super) fn tick(&mut self, interests: &Interests, context: &mut Context<'_>) {
        if self.cursor == Slot(0) && context.now.since(self.last_round_at) < COMPARE_INTERVAL_MS {
            return;
        }
        let reported = self.reported.range(self.cursor..).take(SLOTS_PER_TICK);
        let slots: Vec<Slot> = reported.copied().collect();
        self.cursor = match slots.last() {
            Some(last) if slots.len() == SLOTS_PER_TICK => Slot(last.0.saturating_add(1)),
            _ => Slot(0),
        };
        if self.cursor == Slot(0) {
            self.last_round_at = context.now;
        }
        let mut digests: BTreeMap<Incarnation, Vec<SlotDigest>> = BTreeMap::new();
        for slot in slots {
            if let Some(owner) = context.preferred_owner(slot) {
                let digest = interests.digest(slot);
                digests.entry(owner).or_default().push(SlotDigest { slot, digest });
            }
        }
        for (owner, slots) in digests {
            context.out.send(owner, Lane::Data, PeerFrame::Digest { slots });
        }
    }
}

impl Subscriptions {
    /// Takes the answer to a comparison. If the owner lacks something, it is told; if it has something newer, it is
    /// asked for that.
    pub(super) fn handle_digest_response(
        &mut self,
        from: Incarnation,
        SlotComparison { slot, equal, tops: positions_digest }: SlotComparison,
        queries: &mut Queries,
        context: &mut Context<'_>,
    ) {
        let promised = context.ownership.promised(slot);
        let AntiEntropy { reported, stale_until, .. } = &mut self.anti_entropy;
        if equal && positions_digest != UNSOLICITED && self.interests.is_empty(slot) {
            // Another owner may have taken over this node's earlier interest, or may hear a question late.
            // Then the slot must be compared again.
            let is_current_owner = promised == Epoch::NONE || promised.owner == from;
            let may_arrive_late = stale_until.get(&slot).is_some_and(|until| context.now < *until);
            if is_current_owner && !may_arrive_late {
                reported.remove(&slot);
                stale_until.remove(&slot);
            }
        } else if !equal {
            for (channels, span) in split_interest(self.interests.for_slot(slot)) {
                let interest = SlotInterest { slot, channels };
                context.out.send(from, Lane::Data, PeerFrame::Interest { interest, span });
            }
        } else if self.interests.positions_digest(slot).is_some_and(|ours| ours != positions_digest)
        {
            for channel in self.interests.resumable_channels(slot) {
                self.catch_up(slot, &channel, queries, context);
            }
            for channel in self.interests.user_channels(slot) {
                self.query_user_state(slot, &channel, queries, context);
            }
        }
    }
}
