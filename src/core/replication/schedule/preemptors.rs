//! *Preemptors*: nodes that have just taken slots from this node, although it is their preferred owner. When a
//! partition heals, many nodes do so, some before this node sees them. It reclaims the slots once the preemptions have
//! stopped. Otherwise it would send claim after claim to all nodes, and treat a node as dead only because it doesn't
//! see it yet.
use std::collections::BTreeSet;

use super::debounce::Debounce;
use orbweb_primitives::ids::Incarnation;
use orbweb_primitives::time::Millis;

/// The recent preemptors, and the timer until their slots are reclaimed.
#[derive(Debug, Default)]
pub(super) struct Preemptors {
    nodes: BTreeSet<Incarnation>,
    debounce: Debounce,
}

impl Preemptors {
    /// Records that a node has taken a slot. `nodes` is the size of the view.
    pub(super) fn record(&mut self, preemptor: Incarnation, nodes: usize, now: Millis) {
        self.reclaim_at(now);
        self.nodes.insert(preemptor);
        self.debounce.record_change(nodes, now);
    }

    /// Whether this node still waits before it reclaims slots from `node`.
    pub(super) fn defers_to(&self, node: Incarnation, now: Millis) -> bool {
        self.nodes.contains(&node) && self.debounce.stable_at(now).is_some()
    }

    /// Returns when the wait ends. If it has ended, clears the preemptors.
    pub(super) fn reclaim_at(&mut self, now: Millis) -> Option<Millis> {
        let until = self.debounce.settled_at(false, now);
        if until.is_none() {
            self.nodes.clear();
        }
        until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_slot_is_reclaimed_until_preemptions_have_stopped() {
        let (mut preemptors, [first, second, other]) =
            (Preemptors::default(), [1, 2, 3].map(Incarnation));
        preemptors.record(first, 50, Millis(0));
        preemptors.record(second, 50, Millis(300));
        assert_eq!(preemptors.reclaim_at(Millis(500)), Some(Millis(800)));
        let deferred =
            |at| [first, second, other].map(|node| preemptors.defers_to(node, Millis(at)));
        assert_eq!([deferred(799), deferred(800)], [[true, true, false], [false; 3]]);
        preemptors.record(other, 50, Millis(5_000));
        assert!(
            preemptors.defers_to(other, Millis(5_499))
                && !preemptors.defers_to(first, Millis(5_000))
        );
    }
}
