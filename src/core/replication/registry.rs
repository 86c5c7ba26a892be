//! The latest replica set that this node knows for each slot, and which of its own sets a majority has registered.
//! An owner sends its sets in numbered *batches*. Until some slot has registered data, a cluster has only empty sets.
mod losses;
mod waits;

use std::collections::BTreeMap;
use std::sync::Arc;

use losses::Announcement;
pub(crate) use losses::Loss;
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::{KnownReplicaSet, ReplicaSet};
use orbweb_primitives::ids::{Epoch, NodeId, Slot};
use orbweb_primitives::time::Millis;
use waits::Age;

/// A replica set as this node has learned it.
#[derive(Clone, Debug)]
pub(crate) struct LearnedSet {
    pub(crate) set: Arc<ReplicaSet>,
    /// Whether this set or an earlier one came directly from the owner that chose it, and no missed epoch is known.
    pub(crate) is_from_owner: bool,
    /// Set if its replicas may lack committed changes.
    pub(crate) loss: Option<Arc<Loss>>,
    /// Set while the slot waits for these replicas.
    wait: Option<Age>,
}

/// The replica sets that one node knows.
#[derive(Debug, Default)]
pub(crate) struct ReplicaSetRegistry {
    /// Indexed by slot.
    sets: Vec<Option<LearnedSet>>,
    /// Whether this node chooses replicas for the slots that it owns.
    is_active: bool,
    /// If the cluster tracks losses: until when.
    tracks_losses_until: Option<Millis>,
    /// The latest such time that this node's own changes have needed.
    announced: Option<Announcement>,
    /// For each owned slot, the number of the batch that carries its set to other nodes.
    batches: BTreeMap<Slot, u64>,
    /// The number of the last closed batch.
    last_closed: u64,
    /// A majority has registered all batches up to this one.
    last_registered: u64,
    /// Whether the next batch is non-empty.
    has_changes: bool,
    /// The sets that this node has chosen for the next batch. Slots with the same replicas share one.
    chosen: Vec<Arc<ReplicaSet>>,
}

impl ReplicaSetRegistry {
    pub(crate) fn get(&self, slot: Slot) -> Option<&LearnedSet> {
        self.sets.get(slot.index())?.as_ref()
    }

    fn get_mut(&mut self, slot: Slot) -> Option<&mut LearnedSet> {
        self.sets.get_mut(slot.index())?.as_mut()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sets.is_empty()
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Records that the cluster has registered data.
    pub(crate) fn activate(&mut self) {
        self.is_active = true;
    }

    /// Stores a set, unless a later one is known.
    pub(crate) fn learn(
        &mut self,
        slot: Slot,
        set: &Arc<ReplicaSet>,
        loss: Option<Arc<Loss>>,
        is_from_owner: bool,
    ) {
        self.is_active |= !set.replicas.is_empty();
        self.sets.resize(self.sets.len().max(slot.index() + 1), None);
        match &mut self.sets[slot.index()] {
            Some(known) if !set.supersedes(&known.set) => {
                if known.set == *set {
                    known.is_from_owner |= is_from_owner;
                    // The set may have come without its loss, during an upgrade.
                    known.loss = known.loss.take().or(loss);
                }
            }
            known => {
                let is_from_owner =
                    is_from_owner || known.as_ref().is_some_and(|it| it.is_from_owner);
                *known = Some(LearnedSet { set: set.clone(), is_from_owner, loss, wait: None });
            }
        }
    }

    /// Stores a set that another node knows, unless a later one is known here.
    pub(crate) fn learn_from_peer(&mut self, known: &KnownReplicaSet, now: Millis) {
        let loss = match known.tracks_losses {
            true => self.learn_loss(&known.set, known.loss_tracking.as_ref(), now),
            false => None,
        };
        for slot in known.slots.iter().flat_map(|range| range.iter()) {
            self.learn(slot, &known.set, loss.clone(), false);
            self.learn_wait(slot, &known.set, known.waited_ms, now);
        }
    }

    /// Records that the owner of an epoch may have registered sets without this node. If the known set is older, this
    /// node no longer confirms it to a claimant.
    pub(crate) fn record_missed_epoch(&mut self, slot: Slot, epoch: Epoch) {
        if let Some(known) = self.get_mut(slot).filter(|known| known.set.epoch < epoch) {
            known.is_from_owner = false;
        }
    }

    /// Creates a new set for an owned slot. It is sent to other nodes with the next batch.
    pub(crate) fn choose(
        &mut self,
        slot: Slot,
        epoch: Epoch,
        replicas: Vec<NodeId>,
        missing: Vec<NodeId>,
        loss: Option<Arc<Loss>>,
    ) -> Arc<ReplicaSet> {
        let set = ReplicaSet { epoch, number: self.last_closed + 1, replicas, missing };
        let shared = self.chosen.iter().find(|chosen| ***chosen == set).cloned();
        let set = shared.unwrap_or_else(|| {
            let set = Arc::new(set);
            self.chosen.push(set.clone());
            set
        });
        // It may replace a set of the same batch, which no other node has seen.
        if let Some(known) = self.sets.get_mut(slot.index()) {
            *known = None;
        }
        self.learn(slot, &set, loss, true);
        self.enqueue(slot);
        set
    }

    /// Adds the set of an owned slot to the next batch.
    pub(crate) fn enqueue(&mut self, slot: Slot) {
        self.batches.insert(slot, self.last_closed + 1);
        self.has_changes = true;
    }

    /// The number of the last closed batch.
    pub(crate) fn last_closed(&self) -> u64 {
        self.last_closed
    }

    /// Whether a majority has registered a batch.
    pub(crate) fn is_registered(&self, batch: u64) -> bool {
        batch <= self.last_registered
    }

    /// Records that a majority has registered the batches up to this one. Returns the slots that have waited for that.
    pub(crate) fn record_registered(&mut self, batch: u64) -> impl Iterator<Item = Slot> {
        assert!(self.last_registered < batch && batch <= self.last_closed, "batch {batch}");
        let new = std::mem::replace(&mut self.last_registered, batch) + 1..=batch;
        self.batches.iter().filter(move |(_, it)| new.contains(it)).map(|(slot, _)| *slot)
    }

    /// The batch that carries this node's set for a slot, if it has sent one.
    pub(crate) fn batch_of(&self, slot: Slot) -> Option<u64> {
        self.batches.get(&slot).copied()
    }

    /// Whether this node has anything to register.
    pub(crate) fn has_batches(&self) -> bool {
        !self.batches.is_empty()
    }

    /// The slots whose sets are in the batches after this one.
    pub(crate) fn slots_after(&self, batch: u64) -> impl Iterator<Item = Slot> {
        self.batches.iter().filter(move |(_, it)| **it > batch).map(|(slot, _)| *slot)
    }

    /// Stops sending the set of a slot.
    pub(crate) fn dequeue(&mut self, slot: Slot) {
        self.batches.remove(&slot);
    }

    /// Closes the next batch, unless it is empty. Returns whether it did so.
    pub(crate) fn close_batch(&mut self) -> bool {
        let has_changes = std::mem::take(&mut self.has_changes);
        if has_changes {
            self.last_closed += 1;
            self.chosen.clear();
        }
        has_changes
    }
}

/// Removes the missing replicas that have restarted, and returns whether their data is still missing. A replica that
/// returns without a restart has all of it.
pub(crate) fn are_still_missing(replicas: &mut Vec<NodeId>, cluster: &ClusterState) -> bool {
    let has_returned = replicas.iter().any(|it| cluster.is_live(it.incarnation));
    replicas.retain(|it| !cluster.names.values().any(|name| *name == it.name));
    !has_returned && !replicas.is_empty()
}
