//! The protocol's part in the writes to the disk: the acknowledgements that wait for them, and the *votes*, which are
//! this node's promises and replica sets.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::each_promise;
use crate::application::{Application, NodeEvent};
use crate::disk::{Disk, DiskBatch, InFlightBatch, SyncPolicy};
use crate::message::Message;
use crate::mutant::{Rule, is_disabled};
use crate::node::{Context, Node};
use crate::registry::{LearnedSet, Loss, ReplicaSetRegistry};
use crate::replication::Replication;
use orbweb_primitives::frames::{FollowAck, KnownReplicaSet, Lane, Predecessor, SlotRange, ranges};
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::membership::{PromisedSlots, SlotsWithLoss, StoredLosses, Votes};
use orbweb_primitives::time::Millis;

/// A node remembers this many of its latest runs. A replica set that it doesn't know yet may list one of them.
const RECENT_RUNS: usize = 4;

// Writing.
impl<A: Application> Replication<A> {
    /// Records that the application takes a batch, which has all that it has applied so far, except in the slots that
    /// are `unwritten`.
    pub fn start_batch(&self, is_unwritten: impl Fn(&Slot) -> bool, disk: &mut Disk) -> DiskBatch {
        let has_replica = disk.acks.has_replica();
        let (number, has_acks) =
            disk.acks.start_batch(is_unwritten, |slot| self.slots[slot].applied_range());
        let has_votes = disk.votes.start_batch(number);
        let has_waiters = has_acks || disk.votes.has_waiters();

        let is_relied_on =
            has_replica || has_votes || disk.policy() != SyncPolicy::BeforeAcknowledgement;
        DiskBatch { number, has_votes, has_waiters, is_relied_on }
    }

    /// Records that the batch with this number and all earlier ones are synced.
    pub fn handle_synced(&mut self, number: u64, cx: &mut Context<'_, A>) {
        cx.node.disk.votes.record_synced::<A>(number, cx.out);

        let mut acks: BTreeMap<Incarnation, Vec<FollowAck>> = BTreeMap::new();
        for InFlightBatch { batch, ranges, snapshots } in cx.node.disk.acks.record_synced(number) {
            A::on_node(NodeEvent::Synced(&batch), cx);
            self.release_orphan_acks(&batch, cx);

            for applied in ranges {
                self.slots[applied.slot].record_synced(applied, cx);
            }

            // After a later promise, this node must not help that owner to count replicas.
            for (owner, snapshot) in snapshots.into_values() {
                if self.slots.promised(snapshot.slot) == (Epoch { term: snapshot.term, owner }) {
                    acks.entry(owner).or_default().push(snapshot);
                }
            }
        }

        for (owner, snapshots) in acks {
            cx.send(owner, Lane::Control, Message::Followed(snapshots));
        }
    }

    /// All votes of this node. `is_complete`: the disk has every change that this run ever acknowledges.
    pub fn votes(&self, is_complete: bool, now: Millis, node: &Node<A>) -> Votes {
        let this_run = Predecessor { incarnation: node.me, is_complete };
        let tracks_losses = node.registry.tracks_losses();
        Votes {
            runs: [&node.disk.predecessors[..], &[this_run]].concat(),
            promises: self.promises(),
            replica_sets: self.stored_sets(&node.registry),
            tracks_losses,
            loss_tracking: tracks_losses.then(|| self.stored_losses(&node.registry, now)),
        }
    }

    /// The highest promise of each slot that has one.
    pub(super) fn promises(&self) -> Vec<PromisedSlots> {
        let mut by_epoch: BTreeMap<Epoch, Vec<Slot>> = BTreeMap::new();
        for slot in self.slots.iter().filter(|slot| slot.promised() != Epoch::NONE) {
            by_epoch.entry(slot.promised()).or_default().push(slot.id);
        }
        by_epoch
            .into_iter()
            .map(|(epoch, slots)| PromisedSlots { epoch, slots: ranges(slots) })
            .collect()
    }

    fn stored_sets(&self, registry: &ReplicaSetRegistry) -> Vec<KnownReplicaSet> {
        // Many slots share a set, so sets are told apart by address. Their order is that of their first slots.
        let mut sets: Vec<(&LearnedSet, Vec<Slot>)> = Vec::new();
        let mut indexes = BTreeMap::new();
        for slot in self.slots.iter() {
            let Some(known) = registry.get(slot.id) else { continue };
            let index = *indexes
                .entry((Arc::as_ptr(&known.set), known.is_from_owner))
                .or_insert_with(|| {
                    sets.push((known, Vec::new()));
                    sets.len() - 1
                });
            sets[index].1.push(slot.id);
        }

        let stored = sets.into_iter().map(|(known, slots)| KnownReplicaSet {
            set: known.set.clone(),
            slots: ranges(slots),
            is_from_owner: known.is_from_owner,
            lease_remaining_ms: 0,
            tracks_losses: false,
            loss_tracking: None,
            waited_ms: None,
        });
        stored.collect()
    }

    fn stored_losses(&self, registry: &ReplicaSetRegistry, now: Millis) -> StoredLosses {
        let mut losses: BTreeMap<&Loss, Vec<Slot>> = BTreeMap::new();
        for slot in self.slots.iter() {
            if let Some(loss) = registry.get(slot.id).and_then(|known| known.loss.as_deref()) {
                losses.entry(loss).or_default().push(slot.id);
            }
        }

        let losses = losses
            .into_iter()
            .map(|(loss, slots)| SlotsWithLoss { slots: ranges(slots), loss: loss.to_frame(now) });
        StoredLosses { ttl_ms: registry.tracks_losses_until().since(now), losses: losses.collect() }
    }
}

// Restoring.
impl<A: Application> Replication<A> {
    /// Restores the votes of the previous run, so that this one counts towards a majority at once. Call this before the
    /// first event.
    pub fn restore_votes(&mut self, votes: &Votes, now: Millis, node: &mut Node<A>) {
        let count = self.slots.count();
        let each = |ranges: &[SlotRange]| {
            Vec::from_iter(ranges.iter().flat_map(|it| it.iter()).filter(|it| it.0 < count))
        };

        for promise in each_promise(&votes.promises).filter(|it| it.slot.0 < count) {
            self.slots[promise.slot].restore_promise(promise.epoch);
        }

        // Release 0.6 stores only that the cluster tracks losses.
        let lacks_details = votes.tracks_losses && votes.loss_tracking.is_none();
        for KnownReplicaSet { set, slots, is_from_owner, .. } in &votes.replica_sets {
            let loss = if lacks_details { node.registry.learn_loss(set, None, now) } else { None };
            for slot in each(slots) {
                node.registry.learn(slot, set, loss.clone(), *is_from_owner);
            }
        }

        if votes.tracks_losses {
            node.registry
                .track_losses(votes.loss_tracking.as_ref().map(|stored| stored.ttl_ms), now);
        }
        if let Some(stored) = &votes.loss_tracking
            && !is_disabled(Rule::StoreLoss)
        {
            for SlotsWithLoss { slots, loss } in &stored.losses {
                let loss = Arc::new(Loss::from_frame(loss, now));
                for slot in each(slots) {
                    node.registry.restore_loss(slot, &loss);
                }
            }
        }

        node.disk.predecessors = runs_to_remember(votes);
        node.disk.restored_at = Some(now);
    }
}

/// The latest runs, and the earlier ones that a replica set lists.
fn runs_to_remember(votes: &Votes) -> Vec<Predecessor> {
    let is_listed = |run: &&Predecessor| {
        let mut replicas = votes.replica_sets.iter().flat_map(|known| &known.set.replicas);
        replicas.any(|replica| replica.incarnation == run.incarnation)
    };
    let (old, recent) = votes.runs.split_at(votes.runs.len().saturating_sub(RECENT_RUNS));
    old.iter().filter(is_listed).chain(recent).copied().collect()
}
