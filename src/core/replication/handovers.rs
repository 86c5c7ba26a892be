//! Handover: a slot moves after its copy. A claim stops the slot's owner, so a claimant that still had to pull the slot
//! would serve nothing meanwhile. So a leaving owner *holds* each slot until the preferred owner is a full replica. It
//! announces these slots to all nodes. They keep sending it their requests for these, and no node claims them.
//!
//! Any other owner holds a large slot in the same way, if its preferred owner has returned with an outdated replica.
//!
//! A slot is held only for a copy that can succeed. A node with commits of its own refuses every snapshot until the
//! preferred owner has merged them, and that needs the claim.
use std::collections::BTreeMap;

use crate::log::{FollowerProgress, Log};
use crate::mutant::{Rule, is_disabled};
use crate::node::Node;
use crate::replicated::Replicated;
use crate::slots::Slots;
use crate::timeouts::{FIRST_LIST_TIMEOUT_MS, HOLD_INTERVAL_MS, HOLD_TIMEOUT_MS};
use orbweb_members::state::ClusterState;
use orbweb_primitives::frames::{SlotRange, ranges};
use orbweb_primitives::ids::{Incarnation, Slot};
use orbweb_primitives::time::Millis;

/// The handovers of all nodes, including this one.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    owners: BTreeMap<Incarnation, HeldSlots>,
    view_changed_at: Millis,
    /// When this node last had an open pull.
    pulled_at: Millis,
    /// When this node last promised a large slot to another node.
    promised_at: Millis,
}

/// The slots that an owner holds.
#[derive(Debug)]
struct HeldSlots {
    /// The hash of the view in which the owner has chosen them.
    view_hash: u64,
    slots: Vec<SlotRange>,
    listed_at: Millis,
}

// Waiting for other owners.
impl Handovers {
    /// The owner that holds a slot, if there is one. Requests go to it instead of the preferred owner.
    pub(crate) fn holder<A: Replicated>(
        &self,
        slot: Slot,
        slots: &Slots<A>,
        cluster: &ClusterState,
    ) -> Option<Incarnation> {
        if self.owners.is_empty() {
            return None;
        }

        let owner = slots.promised(slot).owner;
        let held = &self.owners.get(&owner)?.slots;
        let range = held.get(held.partition_point(|range| range.last < slot))?;
        (range.contains(slot) && cluster.is_live(owner)).then_some(owner)
    }

    /// Whether this node must not claim a slot yet, because its owner holds it, or may do so.
    pub(crate) fn must_wait<A: Replicated>(
        &self,
        slot: Slot,
        slots: &Slots<A>,
        now: Millis,
        node: &Node<A>,
    ) -> bool {
        let (owner, cluster) = (slots.promised(slot).owner, &node.cluster);
        if !cluster.is_live(owner) {
            return false;
        } else if cluster.view.contains(owner) {
            return self.awaits_copy(slot, slots, now, node);
        }

        let has_current_list =
            self.owners.get(&owner).is_some_and(|held| held.view_hash == cluster.view.hash());
        let expects_list = !has_current_list && now < self.first_list_deadline();

        // The owner may wait for the copy of a large slot on a third node.
        let is_progressing = now < self.progress_deadline() || node.large_slots.contains(&slot);
        expects_list || self.holder(slot, slots, cluster).is_some() && is_progressing
    }

    /// Whether this node leaves a large slot to an owner in the view, until it has that owner's data.
    pub(crate) fn awaits_copy<A: Replicated>(
        &self,
        slot: Slot,
        slots: &Slots<A>,
        now: Millis,
        node: &Node<A>,
    ) -> bool {
        let promised = slots.promised(slot);
        let is_held = self.holder(slot, slots, &node.cluster).is_some();
        let may_be_held = is_held || node.large_slots.contains(&slot);
        if !may_be_held || promised.owner == node.me || is_disabled(Rule::ReturnAfterCopy) {
            return false;
        }
        let Some(own) = slots.data(slot).map(A::registered) else { return is_held };

        // The owner learns only of a large replica whether it has diverged.
        if is_held {
            return own.is_large || own.is_empty;
        }

        let list = self.owners.get(&promised.owner);
        let is_released =
            list.is_some_and(|it| it.slots.is_empty() && it.listed_at >= self.promised_at);
        own.taken_over_in != Some(promised) && !is_released && now < self.return_deadline()
    }

    /// The times at which a wait for an owner may end without a message from it.
    pub(crate) fn deadlines(&self) -> [Millis; 3] {
        [self.first_list_deadline(), self.progress_deadline(), self.return_deadline()]
    }

    fn first_list_deadline(&self) -> Millis {
        self.view_changed_at + FIRST_LIST_TIMEOUT_MS
    }

    fn progress_deadline(&self) -> Millis {
        self.view_changed_at.max(self.pulled_at) + HOLD_TIMEOUT_MS
    }

    fn return_deadline(&self) -> Millis {
        self.view_changed_at.max(self.promised_at) + HOLD_TIMEOUT_MS
    }

    pub(crate) fn view_changed_at(&self) -> Millis {
        self.view_changed_at
    }

    pub(crate) fn record_view_change(&mut self, now: Millis) {
        self.view_changed_at = now;
    }

    /// Records that this node is pulling something.
    pub(crate) fn record_progress(&mut self, now: Millis) {
        self.pulled_at = now;
    }

    /// Records that this node has promised a large slot to another node.
    pub(crate) fn record_promise(&mut self, now: Millis) {
        self.promised_at = now;
    }

    /// Records which slots an owner holds.
    pub(crate) fn record_list(
        &mut self,
        owner: Incarnation,
        view_hash: u64,
        slots: Vec<SlotRange>,
        now: Millis,
    ) {
        self.owners.insert(owner, HeldSlots { view_hash, slots, listed_at: now });
    }

    /// Drops the lists that weren't repeated in time. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Millis) -> bool {
        self.owners.extract_if(.., |_, held| now.since(held.listed_at) >= HOLD_TIMEOUT_MS).count()
            > 0
    }
}

// Holding this node's own slots.
impl Handovers {
    /// The slots that this node holds, if it is time to list them. `is_leaving`: it was asked to leave.
    pub(crate) fn due_list<A: Replicated>(
        &self,
        slots: &Slots<A>,
        is_leaving: bool,
        now: Millis,
        node: &Node<A>,
    ) -> Option<Vec<SlotRange>> {
        let last = self.owners.get(&node.me);
        let held = if node.cluster.view.contains(node.me) {
            let held = ranges(large_slots_to_hold(slots, node));
            if held.is_empty() && last.is_none_or(|it| it.slots.is_empty()) {
                return None;
            }
            held
        } else if slots.roles(node).owned == 0 {
            return None;
        } else if is_leaving {
            ranges(slots_to_hold(slots, node))
        } else {
            Vec::new()
        };

        let is_due = last.is_none_or(|last| {
            last.view_hash != node.cluster.view.hash()
                || last.slots.is_empty() != held.is_empty()
                || now.since(last.listed_at) >= HOLD_INTERVAL_MS
        });
        is_due.then_some(held)
    }
}

/// The slots that a leaving node can still serve, and of which the preferred owner has no full replica. A large slot
/// waits for all its next replicas.
fn slots_to_hold<A: Replicated>(slots: &Slots<A>, node: &Node<A>) -> Vec<Slot> {
    if node.cluster.required_replicas() == 0 || is_disabled(Rule::MoveAfterCopy) {
        return Vec::new();
    }

    let held = slots.logs(node).filter(|(slot, log)| {
        let needed = if node.large_slots.contains(slot) { usize::MAX } else { 1 };
        node.cluster
            .designated_replicas(*slot)
            .take(needed)
            .any(|next| is_getting_replica(next, log))
    });
    held.map(|(slot, _)| slot).collect()
}

/// The large slots that this node can serve, and whose preferred owner is getting a replica from it.
fn large_slots_to_hold<A: Replicated>(slots: &Slots<A>, node: &Node<A>) -> Vec<Slot> {
    if node.cluster.required_replicas() == 0 || is_disabled(Rule::ReturnAfterCopy) {
        return Vec::new();
    }

    let held = node.large_slots.iter().copied().filter(|slot| {
        let next = node.remote_preferred_owner(*slot);
        next.zip(slots[*slot].log()).is_some_and(|(next, log)| is_getting_replica(next, log))
    });
    held.collect()
}

/// Whether a node isn't a full replica of an owned slot yet, and can still become one.
fn is_getting_replica<A: Replicated>(node: Incarnation, log: &Log<A>) -> bool {
    log.follower(node).is_none_or(FollowerProgress::is_getting_replica)
}
