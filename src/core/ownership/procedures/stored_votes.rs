//! Converts this node's promises and replica sets into the record for its disk, and restores them from it.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::disk::DiskState;
use crate::cluster::ranges::ranges;
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::membership::{Predecessor, PromisedSlots, Votes};
use orbweb_protocol::peer::KnownReplicaSet;
use orbweb_protocol::time::Millis;

/// A node remembers this many of its latest runs. A replica set that it doesn't know yet may list one of them.
const RECENT_RUNS: usize = 4;

impl DiskState<'_> {
    /// All votes of this node. `is_complete`: the disk has every change that this run ever acknowledges.
    pub(super) fn votes(&self, is_complete: bool) -> Votes {
        let mut promises: BTreeMap<Epoch, Vec<Slot>> = BTreeMap::new();
        // Many slots share a set, so sets are told apart by address. Their order is that of their first slots.
        let (mut sets, mut indexes) = (Vec::new(), BTreeMap::new());
        for slot in self.slots.iter() {
            if slot.promised() != Epoch::NONE {
                promises.entry(slot.promised()).or_default().push(slot.id);
            }
            let Some(known) = self.node.registry.get(slot.id) else { continue };
            let key = (Arc::as_ptr(&known.set), known.is_from_owner);
            let index = *indexes.entry(key).or_insert_with(|| {
                sets.push((known, Vec::new()));
                sets.len() - 1
            });
            sets[index].1.push(slot.id);
        }
        let this_run = Predecessor { incarnation: self.node.me, is_complete };
        let promises = promises.into_iter();
        let replica_sets = sets.into_iter().map(|(known, slots)| KnownReplicaSet {
            set: known.set.clone(),
            slots: ranges(slots),
            is_from_owner: known.is_from_owner,
            lease_remaining_ms: 0,
            has_revocations: false,
        });
        Votes {
            runs: [&self.node.votes.predecessors[..], &[this_run]].concat(),
            promises: promises
                .map(|(epoch, it)| PromisedSlots { epoch, slots: ranges(it) })
                .collect(),
            replica_sets: replica_sets.collect(),
            has_revocations: self.node.registry.has_revocations(),
        }
    }

    /// Restores the votes of the previous run. Call this before the first cluster state is set.
    pub fn restore_votes(&mut self, votes: &Votes, now: Millis) {
        for PromisedSlots { epoch, slots } in &votes.promises {
            for slot in slots.iter().flat_map(|range| range.iter()) {
                if let Some(state) = self.slots.get_mut(slot) {
                    state.restore(*epoch);
                }
            }
        }
        for KnownReplicaSet { set, slots, is_from_owner, .. } in &votes.replica_sets {
            let slots = slots.iter().flat_map(|range| range.iter());
            for slot in slots.filter(|slot| self.slots.get(*slot).is_some()) {
                self.node.registry.learn(slot, set, *is_from_owner);
            }
        }
        if votes.has_revocations {
            self.node.registry.record_revocations();
        }

        let is_listed = |run: &Predecessor| {
            let mut replicas = votes.replica_sets.iter().flat_map(|known| &known.set.replicas);
            replicas.any(|replica| replica.incarnation == run.incarnation)
        };
        let (old, recent) = votes.runs.split_at(votes.runs.len().saturating_sub(RECENT_RUNS));
        let runs = old.iter().filter(|run| is_listed(run)).chain(recent);
        self.node.votes.predecessors = runs.copied().collect();
        self.node.votes.restored_at = Some(now);
    }
}
