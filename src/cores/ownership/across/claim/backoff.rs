//! After a node has lost a slot, it leaves the slot to others for a while. Otherwise two nodes might take it
//! from each other again and again.
use rand::Rng;

use super::Claims;
use super::quiet::rest_ms;
use crate::mutant::{Rule, without};
use crate::ownership::cluster::outlook::Outlook;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::time::Millis;

/// The first pause and the longest one. Each is twice as long as the one before, less a random part of at
/// most half.
const STEP_MS: u64 = 200;
const STEP_MS_MAX: u64 = 10_000;
/// How long a node gives way to a living one. By then, it should have the view of that one.
const LEFT_MS: u64 = 500;

/// A pause in which this node doesn't claim a slot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backoff {
    pub(super) until: Millis,
    step_ms: u64,
}

impl Claims {
    /// Whether this node leaves a slot to others for now.
    pub(crate) fn backs_off(&self, slot: Slot, now: Millis) -> bool {
        self.backoffs.get(&slot).is_some_and(|backoff| backoff.until > now)
    }

    /// Begins a pause of random length.
    pub(crate) fn back_off(&mut self, slot: Slot, now: Millis) {
        self.back_off_for(0, slot, now);
    }

    /// Call this when this node has stepped down for `other`, although the slot belongs here by its view. It may be about
    /// to see the view of the other node. If it claimed the slot back at once, the slot would go to and fro.
    pub(crate) fn give_way(
        &mut self,
        slot: Slot,
        other: Incarnation,
        outlook: &Outlook,
        now: Millis,
    ) {
        let nodes = outlook.view.len();
        // At the end of a split, many nodes take slots, some before this one sees them. One claim is to take all back.
        self.quiet.disturb(nodes, now);
        self.back_off_for(if outlook.lives(other) { LEFT_MS } else { rest_ms(nodes) }, slot, now);
    }

    /// Call this when the `owner` of a slot agrees that it belongs here, so that it won't go to and fro. The pause ends,
    /// unless this node has yet to see the owner.
    pub(super) fn cut_pause(
        &mut self,
        slot: Slot,
        owner: Incarnation,
        outlook: &Outlook,
        now: Millis,
    ) {
        let Some(backoff) = self.backoffs.get_mut(&slot) else { return };
        if outlook.lives(owner) {
            self.backoffs.remove(&slot);
            self.look_at(now);
        } else {
            let until = backoff.until.min(now + rest_ms(outlook.view.len()));
            backoff.until = until;
            self.look_at(until);
        }
    }

    /// Begins a pause of random length that takes at least `least_ms`.
    fn back_off_for(&mut self, least_ms: u64, slot: Slot, now: Millis) {
        let last = self.backoffs.get(&slot);
        let step = last.map_or(STEP_MS, |last| (last.step_ms * 2).min(STEP_MS_MAX));
        let jitter = self.random.random_range(0..=step / 2);
        let pause = if without(Rule::ClaimAgain) { u64::MAX } else { step / 2 + jitter };
        let until = now + pause.max(least_ms);
        self.backoffs.insert(slot, Backoff { until, step_ms: step });
        self.look_at(until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::cluster::view::{Member, View};
    use crate::protocol::ids::NodeId;

    #[test]
    fn slots_that_many_nodes_take_are_claimed_back_together() {
        let member = |node: u128| {
            let name = format!("n{node}").parse().unwrap();
            Member { id: NodeId { name, incarnation: Incarnation(node) }, weight: 1 }
        };
        let (view, live) = (View::new((0..50).map(member)), (0..50).map(Incarnation).collect());
        let outlook = Outlook { view, live, ..Outlook::default() };
        let (mut claims, [seen, unseen]) = (Claims::new(1), [7, 70].map(Incarnation));
        claims.give_way(Slot(0), unseen, &outlook, Millis(0));
        claims.give_way(Slot(1), seen, &outlook, Millis(300));
        claims.cut_pause(Slot(0), unseen, &outlook, Millis(400));
        claims.cut_pause(Slot(1), seen, &outlook, Millis(400));
        assert!(claims.backs_off(Slot(0), Millis(499)), "its owner would count as dead");
        assert!(!claims.backs_off(Slot(0), Millis(500)) && !claims.backs_off(Slot(1), Millis(400)));
        assert_eq!(claims.quiet.begins(false, Millis(500)), Some(Millis(800)));

        claims.back_off_for(STEP_MS_MAX, Slot(0), Millis(1_000));
        claims.cut_pause(Slot(0), unseen, &outlook, Millis(1_000));
        assert!(!claims.backs_off(Slot(0), Millis(1_500)), "it may never be seen");
    }
}
