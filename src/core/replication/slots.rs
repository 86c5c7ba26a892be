//! All slots of a node. Most of them are idle, so the table records which may have changed: periodic work skips the rest.
use std::ops::{Index, IndexMut};
use std::sync::{Arc, OnceLock};

use crate::log::Log;
use crate::node::Node;
use crate::replicated::Replicated;
use crate::slot::{OwnedSlot, OwnerState, PromiseResult, Reports, SlotState};
use orbweb_members::departures::MissingDataWindow;
use orbweb_primitives::frames::{RangeTerm, SlotRange, ranges, ranges_by_term};
use orbweb_primitives::ids::{Epoch, Incarnation, Slot};
use orbweb_primitives::slot_set::SlotSet;
use orbweb_primitives::time::Millis;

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

/// The states of all slots of a node. Each mutable access marks its slot as changed.
#[derive(Debug)]
pub struct Slots<A: Replicated> {
    states: Vec<SlotState<A>>,
    /// How often a promise has changed since the start. Node leases rely on it.
    generation: u64,
    /// When this node last won each slot that it has ever owned.
    last_won_at: Vec<Option<Millis>>,
    /// The last count of the roles, if no role has changed since.
    cached_roles: OnceLock<Roles>,
    /// The slots that may have changed since the application last called them idle.
    changed: SlotSet,
    /// For the others, until when they are idle.
    idle_until: Vec<Millis>,
}

impl<A: Replicated> Slots<A> {
    /// Creates `count` empty slots without promises.
    pub(crate) fn new(count: u16) -> Self {
        Self {
            states: (0..count).map(|slot| SlotState::new(Slot(slot))).collect(),
            generation: 0,
            last_won_at: vec![None; count.into()],
            cached_roles: OnceLock::new(),
            changed: SlotSet::default(),
            idle_until: vec![Millis(0); count.into()],
        }
    }

    /// The number of slots in the cluster.
    pub fn count(&self) -> u16 {
        self.states.len() as u16
    }

    /// A slot, if this cluster has it.
    pub fn get(&self, slot: Slot) -> Option<&SlotState<A>> {
        self.states.get(slot.index())
    }

    /// The same, to modify it.
    pub fn get_mut(&mut self, slot: Slot) -> Option<&mut SlotState<A>> {
        self.states.get_mut(slot.index()).inspect(|_| self.changed.insert(slot))
    }

    /// All slots, in order.
    pub fn iter(&self) -> impl Iterator<Item = &SlotState<A>> {
        self.states.iter()
    }

    /// The same, to modify them.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut SlotState<A>> {
        self.changed.insert_all(self.states.len());
        self.states.iter_mut()
    }

    /// The owner's handle to a slot, if this node owns it.
    pub fn owned(&mut self, slot: Slot) -> Option<OwnedSlot<'_, A>> {
        self.get_mut(slot)?.owned()
    }

    /// The owner's handle to a slot, if this node owns it in this term.
    pub fn owned_in(&mut self, slot: Slot, term: u64) -> Option<OwnedSlot<'_, A>> {
        self.owned(slot).filter(|owned| owned.epoch.term == term)
    }

    /// All slots that this node owns, in order.
    pub fn all_owned(&mut self) -> impl Iterator<Item = OwnedSlot<'_, A>> {
        self.iter_mut().filter_map(SlotState::owned)
    }

    /// The logs of all slots, in order.
    pub fn logs(&self, node: &Node<A>) -> impl Iterator<Item = (Slot, &Log<A>)> {
        node.slots_with_data.iter().filter_map(|slot| Some((*slot, self.get(*slot)?.log()?)))
    }

    /// The highest epoch that was promised for a slot.
    pub fn promised(&self, slot: Slot) -> Epoch {
        self.get(slot).map_or(Epoch::NONE, SlotState::promised)
    }

    /// Whether this node owns a slot.
    pub fn owns(&self, slot: Slot) -> bool {
        self.get(slot).is_some_and(|slot| slot.owner().is_some())
    }

    /// This node's replica of a slot.
    pub fn data(&self, slot: Slot) -> Option<&A::Data> {
        self.get(slot)?.data()
    }

    /// These slots as ranges, with the terms that this node has promised for them.
    pub(crate) fn terms(&self, slots: impl IntoIterator<Item = Slot>) -> Vec<RangeTerm> {
        ranges_by_term(slots.into_iter().map(|slot| (slot, self.promised(slot).term)))
    }
}

/// For slots that this node has listed itself, or that the application has validated.
impl<A: Replicated> Index<Slot> for Slots<A> {
    type Output = SlotState<A>;

    fn index(&self, slot: Slot) -> &SlotState<A> {
        &self.states[slot.index()]
    }
}

impl<A: Replicated> IndexMut<Slot> for Slots<A> {
    fn index_mut(&mut self, slot: Slot) -> &mut SlotState<A> {
        self.changed.insert(slot);
        &mut self.states[slot.index()]
    }
}

// Idle slots.
impl<A: Replicated> Slots<A> {
    /// Like [`Self::get_mut`], but the slot doesn't count as changed.
    pub fn get_unmarked(&mut self, slot: Slot) -> Option<&mut SlotState<A>> {
        self.states.get_mut(slot.index())
    }

    /// Whether a slot may have changed since it was last called idle.
    pub fn has_changed(&self, slot: Slot) -> bool {
        self.changed.contains(slot)
    }

    /// Lets periodic work skip a slot until it changes or the deadline passes. The slot must have the role that the
    /// ring assigns to this node, and all of its replicas.
    pub fn set_idle_until(&mut self, slot: Slot, deadline: Millis) {
        self.changed.remove(slot);
        self.idle_until[slot.index()] = deadline;
    }

    /// Whether periodic work must look at a slot.
    pub fn is_active(&self, slot: Slot, now: Millis) -> bool {
        self.has_changed(slot) || now >= self.idle_until[slot.index()]
    }

    /// The slots that periodic work must look at, in order.
    pub fn active(&self, now: Millis) -> impl Iterator<Item = &SlotState<A>> {
        let states = (0..=u16::MAX).map(Slot).zip(&self.states);
        states.filter(move |(slot, _)| self.is_active(*slot, now)).map(|(_, state)| state)
    }
}

// Each role change goes through these methods, because they invalidate the cached roles.
impl<A: Replicated> Slots<A> {
    /// Promises an epoch unless a higher one was promised. A promise to a node other than `me` ends this node's role.
    pub(crate) fn promise(
        &mut self,
        slot: Slot,
        epoch: Epoch,
        me: Incarnation,
    ) -> PromiseResult<A> {
        let Some(state) = self.get_mut(slot) else { return PromiseResult::Refused(Epoch::NONE) };
        let before = state.promised();
        let result = state.promise(epoch, me);

        self.generation += u64::from(self.promised(slot) != before);
        if matches!(result, PromiseResult::Granted { .. }) {
            self.invalidate_roles();
        }
        result
    }

    /// Picks the next epoch for a claim, and promises it to this node, `me`.
    pub(crate) fn start_claim(&mut self, slot: Slot, claim: u64, me: Incarnation) -> Epoch {
        self.invalidate_roles();
        self.generation += 1;
        self[slot].start_claim(claim, me)
    }

    /// Makes this node the owner of a slot that it has claimed.
    pub(crate) fn win(
        &mut self,
        slot: Slot,
        now: Millis,
        missing: MissingDataWindow,
    ) -> Reports<A> {
        self.invalidate_roles();
        self.last_won_at[slot.index()] = Some(now);
        self[slot].win(now, missing)
    }

    /// Ends this node's claim of a slot, without a promise to another node.
    pub(crate) fn abandon_claim(&mut self, slot: Slot) {
        self.invalidate_roles();
        self[slot].abandon_claim();
    }

    /// Ends this node's ownership of a slot, without a promise to another node.
    pub(crate) fn release(&mut self, slot: Slot) -> (OwnerState<A>, A::Owner) {
        self.invalidate_roles();
        self[slot].release()
    }

    /// Invalidates the cached roles, because a role or the placement may have changed.
    pub(crate) fn invalidate_roles(&mut self) {
        self.cached_roles.take();
    }

    /// A number that grows whenever a promise changes.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// The slots that this node has won at this time or later, even if it no longer owns them.
    pub fn won_since(&self, time: Millis) -> impl Iterator<Item = Slot> {
        let wins = self.states.iter().zip(&self.last_won_at);
        wins.filter(move |(_, won_at)| **won_at >= Some(time)).map(|(state, _)| state.id)
    }

    /// Counts this node's roles.
    pub fn roles(&self, node: &Node<A>) -> Roles {
        let count = || {
            let owned =
                Vec::from_iter(self.iter().filter(|it| it.owner().is_some()).map(|it| it.id));

            // The preferred owner claims a slot when its backoff ends, or when it may serve.
            let is_claiming = |it: &&SlotState<A>| {
                it.is_claimant() || it.may_claim() && node.is_preferred_owner(it.id)
            };
            let claiming = self.iter().filter(is_claiming).count() as u32;
            Roles { owned: owned.len() as u32, claiming, ranges: ranges(owned).into() }
        };
        self.cached_roles.get_or_init(count).clone()
    }
}
