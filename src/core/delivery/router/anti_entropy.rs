//! Anti-entropy for interest: periodically compares fingerprints with the owners, to keep them in sync with this node's
//! interest. New interest is never registered this way, only by a query.
use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::queries::{QUERY_TIMEOUT_MS, Queries};
use crate::interest::Interests;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{Lane, PeerFrame, SlotDigest};
use orbweb_protocol::time::Millis;
use orbweb_slots::mutant::{Rule, is_disabled};

/// How long after its response a duplicate of a query may still reach an owner: it may have been in flight, and then
/// queued during a claim.
const STALE_QUERY_WINDOW_MS: u64 = 2 * QUERY_TIMEOUT_MS;
/// The interval between two rounds of comparisons, in milliseconds.
const COMPARE_INTERVAL_MS: u64 = 5_000;
/// A slot with a subscription in flight is compared only in one of this many rounds. Its fingerprints differ until the
/// response arrives, so in a reconnect storm each round would resend and reread all channels of many slots.
const BUSY_SLOT_ROUNDS: u16 = 6;
/// How many slots are compared per tick.
const SLOTS_PER_TICK: usize = 1_024;

/// The state of the periodic interest comparison.
#[derive(Debug, Default)]
pub(super) struct AntiEntropy {
    /// The slots in which owners may believe that this node has interest.
    reported: BTreeSet<Slot>,
    /// The slots in which interest was removed, each with the time until which earlier queries may still reach an
    /// owner. Queries are resent, also to other nodes, and some of those respond late.
    stale_until: BTreeMap<Slot, Millis>,
    /// The slot at which the next tick continues.
    cursor: Slot,
    /// When the last round finished.
    last_round_at: Millis,
    /// Counts the rounds, modulo [`BUSY_SLOT_ROUNDS`].
    round: u16,
    /// Whether the current round follows a loss, and so compares busy slots, too.
    is_urgent: bool,
}

impl AntiEntropy {
    /// Records that interest in a slot was reported to an owner.
    pub(super) fn mark_reported(&mut self, slot: Slot) {
        self.reported.insert(slot);
    }

    /// The slots in which owners may believe that this node has interest.
    pub(super) fn reported_slots(&self) -> impl Iterator<Item = Slot> {
        self.reported.iter().copied()
    }

    /// Records that interest in a slot was removed.
    pub(super) fn mark_removed(&mut self, slot: Slot, now: Millis) {
        self.stale_until.insert(slot, now + STALE_QUERY_WINDOW_MS);
    }

    /// Stops comparing a slot whose owner has confirmed that this node has no interest, unless an earlier query may
    /// still reach an owner.
    pub(super) fn confirm_removed(&mut self, slot: Slot, now: Millis) {
        if self.stale_until.get(&slot).is_none_or(|until| now >= *until) {
            self.reported.remove(&slot);
            self.stale_until.remove(&slot);
        }
    }

    /// Starts a new round at the next tick, because deliveries from owners may have been lost with a link.
    pub(super) fn restart(&mut self) {
        (self.cursor, self.last_round_at) = (Slot(0), Millis(0));
        self.is_urgent = true;
    }

    /// Compares slots with their new owner. It may not have known this node when it claimed them, and learns of the
    /// local interest this way.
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
        if !slots.is_empty() && !is_disabled(Rule::InterestInClaims) {
            context.out.send(owner, Lane::Data, PeerFrame::Digest { slots });
        }
    }

    /// Sends each owner the fingerprints of this node's interest, every [`COMPARE_INTERVAL_MS`].
    pub(super) fn tick(
        &mut self,
        interests: &Interests,
        queries: &Queries,
        context: &mut Context<'_>,
    ) {
        if self.cursor == Slot(0) && context.now.since(self.last_round_at) < COMPARE_INTERVAL_MS {
            return;
        }
        let reported = self.reported.range(self.cursor..).take(SLOTS_PER_TICK);
        let mut slots: Vec<Slot> = reported.copied().collect();
        self.cursor = match slots.last() {
            Some(last) if slots.len() == SLOTS_PER_TICK => Slot(last.0.saturating_add(1)),
            _ => Slot(0),
        };

        if !self.is_urgent {
            let busy = queries.subscribing_slots();
            slots.retain(|slot| !busy.contains(slot) || slot.0 % BUSY_SLOT_ROUNDS == self.round);
        }
        if self.cursor == Slot(0) {
            (self.last_round_at, self.is_urgent) = (context.now, false);
            self.round = (self.round + 1) % BUSY_SLOT_ROUNDS;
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
