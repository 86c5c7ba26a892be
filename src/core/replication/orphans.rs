//! The orphaned replicas of other nodes whose data this owner has merged. `procedures/orphans.rs` explains them.
use std::collections::BTreeMap;

use crate::log::Log;
use crate::node::Node;
use crate::replicated::Replicated;
use crate::slot::SlotState;
use crate::slots::Slots;
use orbweb_primitives::frames::SlotDigest;
use orbweb_primitives::ids::{Incarnation, Slot};

/// The merged orphans, by slot and node.
#[derive(Debug, Default)]
pub(crate) struct MergedOrphans(BTreeMap<(Slot, Incarnation), MergedOrphan>);

#[derive(Clone, Copy, Debug)]
struct MergedOrphan {
    /// The orphan's digest when it was requested.
    digest: u64,
    /// The log's term and last index when this owner had all of the orphan's data.
    term: u64,
    index: u64,
}

/// Which nodes have the data of an orphan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OrphanStatus {
    /// This owner lacks some of it.
    Unmerged,
    /// This owner has it, and a follower doesn't yet.
    Merged,
    /// All nodes that must replicate the slot have it.
    Replicated,
}

impl MergedOrphans {
    /// How far the data of an orphan with this digest is replicated. This node owns its slot.
    pub(crate) fn status<A: Replicated>(
        &mut self,
        state: &SlotState<A>,
        digest: u64,
        node: &Node<A>,
    ) -> OrphanStatus {
        debug_assert!(state.owner().is_some(), "{:?} isn't owned", state.id);
        let Some(index) = self.index_with(state, digest) else { return OrphanStatus::Unmerged };

        // Nothing waits for a spare replica.
        let is_replicated = |log: &Log<A>| {
            let targets = node.cluster.replication_targets(node.me, state.id);
            log.is_replicated(index, &targets, node.cluster.required_replicas())
        };
        if state.log().is_none_or(is_replicated) {
            OrphanStatus::Replicated
        } else {
            OrphanStatus::Merged
        }
    }

    /// The index from which this owner's replica has included one with this digest, if it does.
    fn index_with<A: Replicated>(&mut self, state: &SlotState<A>, digest: u64) -> Option<u64> {
        let (term, last) = state.log_position();
        if state.digest() == Some(digest) {
            return Some(last);
        }

        let of_slot = (state.id, Incarnation(0))..=(state.id, Incarnation(u128::MAX));
        let merged = self
            .0
            .range_mut(of_slot)
            .map(|(_, merged)| merged)
            .find(|merged| merged.digest == digest)?;

        // The log of this term started with the previous replica, and so with the orphan's data.
        if merged.term != term {
            merged.term = term;
            merged.index = last;
        }
        Some(merged.index)
    }

    /// Records that this node has the data of another node's replicas.
    pub(crate) fn record<A: Replicated>(
        &mut self,
        from: Incarnation,
        orphans: &[SlotDigest],
        slots: &Slots<A>,
    ) {
        for &SlotDigest { slot, digest } in orphans {
            let (term, index) = slots.get(slot).map(SlotState::log_position).unwrap_or_default();
            self.0.insert((slot, from), MergedOrphan { digest, term, index });
        }
    }

    /// Forgets the orphans of dead nodes, and those in slots that this node neither owns nor should own.
    pub(crate) fn handle_cluster_change<A: Replicated>(
        &mut self,
        slots: &Slots<A>,
        node: &Node<A>,
    ) {
        let is_ours = |slot: Slot| slots.owns(slot) || node.is_preferred_owner(slot);
        self.0.retain(|(slot, from), _| node.cluster.is_live(*from) && is_ours(*slot));
    }
}
