//! All slots of a node, and the work that is due for many of them at once.
mod scan;

use std::ops::{Index, IndexMut};
use std::sync::{Arc, OnceLock};

use crate::data::slot_data::SlotData;
use crate::slot::log::Log;
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::output::Output;
use crate::slot::owned::OwnedSlot;
use crate::slot::state::{PromiseResult, RequesterInterest, Role, SlotState};
use crate::slot::values::KEYS_PER_CHANGE;
use orbweb_members::departures::MissingDataWindow;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::{Lane, PeerFrame, SlotDigest, SlotRange, ranges, ranges_by_term};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{CacheRule, GroupId, KeySpace};
use scan::Scan;

/// How often the memory usage is measured. Changes of data in between are accounted for at once.
const MEASURE_INTERVAL_MS: u64 = 500;
/// How many expired values and tombstones one tick removes: about 160,000 per second.
const REMOVED_KEYS_PER_TICK: usize = 8_192;

/// The slots that a node owns, and how many it is claiming.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Roles {
    /// The number of slots that it owns.
    pub owned: u32,
    /// The number of slots that it is claiming, or has yet to claim.
    pub claiming: u32,
    /// The slots that it owns, in order.
    pub ranges: Arc<[SlotRange]>,
}

/// The states of all slots of a node. Each mutable access marks the slot for the [`Scan`].
#[derive(Debug)]
pub(crate) struct Slots {
    states: Vec<SlotState>,
    /// How often a promise has changed since the start. Node leases rely on it.
    generation: u64,
    /// When this node last won each slot that it has ever owned.
    last_won_at: Vec<Option<Millis>>,
    /// The last count of the roles, if no role has changed since.
    cached_roles: OnceLock<Roles>,
    scan: Scan,
    /// When the connections that couldn't be recorded were last rechecked.
    pub(super) connections_rechecked_at: Millis,
}

impl Slots {
    /// Creates `slots` empty slots without promises.
    pub(crate) fn new(slots: u16) -> Self {
        let states = (0..slots).map(|slot| SlotState::new(Slot(slot))).collect();
        Self {
            states,
            generation: 0,
            last_won_at: vec![None; slots.into()],
            cached_roles: OnceLock::new(),
            scan: Scan::new(slots),
            connections_rechecked_at: Millis(0),
        }
    }

    /// A slot, if this cluster has it.
    pub(crate) fn get(&self, slot: Slot) -> Option<&SlotState> {
        self.states.get(slot.index())
    }

    pub(crate) fn get_mut(&mut self, slot: Slot) -> Option<&mut SlotState> {
        self.states.get_mut(slot.index()).inspect(|_| self.scan.mark_changed(slot))
    }

    /// All slots, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &SlotState> {
        self.states.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut SlotState> {
        self.scan.mark_all_changed();
        self.states.iter_mut()
    }

    /// The owner's handle to a slot, if this node owns it.
    pub(crate) fn owned(&mut self, slot: Slot) -> Option<OwnedSlot<'_>> {
        self.get_mut(slot)?.owned()
    }

    /// The owner's handle to a slot, if this node owns it in this term.
    pub(crate) fn owned_in(&mut self, slot: Slot, term: u64) -> Option<OwnedSlot<'_>> {
        self.owned(slot).filter(|owned| owned.epoch.term == term)
    }

    /// All slots that this node owns, in order.
    pub(crate) fn all_owned(&mut self) -> impl Iterator<Item = OwnedSlot<'_>> {
        self.iter_mut().filter_map(SlotState::owned)
    }

    /// The replication logs of all slots, in order.
    pub(crate) fn logs(&self, node: &NodeState) -> impl Iterator<Item = (Slot, &Log)> {
        node.slots_with_data.iter().filter_map(|slot| Some((*slot, self.get(*slot)?.log()?)))
    }

    /// The highest epoch that was promised for a slot.
    pub(crate) fn promised(&self, slot: Slot) -> Epoch {
        self.get(slot).map_or(Epoch::NONE, SlotState::promised)
    }

    /// Whether this node owns a slot.
    pub(crate) fn owns(&self, slot: Slot) -> bool {
        self.get(slot).is_some_and(|slot| slot.owner().is_some())
    }

    /// This node's data for a slot.
    pub(crate) fn data(&self, slot: Slot) -> Option<&SlotData> {
        self.get(slot)?.data()
    }
}

/// For slots that this node has listed itself, or that `validate.rs` has checked.
impl Index<Slot> for Slots {
    type Output = SlotState;
    fn index(&self, slot: Slot) -> &SlotState {
        &self.states[slot.index()]
    }
}

impl IndexMut<Slot> for Slots {
    fn index_mut(&mut self, slot: Slot) -> &mut SlotState {
        self.scan.mark_changed(slot);
        &mut self.states[slot.index()]
    }
}

// Each role change goes through these methods, because they invalidate the cached roles.
impl Slots {
    /// Promises an epoch unless a higher one was promised. A promise to a node other than `me` ends this node's role.
    pub(crate) fn promise(&mut self, slot: Slot, epoch: Epoch, me: Incarnation) -> PromiseResult {
        let Some(state) = self.get_mut(slot) else {
            return PromiseResult::Refused(Epoch::NONE);
        };
        let before = state.promised();
        let promised = state.promise(epoch, me);
        self.generation += u64::from(self.promised(slot) != before);
        if matches!(promised, PromiseResult::Granted { .. }) {
            self.invalidate_roles();
        }
        promised
    }

    /// Picks the next epoch for a claim and promises it to this node, `me`. Returns the previous promise and the new
    /// one.
    pub(crate) fn start_claim(&mut self, slot: Slot, claim: u64, me: Incarnation) -> [Epoch; 2] {
        self.invalidate_roles();
        self.generation += 1;
        [self[slot].promised(), self[slot].start_claim(claim, me)]
    }

    /// A number that grows whenever a promise changes.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Makes this node the owner of a slot that it has claimed. Returns the interest that requesters have reported.
    pub(crate) fn win(
        &mut self,
        slot: Slot,
        now: Millis,
        missing: MissingDataWindow,
    ) -> Vec<RequesterInterest> {
        self.invalidate_roles();
        self.last_won_at[slot.index()] = Some(now);
        self[slot].win(now, missing)
    }

    /// The slots that this node has won at this time or later, even if it no longer owns them.
    pub(crate) fn won_since(&self, time: Millis) -> impl Iterator<Item = Slot> {
        let wins = self.states.iter().zip(&self.last_won_at);
        wins.filter(move |(_, won_at)| **won_at >= Some(time)).map(|(state, _)| state.id)
    }

    /// Ends this node's claim of a slot, without a promise to another node.
    pub(crate) fn abandon_claim(&mut self, slot: Slot) {
        self.invalidate_roles();
        self[slot].abandon_claim();
    }

    /// Counts this node's roles. `is_preferred_owner` returns whether this node is the preferred owner of a slot.
    pub(crate) fn roles(&self, is_preferred_owner: impl Fn(Slot) -> bool) -> Roles {
        self.cached_roles.get_or_init(|| self.count_roles(is_preferred_owner)).clone()
    }

    /// Invalidates the cached roles, because a role or the placement may have changed.
    pub(crate) fn invalidate_roles(&mut self) {
        self.cached_roles.take();
    }

    fn count_roles(&self, is_preferred_owner: impl Fn(Slot) -> bool) -> Roles {
        let (mut owned, mut claiming) = (Vec::new(), 0);
        for state in &self.states {
            match state.role() {
                Role::Owner(_) => owned.push(state.id),
                Role::Claimant(_) => claiming += 1,
                // The preferred owner claims a slot when its backoff ends, or when it may serve.
                Role::Idle | Role::Follower(_) => {
                    claiming += u32::from(is_preferred_owner(state.id))
                }
            }
        }
        Roles { owned: owned.len() as u32, claiming, ranges: ranges(owned).into() }
    }
}

// Work on many slots.
impl Slots {
    /// Announces to nodes that this node owns slots. `is_preferred_owner`: the receivers are their preferred owners.
    pub(crate) fn announce(
        &self,
        lane: Lane,
        to: &[Incarnation],
        slots: impl Iterator<Item = Slot>,
        is_preferred_owner: bool,
        out: &mut Output,
    ) {
        if to.is_empty() {
            return;
        }
        let slots = ranges_by_term(slots.map(|slot| (slot, self.promised(slot).term)));
        if !slots.is_empty() {
            out.send_all(to, lane, PeerFrame::Owned { slots, is_preferred_owner });
        }
    }

    /// Compares the fingerprints of a requester's interest with this node's records for the slots that it owns.
    pub(crate) fn compare_interest(
        &mut self,
        requester: Incarnation,
        slots: &[SlotDigest],
        cx: &mut SlotContext<'_>,
    ) {
        let compared = slots.iter().filter_map(|remote| {
            // This changes no data of the slot, so it isn't marked for the scan.
            let mut owned = self.states.get_mut(remote.slot.index())?.owned()?;
            let has_changed = self.scan.has_changed(remote.slot);
            let comparison = owned.compare_interest(requester, remote.digest, has_changed, cx);
            if comparison.equal {
                owned.state.unreported_requesters.retain(|node| *node != requester);
            }
            Some(comparison)
        });
        let slots: Vec<_> = compared.collect();
        if !slots.is_empty() {
            cx.out.send(requester, Lane::Data, PeerFrame::DigestResponse { slots });
        }
    }

    /// Removes expired values and old tombstones, up to a limit. The next tick continues.
    pub(crate) fn remove_due_values(&mut self, cx: &mut SlotContext<'_>) {
        let mut removed = 0;
        // Each round visits every slot once, so that one slot with many keys delays no other.
        while !cx.node.pending.due_values.is_empty() {
            for slot in cx.node.pending.due_values.clone() {
                let count = self[slot].remove_due_values(cx);
                if count < KEYS_PER_CHANGE {
                    cx.node.pending.due_values.remove(&slot);
                }
                removed += count;
                if removed >= REMOVED_KEYS_PER_TICK {
                    return;
                }
            }
        }
    }

    /// Removes a dead requester from all owned slots.
    pub(crate) fn remove_requester(&mut self, requester: Incarnation, cx: &mut SlotContext<'_>) {
        cx.node.pending.requesters.remove(&requester);
        self.all_owned().for_each(|mut slot| slot.remove_requester(requester, cx));
    }

    /// Removes dead requesters that are still subscribed. A late frame can add a dead requester to the subscribers again.
    pub(crate) fn sweep_subscribers(&mut self, cx: &mut SlotContext<'_>) {
        let NodeState { me, departures, cluster, pending, .. } = cx.node;
        let requesters = pending.requesters.iter().copied().filter(|it| it != me);
        for requester in departures.sweep(requesters, cluster, cx.now) {
            self.remove_requester(requester, cx);
        }
    }

    /// Measures the memory usage periodically, and updates the headroom.
    pub(crate) fn measure_memory(&mut self, now: Millis, node: &mut NodeState) {
        let usage = &mut node.memory.usage;
        if now.since(usage.measured_at) >= MEASURE_INTERVAL_MS {
            usage.measured_at = now;
            let logs = node.pending.unacked.iter().filter_map(|slot| self.get(slot)?.log());
            usage.queued_bytes = (logs.map(Log::bytes).sum::<usize>() + node.parked.bytes()) as u64;
            let spares = node.large_slots.iter().filter(|slot| {
                !self.owns(**slot) && !node.cluster.is_designated_replica(node.me, **slot)
            });
            usage.spare_bytes =
                spares.filter_map(|slot| self.data(*slot)).map(|it| it.values.bytes() as u64).sum();
            usage.largest_database = self.largest_database(&node.memory.value_settings.caches);
            self.assert_memory_usage(node);
        }
        node.memory.usage.update_headroom(&node.cluster, node.memory.value_settings.bytes_max);
    }

    fn largest_database(&self, caches: &[CacheRule]) -> Option<(u8, u64)> {
        let databases =
            (0..KeySpace::DATABASES).filter(|it| caches.iter().all(|cache| cache.database != *it));
        let sizes = databases.filter_map(|database| {
            let slot = Slot::for_bytes(
                &GroupId::of_database(database).to_bytes(),
                self.states.len() as u16,
            );
            let table = &self.data(slot)?.values;
            let count = table.counts().get(&KeySpace::Database(database))?;
            (count.keys > 0).then(|| (database, table.bytes() as u64))
        });
        sizes.max_by_key(|(_, bytes)| *bytes)
    }

    /// Asserts that the running totals are the sums over all slots.
    fn assert_memory_usage(&self, node: &NodeState) {
        let usage = &node.memory.usage;
        let sum = |bytes: fn(&SlotData) -> usize| -> u64 {
            let data = node.slots_with_data.iter().filter_map(|slot| self.data(*slot));
            data.map(|data| bytes(data) as u64).sum()
        };
        debug_assert_eq!(usage.stored_bytes, sum(SlotData::bytes) + usage.breakdown.presence);
        debug_assert_eq!(usage.breakdown.values, sum(|data| data.values.bytes()));
    }
}
