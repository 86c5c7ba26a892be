//! Registers the replica sets of owned slots with all live nodes. A set is valid once a majority has acknowledged it.
//! Each acknowledgement is also a promise, so an owner that was replaced can't register anything. The sets are sent in
//! numbered *batches*. To *reconcile* a slot is to take its next step towards a registered set: see
//! `slot/values/replicas.rs`.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::backoff::Backoff;
use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use crate::slot::values::OwnedValues;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{
    KnownReplicaSet, Lane, PeerFrame, RangeTerm, Registration, ReplicaSet, SlotEpoch, ranges,
    ranges_by_term,
};
use orbweb_protocol::time::Millis;

/// The delay before an unacknowledged `Register` is sent again.
const REGISTER_RETRY_MS: u64 = 250;
/// The interval at which all slots that wait for replicas are reconciled. After a failover there are thousands.
const RECONCILE_INTERVAL_MS: u64 = 500;
/// The maximum number of slots without waiting requests that are reconciled between two ticks. All at once would stall
/// the node.
const RECONCILES_PER_TICK: usize = 512;

/// How far another node has registered this node's batches.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    registered: u64,
    /// The wait for the unacknowledged frame. Only one is in flight to each node.
    retry: Backoff,
}

/// The progress of each live node.
#[derive(Debug, Default)]
pub(crate) struct Registrations {
    nodes: BTreeMap<Incarnation, Progress>,
    /// Whether all owned slots were reconciled since the registry became active.
    has_started: bool,
    /// When the current interval between periodic reconciliations started.
    reconciled_at: Millis,
    /// How many slots without waiting requests were reconciled since the last tick.
    reconciled_this_tick: usize,
    /// Slots whose reconciliation is postponed to a later tick.
    postponed: BTreeSet<Slot>,
}

impl Registrations {
    /// Whether a node has registered a batch.
    pub(crate) fn has_registered(&self, node: Incarnation, batch: u64) -> bool {
        self.nodes.get(&node).is_some_and(|progress| progress.registered >= batch)
    }

    /// The last batch that a node has registered; 0 = none.
    pub(super) fn last_registered_by(&self, node: Incarnation) -> u64 {
        self.nodes.get(&node).map_or(0, |progress| progress.registered)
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

// The owner's side.
impl Ownership {
    /// Reconciles the slots whose replicas may have changed, and sends the new sets. Call this after each event.
    pub(crate) fn reconcile_replicas(&mut self, now: Millis, out: &mut Output) {
        if self.node.registry.is_active()
            && !std::mem::replace(&mut self.registrations.has_started, true)
        {
            self.node.pending.to_reconcile.extend(self.slots.all_owned().map(|slot| slot.id));
        }
        while !self.node.pending.to_reconcile.is_empty() {
            for slot in std::mem::take(&mut self.node.pending.to_reconcile) {
                let has_waiters = self.node.pending.blocking_requests.remove(&slot)
                    || self.node.parked.has_requests(slot);
                if !has_waiters && self.registrations.reconciled_this_tick >= RECONCILES_PER_TICK {
                    self.registrations.postponed.insert(slot);
                    continue;
                }
                self.registrations.reconciled_this_tick += usize::from(!has_waiters);
                let cx = &mut self.node.context(now, out);
                if let Some(mut owned) = self.slots.owned(slot) {
                    OwnedValues(&mut owned).reconcile(cx);
                }
            }
            if self.node.registry.close_batch() {
                self.node.votes.record_change();
                self.send_batches(now, out);
                self.count_registrations();
            }
        }
    }

    /// Schedules the reconciliation of the next postponed slots, and of those whose wait may have expired. Call this at
    /// each tick.
    pub(crate) fn schedule_reconciles(&mut self, now: Millis) {
        let (pending, Registrations { reconciled_at, reconciled_this_tick, postponed, .. }) =
            (&mut self.node.pending, &mut self.registrations);
        if pending.awaiting_replicas.is_empty()
            || now.since(*reconciled_at) >= RECONCILE_INTERVAL_MS && postponed.is_empty()
        {
            *reconciled_at = now;
            postponed.extend(&pending.awaiting_replicas);
            pending.awaiting_replicas.retain(|slot| self.slots.owns(*slot));
        }
        *reconciled_this_tick = 0;
        pending.to_reconcile.extend(&pending.blocking_requests);
        pending
            .to_reconcile
            .extend(std::iter::from_fn(|| postponed.pop_first()).take(RECONCILES_PER_TICK));
    }

    /// Adapts to a new cluster state.
    pub(crate) fn update_registrations(&mut self, before: &ClusterState) {
        let NodeState { cluster, registry, pending, leases, .. } = &mut self.node;
        // Acknowledgements from a node that was still joining don't count, so it gets the sets again.
        let has_joined = |node| cluster.view.contains(node) && !before.view.contains(node);
        self.registrations.nodes.retain(|node, _| cluster.is_live(*node) && !has_joined(*node));
        leases.retain(|node| cluster.is_live(node) && !has_joined(node));
        if registry.is_active() {
            pending.to_reconcile.extend(self.slots.all_owned().map(|slot| slot.id));
        }
        self.count_registrations();
    }

    /// Sends each live node the batches that it is missing, unless a frame to it is in flight.
    pub(crate) fn send_batches(&mut self, now: Millis, out: &mut Output) {
        let NodeState { me, cluster, registry, transit, votes, .. } = &mut self.node;
        if registry.batches.is_empty() {
            return;
        }
        if votes.must_sync() {
            // This node counts like any other, once its disk has the batch.
            let (own, number) =
                (self.registrations.nodes.entry(*me).or_default(), registry.last_closed);
            if own.registered < number && own.retry.is_due(now) {
                own.retry = Backoff::start(now, REGISTER_RETRY_MS);
                votes.send(*me, PeerFrame::Registered { number, rejected: Vec::new() }, out);
            }
        }
        let mut behind: BTreeMap<u64, Vec<Incarnation>> = BTreeMap::new();
        for node in cluster.live.iter().filter(|node| *node != me) {
            let progress = self.registrations.nodes.entry(*node).or_default();
            if progress.registered < registry.last_closed
                && transit.must_send(*node, Lane::Data, progress.retry, now)
            {
                progress.retry = Backoff::start(now, REGISTER_RETRY_MS);
                behind.entry(progress.registered).or_default().push(*node);
            }
        }
        let number = registry.last_closed;
        for (registered, nodes) in behind {
            let frame = PeerFrame::Register { number, sets: self.sets_after(registered, now) };
            out.send_all(&nodes, Lane::Data, frame);
        }
    }

    /// Whether a node has registered the latest set of an owned slot, if there is one. If not, it will get that set.
    pub(super) fn ensure_set_is_known(&mut self, slot: Slot, node: Incarnation) -> bool {
        let NodeState { registry, pending, .. } = &mut self.node;
        if registry.get(slot).is_none() {
            return true;
        }
        if !registry.batches.contains_key(&slot) {
            // The set is that of an earlier owner.
            registry.enqueue(slot);
            pending.to_reconcile.insert(slot);
        }
        self.registrations.has_registered(node, registry.batches[&slot])
    }

    /// About how many owned slots are yet to get a set of live replicas that all members have registered. It is 0 only
    /// if there are none.
    pub(super) fn unregistered_slots(&self) -> usize {
        let NodeState { me, cluster, registry, pending, votes, .. } = &self.node;
        let has_sets = registry.is_active() || cluster.memberships.is_some();
        if !has_sets
            || cluster.required_replicas() == 0
            || is_disabled(Rule::ReadyAfterRegistration)
        {
            return 0;
        }

        let owners =
            pending.awaiting_replicas.iter().filter_map(|slot| self.slots.get(*slot)?.owner());
        let awaiting = owners.filter(|owner| owner.awaits_replicas(&self.node)).count();
        let without_set = awaiting.max(self.registrations.postponed.len());

        // A majority isn't enough: without the next node that stops, the others must still be one.
        let members = cluster.view.members().iter().map(|member| member.id.incarnation);
        let voters = members.filter(|node| node != me || votes.must_sync());
        let registered = voters.map(|node| self.registrations.last_registered_by(node)).min();
        let unknown = match registered.filter(|batch| *batch < registry.last_closed) {
            Some(registered) => registry.batches.values().filter(|it| **it > registered).count(),
            None => 0,
        };

        without_set.max(unknown).max(self.claims.recently_undecided())
    }

    /// The sets of owned slots in the batches after this one.
    fn sets_after(&self, batch: u64, now: Millis) -> Vec<Registration> {
        let NodeState { cluster, registry, .. } = &self.node;
        let later = registry
            .batches
            .iter()
            .filter(|(slot, batch_number)| **batch_number > batch && self.slots.owns(**slot));
        let sets = later.filter_map(|(slot, _)| {
            let known = registry.get(*slot)?;
            let waited_ms = registry.wait_to_send(*slot, cluster, now);
            Some((*slot, known.set.clone(), (known.loss.as_deref(), waited_ms)))
        });
        let with_term = |slot: Slot| (slot, self.slots.promised(slot).term);
        let registration = |(set, (loss, waited_ms), slots): (_, _, Vec<Slot>)| Registration {
            set,
            slots: ranges_by_term(slots.into_iter().map(with_term)),
            tracks_losses: registry.has_revocations(),
            loss_tracking: registry.known_revocations(loss, cluster, now),
            waited_ms,
        };
        group_by_set(sets).map(registration).collect()
    }

    /// Records that a node has registered all batches up to `number`, except for the slots that this node has lost.
    pub(crate) fn handle_registered(
        &mut self,
        from: Incarnation,
        number: u64,
        rejected: &[SlotEpoch],
        now: Millis,
        out: &mut Output,
    ) {
        self.handle_fenced(rejected, now, out);
        let progress = self.registrations.nodes.get_mut(&from);
        let is_new =
            |it: &&mut Progress| it.registered < number && number <= self.node.registry.last_closed;
        if let Some(progress) = progress.filter(is_new) {
            *progress = Progress { registered: number, retry: Backoff::default() };
            self.count_registrations();
            self.send_batches(now, out);
        }
    }

    /// Finds the last batch that a majority has registered, and schedules the reconciliation of the slots that waited
    /// for it.
    fn count_registrations(&mut self) {
        let NodeState { me, cluster, registry, pending, votes, .. } = &mut self.node;
        let (before, registrations) = (registry.last_registered, &self.registrations);
        let acked = registrations.nodes.values().map(|progress| progress.registered);
        let has_majority = |batch: &u64| {
            cluster.is_majority(|node| {
                node == *me && !votes.must_sync() || registrations.has_registered(node, *batch)
            })
        };
        let batches = acked.chain([registry.last_closed]).filter(|batch| *batch > before);
        if let Some(registered) = batches.filter(has_majority).max() {
            registry.last_registered = registered;
            let newly_registered = registry
                .batches
                .iter()
                .filter(|(_, batch_number)| (before + 1..=registered).contains(batch_number));
            pending.to_reconcile.extend(newly_registered.map(|(slot, _)| *slot));
        }
    }
}

// The side of all other nodes.
impl Ownership {
    /// Stores the replica sets of an owner, unless their slots are promised to a later owner.
    pub(crate) fn handle_register(
        &mut self,
        owner: Incarnation,
        number: u64,
        sets: &[Registration],
        now: Millis,
        out: &mut Output,
    ) {
        let mut rejected = Vec::new();
        for Registration { set, slots, tracks_losses, loss_tracking, waited_ms } in sets {
            let loss = match tracks_losses {
                true => self.node.registry.learn_revocations(set, loss_tracking.as_ref(), now),
                false => None,
            };

            for RangeTerm { slots, term } in slots.iter().copied() {
                let epoch = Epoch { term, owner };
                for slot in slots.iter() {
                    if let Some(higher) = self.promise_to(slot, epoch, now) {
                        rejected.push(SlotEpoch { slot, epoch: higher });
                        continue;
                    }

                    // Only the owner knows whether the slot still waits.
                    let registry = &mut self.node.registry;
                    registry.learn(slot, set, loss.clone(), set.epoch == epoch);
                    registry.end_wait(slot);
                    registry.learn_wait(slot, set, *waited_ms, now);
                }
            }
        }
        self.node.votes.send(owner, PeerFrame::Registered { number, rejected }, out);
    }

    /// The sets that this node knows for the slots of a claim.
    pub(crate) fn known_sets(&self, claimed: &[RangeTerm], now: Millis) -> Vec<KnownReplicaSet> {
        let NodeState { cluster, registry, .. } = &self.node;
        if registry.is_empty() {
            return Vec::new();
        }
        let slots = claimed.iter().flat_map(|range| range.slots.iter());
        let sets = slots.filter_map(|slot| {
            let known = registry.get(slot)?;
            let waited_ms = registry.wait_to_send(slot, cluster, now);
            Some((slot, known.set.clone(), (known.is_from_owner, known.loss.as_deref(), waited_ms)))
        });
        let known = |(set, details, mut slots): (Arc<ReplicaSet>, _, Vec<Slot>)| {
            let (is_from_owner, loss, waited_ms) = details;
            slots.sort_unstable();
            let leased_ms = self.remaining_grant_ms(set.epoch.owner, now);
            KnownReplicaSet {
                set,
                slots: ranges(slots),
                is_from_owner,
                lease_remaining_ms: leased_ms,
                tracks_losses: registry.has_revocations(),
                loss_tracking: registry.known_revocations(loss, cluster, now),
                waited_ms,
            }
        };
        group_by_set(sets).map(known).collect()
    }
}
