//! How long each slot has waited for the replicas of its set. That time travels with the set, so the wait
//! ends even if the slot changes its owner more often.
use super::ReplicaSetRegistry;
use crate::mutant::{Rule, is_disabled};
use orbweb_primitives::frames::ReplicaSet;
use orbweb_primitives::ids::Slot;
use orbweb_primitives::time::Millis;

/// The age of something that may be older than this process, and so than its clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Age {
    measured_at: Millis,
    measured_ms: u64,
}

impl Age {
    /// Something that is `ms` old at the time `at`.
    pub(crate) fn new(ms: u64, at: Millis) -> Self {
        Self { measured_at: at, measured_ms: ms }
    }

    pub(crate) fn ms(self, now: Millis) -> u64 {
        self.measured_ms.saturating_add(now.since(self.measured_at))
    }
}

impl ReplicaSetRegistry {
    /// For how many milliseconds a slot has waited for its replicas; 0 if it doesn't wait.
    pub(crate) fn waited_ms(&self, slot: Slot, now: Millis) -> u64 {
        self.get(slot).and_then(|known| known.wait).map_or(0, |wait| wait.ms(now))
    }

    /// The time to send with the set of a slot.
    pub(crate) fn wait_to_send(&self, slot: Slot, now: Millis) -> Option<u64> {
        Some(self.get(slot)?.wait?.ms(now))
    }

    /// Records that an owned slot has waited since a time, unless an earlier owner has started the wait. Returns whether
    /// other nodes must learn of it.
    pub(crate) fn start_wait(&mut self, slot: Slot, since: Millis) -> bool {
        let Some(known) = self.get_mut(slot).filter(|known| known.wait.is_none()) else {
            return false;
        };
        known.wait = Some(Age::new(0, since));
        self.enqueue(slot);
        true
    }

    /// Records what another node has sent with a set. The longest wait counts.
    pub(crate) fn learn_wait(
        &mut self,
        slot: Slot,
        set: &ReplicaSet,
        waited_ms: Option<u64>,
        now: Millis,
    ) {
        if let Some(waited_ms) = waited_ms.filter(|_| !is_disabled(Rule::InheritWait))
            && let Some(known) = self.get_mut(slot).filter(|known| *known.set == *set)
            && known.wait.is_none_or(|wait| wait.ms(now) < waited_ms)
        {
            known.wait = Some(Age::new(waited_ms, now));
        }
    }

    /// Records that a slot no longer waits.
    pub(crate) fn end_wait(&mut self, slot: Slot) {
        if let Some(known) = self.get_mut(slot) {
            known.wait = None;
        }
    }

    /// Forgets all waits.
    pub(crate) fn reset_waits(&mut self) {
        self.sets.iter_mut().flatten().for_each(|known| known.wait = None);
    }
}
