//! The claims of this node: whom each has asked, who has responded, and what follows from that. `procedures/claim.rs`
//! acts on it.
mod acceptor;
mod claim;
mod evidence;

use std::collections::BTreeMap;

use crate::mutant::{Rule, is_disabled};
pub(crate) use claim::{Claim, NextStep, ResponsePart, Victory};
pub(crate) use evidence::{Situation, Verdict};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// The open claims of this node.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    open: BTreeMap<u64, Claim>,
    last_number: u64,
}

impl Claims {
    /// Returns a number that no claim of this node has had. It is never 0.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn insert(&mut self, claim: Claim) {
        let replaced = self.open.insert(claim.number(), claim);
        assert!(replaced.is_none(), "{replaced:?} is started twice");
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Claim> {
        self.open.get_mut(&number)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Claim> {
        self.open.values()
    }

    pub(crate) fn numbers(&self) -> Vec<u64> {
        self.open.keys().copied().collect()
    }

    /// Removes a slot from a claim, if that is still open.
    pub(crate) fn remove_slot(&mut self, number: u64, slot: Slot) {
        if let Some(claim) = self.open.get_mut(&number) {
            claim.remove_slot(slot);
        }
    }

    /// Closes a claim if it has no slots left.
    pub(crate) fn close_if_empty(&mut self, number: u64) {
        if self.open.get(&number).is_some_and(|claim| claim.slots().is_empty()) {
            self.open.remove(&number);
        }
    }

    /// Records that a part of a snapshot has arrived from a node. The node then counts as responsive: it may have to
    /// send other snapshots before those that claims wait for.
    pub(crate) fn record_transfer(&mut self, from: Incarnation, now: Millis) {
        if !is_disabled(Rule::TransferCountsAsResponse) {
            for claim in self.open.values_mut() {
                claim.record_transfer(from, now);
            }
        }
    }
}
