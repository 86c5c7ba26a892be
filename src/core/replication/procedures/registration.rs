//! Registers the replica sets of owned slots with all live nodes. A set is valid once a majority has acknowledged it.
//! Each acknowledgement is also a promise, so an owner that was replaced can't register anything.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::epochs;
use crate::application::Application;
use crate::disk::Vote;
use crate::message::Message;
use crate::node::{Context, Node};
use crate::replication::Replication;
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::{
    KnownReplicaSet, Lane, Registration, ReplicaSet, SlotEpoch, ranges,
};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

// The owner's side.
impl<A: Application> Replication<A> {
    /// Reconciles the slots whose replicas may have changed, and sends the new sets. Call this after each event.
    pub fn reconcile(&mut self, cx: &mut Context<'_, A>) {
        if cx.node.registry.is_active() && self.reconcile_pacer.start() {
            cx.node.pending.to_reconcile.extend(self.slots.all_owned().map(|slot| slot.id));
        }

        // A batch that this node alone is a majority for makes its slots due again at once.
        while !cx.node.pending.to_reconcile.is_empty() {
            for slot in std::mem::take(&mut cx.node.pending.to_reconcile) {
                let has_waiters = cx.node.pending.blocking_requests.remove(&slot)
                    || cx.node.app.has_waiting_requests(slot);
                if (has_waiters || self.reconcile_pacer.admit(slot))
                    && let Some(mut owned) = self.slots.owned(slot)
                {
                    owned.reconcile(cx);
                }
            }

            if cx.node.registry.close_batch() {
                cx.node.disk.votes.record_change();
                self.send_batches(cx);
                self.count_registrations(cx.node);
            }
        }
    }

    /// Adapts to a new cluster state.
    pub(super) fn update_registrations(&mut self, before: &ClusterState, node: &mut Node<A>) {
        // Acknowledgements from a node that was still joining don't count, so it gets the sets again.
        let has_joined = |it| node.cluster.view.contains(it) && !before.view.contains(it);
        let is_kept = |it| node.cluster.is_live(it) && !has_joined(it);
        self.registrations.retain(is_kept);
        node.leases.retain(is_kept);

        if node.registry.is_active() || node.cluster.has_quorum && !before.has_quorum {
            node.pending.to_reconcile.extend(self.slots.all_owned().map(|slot| slot.id));
        }
        self.count_registrations(node);
    }

    /// Sends each live node the batches that it lacks, unless a message to it is in flight.
    pub(super) fn send_batches(&mut self, cx: &mut Context<'_, A>) {
        let now = cx.now;
        let Node { me, cluster, registry, transit, disk, .. } = &mut *cx.node;
        if !registry.has_batches() {
            return;
        }
        let number = registry.last_closed();

        // This node counts like any other, once its disk has the batch.
        if disk.votes.must_sync()
            && self.registrations.start_attempt(*me, number, |it| it.is_due(now), now).is_some()
        {
            disk.votes.send::<A>(*me, Vote::Registered { number, rejected: Vec::new() }, cx.out);
        }

        let mut behind: BTreeMap<u64, Vec<Incarnation>> = BTreeMap::new();
        for &node in cluster.live.iter().filter(|node| *node != me) {
            let is_due = |retry| transit.must_send(node, Lane::Data, retry, now);
            if let Some(registered) = self.registrations.start_attempt(node, number, is_due, now) {
                behind.entry(registered).or_default().push(node);
            }
        }

        for (registered, nodes) in behind {
            let sets = self.sets_after(registered, now, cx.node);
            cx.send_all(&nodes, Lane::Data, Message::Register { number, sets });
        }
    }

    /// The sets of owned slots in the batches after this one.
    fn sets_after(&self, batch: u64, now: Millis, node: &Node<A>) -> Vec<Registration> {
        let registry = &node.registry;
        let sets =
            registry.slots_after(batch).filter(|slot| self.slots.owns(*slot)).filter_map(|slot| {
                let known = registry.get(slot)?;
                Some((
                    slot,
                    known.set.clone(),
                    (known.loss.as_deref(), registry.wait_to_send(slot, now)),
                ))
            });

        let registrations =
            group_by_set(sets).map(|(set, (loss, waited_ms), slots)| Registration {
                set,
                slots: self.slots.terms(slots),
                tracks_losses: registry.tracks_losses(),
                loss_tracking: registry.loss_tracking(loss, now),
                waited_ms,
            });
        registrations.collect()
    }

    /// Handles `Message::Registered`.
    pub(super) fn handle_registered(
        &mut self,
        from: Incarnation,
        number: u64,
        rejected: &[SlotEpoch],
        cx: &mut Context<'_, A>,
    ) {
        // The acknowledgement counts for the whole batch, so the rejected slots must be gone first.
        self.handle_fenced(rejected, cx);

        if number <= cx.node.registry.last_closed() && self.registrations.record(from, number) {
            self.count_registrations(cx.node);
            self.send_batches(cx);
        }
    }

    /// Schedules the slots that have waited for a batch that a majority has registered by now.
    fn count_registrations(&self, node: &mut Node<A>) {
        if let Some(batch) = self.registrations.newly_registered(node) {
            node.pending.to_reconcile.extend(node.registry.record_registered(batch));
        }
    }

    /// Whether another node has registered the latest set of an owned slot, if there is one. If not, it will get that set.
    pub(super) fn ensure_set_is_known(
        &self,
        slot: Slot,
        other: Incarnation,
        node: &mut Node<A>,
    ) -> bool {
        if node.registry.get(slot).is_none() {
            return true;
        }

        // The set is that of an earlier owner.
        if node.registry.batch_of(slot).is_none() {
            node.registry.enqueue(slot);
            node.pending.to_reconcile.insert(slot);
        }
        node.registry
            .batch_of(slot)
            .is_some_and(|batch| self.registrations.has_registered(other, batch))
    }
}

// The side of all other nodes.
impl<A: Application> Replication<A> {
    /// Handles `Message::Register`: stores the sets of an owner, unless their slots are promised to a later one.
    pub(super) fn handle_register(
        &mut self,
        owner: Incarnation,
        number: u64,
        sets: &[Registration],
        cx: &mut Context<'_, A>,
    ) {
        // The owner retries.
        if self.voter.is_recalling() || self.former_members.is_recalling() {
            return;
        }

        let mut rejected = Vec::new();
        for Registration { set, slots, tracks_losses, loss_tracking, waited_ms } in sets {
            let loss = match tracks_losses {
                true => cx.node.registry.learn_loss(set, loss_tracking.as_ref(), cx.now),
                false => None,
            };

            for SlotEpoch { slot, epoch } in epochs(slots, owner) {
                if let Some(higher) = self.promise_to(slot, epoch, cx) {
                    rejected.push(SlotEpoch { slot, epoch: higher });
                    continue;
                }

                // Only the owner knows whether the slot still waits.
                let registry = &mut cx.node.registry;
                registry.learn(slot, set, loss.clone(), set.epoch == epoch);
                registry.end_wait(slot);
                registry.learn_wait(slot, set, *waited_ms, cx.now);
            }
        }

        cx.node.disk.votes.send::<A>(owner, Vote::Registered { number, rejected }, cx.out);
    }

    /// The sets that this node knows for these slots.
    pub(super) fn known_sets(
        &self,
        slots: impl Iterator<Item = Slot>,
        now: Millis,
        node: &Node<A>,
    ) -> Vec<KnownReplicaSet> {
        let Node { registry, disk, .. } = node;
        if registry.is_empty() {
            return Vec::new();
        }

        let sets = slots.filter_map(|slot| {
            let known = registry.get(slot)?;
            let waited_ms = registry.wait_to_send(slot, now);
            let is_from_owner = known.is_from_owner && !self.voter.is_recalling();
            Some((slot, known.set.clone(), (is_from_owner, known.loss.as_deref(), waited_ms)))
        });

        let known = group_by_set(sets).map(|(set, (is_from_owner, loss, waited_ms), mut slots)| {
            slots.sort_unstable();
            KnownReplicaSet {
                lease_remaining_ms: self.grants.remaining_ms(
                    set.epoch.owner,
                    disk.restored_at,
                    now,
                ),
                set,
                slots: ranges(slots),
                is_from_owner,
                tracks_losses: registry.tracks_losses(),
                loss_tracking: registry.loss_tracking(loss, now),
                waited_ms,
            }
        });
        known.collect()
    }
}

/// Groups sorted slots by their replica sets, and by an additional key.
fn group_by_set<K: Ord + Copy>(
    slots: impl Iterator<Item = (Slot, Arc<ReplicaSet>, K)>,
) -> impl Iterator<Item = (Arc<ReplicaSet>, K, Vec<Slot>)> {
    let mut groups = BTreeMap::new();
    for (slot, set, extra_key) in slots {
        let nodes = [&set.replicas, &set.missing];
        let nodes = nodes.map(|nodes| nodes.iter().map(|it| it.incarnation).collect::<Vec<_>>());
        let key = (set.epoch, set.number, nodes, extra_key);
        groups.entry(key).or_insert_with(|| (set, extra_key, Vec::new())).2.push(slot);
    }
    groups.into_values()
}
