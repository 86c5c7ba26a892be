//! Nodes that have just taken slots from this one, although these belong here. At the end of a split many do so, some
//! before this node sees them. It claims the slots back once no more are taken. Otherwise it would ask all nodes again and
//! again, and treat a node as dead only because it doesn't see it yet.
use std::collections::BTreeSet;

use super::quiet::Quiet;
use crate::protocol::ids::Incarnation;
use crate::protocol::time::Millis;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Takers {
    nodes: BTreeSet<Incarnation>,
    quiet: Quiet,
}

impl Takers {
    /// Notes that a node has taken a slot. The view has so many `nodes`.
    pub(crate) fn note(&mut self, taker: Incarnation, nodes: usize, now: Millis) {
        self.until(now);
        self.nodes.insert(taker);
        self.quiet.disturb(nodes, now);
    }

    /// Whether this node still waits before it claims slots back from `node`.
    pub(crate) fn spares(&self, node: Incarnation, now: Millis) -> bool {
        self.nodes.contains(&node) && self.quiet.rests(now).is_some()
    }

    /// Returns when the wait ends. If it has ended, forgets all takers.
    pub(super) fn until(&mut self, now: Millis) -> Option<Millis> {
        let until = self.quiet.begins(false, now);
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
    fn all_takers_are_spared_until_the_last_has_rested() {
        let (mut takers, [first, second, other]) = (Takers::default(), [1, 2, 3].map(Incarnation));
        takers.note(first, 50, Millis(0));
        takers.note(second, 50, Millis(300));
        assert_eq!(takers.until(Millis(500)), Some(Millis(800)));
        let spared = |at| [first, second, other].map(|node| takers.spares(node, Millis(at)));
        assert_eq!([spared(799), spared(800)], [[true, true, false], [false; 3]]);
        takers.note(other, 50, Millis(5_000));
        assert!(takers.spares(other, Millis(5_499)) && !takers.spares(first, Millis(5_000)));
    }
}
