//! Converts this node's promises and replica sets into the record for its disk, and restores them from it.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::disk::DiskState;
use crate::mutant::{Rule, is_disabled};
use crate::slot::registry::Loss;
use orbweb_protocol::ids::{Epoch, Slot};
use orbweb_protocol::membership::{Predecessor, PromisedSlots, SlotsWithLoss, StoredLosses, Votes};
use orbweb_protocol::peer::{KnownReplicaSet, ranges};
use orbweb_protocol::time::Millis;

/// A node remembers this many of its latest runs. A replica set that it doesn't know yet may list one of them.
const RECENT_RUNS: usize = 4;

impl DiskState<'_> {
    /// All votes of this node. `is_complete`: the disk has every change that this run ever acknowledges.
    pub(super) fn votes(&self, is_complete: bool, now: Millis) -> Votes {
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
            tracks_losses: false,
            loss_tracking: None,
            waited_ms: None,
        });
        Votes {
            runs: [&self.node.votes.predecessors[..], &[this_run]].concat(),
            promises: promises
                .map(|(epoch, it)| PromisedSlots { epoch, slots: ranges(it) })
                .collect(),
            replica_sets: replica_sets.collect(),
            tracks_losses: self.node.registry.has_revocations(),
            loss_tracking: self.node.registry.has_revocations().then(|| self.revocations(now)),
        }
    }

    fn revocations(&self, now: Millis) -> StoredLosses {
        let registry = &self.node.registry;
        let mut losses: BTreeMap<&Loss, Vec<Slot>> = BTreeMap::new();
        for slot in self.slots.iter() {
            if let Some(loss) = registry.get(slot.id).and_then(|known| known.loss.as_deref()) {
                losses.entry(loss).or_default().push(slot.id);
            }
        }

        let losses = losses
            .into_iter()
            .map(|(loss, slots)| SlotsWithLoss { slots: ranges(slots), loss: loss.to_frame(now) });
        StoredLosses {
            ttl_ms: registry.revocations_expire_at().since(now),
            losses: losses.collect(),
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
            let loss = match votes.tracks_losses && votes.loss_tracking.is_none() {
                true => self.node.registry.learn_revocations(set, None, now),
                false => None,
            };
            let slots = slots.iter().flat_map(|range| range.iter());
            for slot in slots.filter(|slot| self.slots.get(*slot).is_some()) {
                self.node.registry.learn(slot, set, loss.clone(), *is_from_owner);
            }
        }
        if votes.tracks_losses {
            let ttl_ms = votes.loss_tracking.as_ref().map(|stored| stored.ttl_ms);
            self.node.registry.record_revocations(ttl_ms, now);
        }
        let stored = votes.loss_tracking.iter().filter(|_| !is_disabled(Rule::StoreLoss));
        for SlotsWithLoss { slots, loss } in stored.flat_map(|stored| &stored.losses) {
            let loss = Arc::new(Loss::from_frame(loss, now));
            for slot in slots.iter().flat_map(|range| range.iter()) {
                self.node.registry.restore_loss(slot, &loss);
            }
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
