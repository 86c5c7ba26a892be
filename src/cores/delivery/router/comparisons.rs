//! Keeps owners informed of this node's interest by comparing fingerprints from time to time. Interest never begins
//! here, but with a question.
use std::collections::{BTreeMap, BTreeSet};

use super::Context;
use super::questions::{QUESTION_MS, Questions};
use super::subscriptions::Subscriptions;
use crate::delivery::interest::Interests;
use crate::mutant::{Rule, without};
use crate::ownership::audience::in_parts;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{ComparedSlot, Lane, PeerFrame, SlotDigest, SlotInterest, UNASKED};
use crate::protocol::time::Millis;

/// How long after its answer a question may still reach an owner: it may have been on its way, and then
/// parked.
const LATE_MS: u64 = 2 * QUESTION_MS;
/// Pause between two comparisons of interest with the owners, in milliseconds.
const COMPARE_MS: u64 = 5_000;
/// Slots compared at each tick.
const COMPARED_PER_TICK: usize = 1_024;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Comparisons {
    /// Slots in which owners may believe that this node has interest.
    told: BTreeSet<Slot>,
    /// Slots in which interest ended, and until when earlier questions about them may still reach an owner.
    /// Questions are sent again, also to other nodes, and some of these answer late.
    late: BTreeMap<Slot, Millis>,
    /// The slot from which the next tick compares.
    next: Slot,
    /// When the last slot was compared.
    last: Millis,
}

impl Comparisons {
    /// Notes that an owner is told of interest in a slot.
    pub(super) fn note(&mut self, slot: Slot) {
        self.told.insert(slot);
    }

    /// The slots in which owners may believe that this node has interest.
    pub(super) fn told(&self) -> impl Iterator<Item = Slot> {
        self.told.iter().copied()
    }

    /// Notes that interest in a slot has ended.
    pub(super) fn note_end(&mut self, slot: Slot, now: Millis) {
        self.late.insert(slot, now + LATE_MS);
    }

    /// Compares all at the next tick: owners may have sent deliveries that were lost with a link.
    pub(super) fn restart(&mut self) {
        (self.next, self.last) = (Slot(0), Millis(0));
    }

    /// Compares some slots with their new owner. It may not have known this node when it claimed, and hears now
    /// what clients want here.
    pub(super) fn greet(
        &self,
        owner: Incarnation,
        within: impl Fn(Slot) -> bool,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        let told = self.told.iter().filter(|slot| within(**slot));
        let slots = told.map(|&slot| SlotDigest { slot, digest: interests.digest(slot) });
        let slots: Vec<SlotDigest> = slots.collect();
        if !slots.is_empty() && !without(Rule::InterestInClaims) {
            context.out.send(owner, Lane::Data, PeerFrame::Digest { slots });
        }
    }

    /// Every [`COMPARE_MS`] tells each owner the fingerprint of this node's interest.
    pub(super) fn tick(&mut self, interests: &Interests, context: &mut Context<'_>) {
        if self.next == Slot(0) && context.now.since(self.last) < COMPARE_MS {
            return;
        }
        let told = self.told.range(self.next..).take(COMPARED_PER_TICK);
        let slots: Vec<Slot> = told.copied().collect();
        self.next = match slots.last() {
            Some(last) if slots.len() == COMPARED_PER_TICK => Slot(last.0.saturating_add(1)),
            _ => Slot(0),
        };
        if self.next == Slot(0) {
            self.last = context.now;
        }
        let mut digests: BTreeMap<Incarnation, Vec<SlotDigest>> = BTreeMap::new();
        for slot in slots {
            if let Some(owner) = context.home(slot) {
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
    pub(super) fn handle_compared(
        &mut self,
        from: Incarnation,
        ComparedSlot { slot, equal, tops }: ComparedSlot,
        questions: &mut Questions,
        context: &mut Context<'_>,
    ) {
        let promised = context.ownership.promised(slot);
        let Comparisons { told, late, .. } = &mut self.comparisons;
        if equal && tops != UNASKED && self.interests.is_empty(slot) {
            // Another owner may have taken over this node's earlier interest, or may hear a question late.
            // Then the slot must be compared again.
            let known = promised == Epoch::NONE || promised.owner == from;
            let is_late = late.get(&slot).is_some_and(|until| context.now < *until);
            if known && !is_late {
                told.remove(&slot);
                late.remove(&slot);
            }
        } else if !equal {
            for (channels, span) in in_parts(self.interests.of(slot)) {
                let interest = SlotInterest { slot, channels };
                context.out.send(from, Lane::Data, PeerFrame::Interest { interest, span });
            }
        } else if self.interests.tops(slot).is_some_and(|ours| ours != tops) {
            for channel in self.interests.followed(slot) {
                self.catch_up(slot, &channel, questions, context);
            }
            for channel in self.interests.of_users(slot) {
                self.ask_user(slot, &channel, questions, context);
            }
        }
    }
}
