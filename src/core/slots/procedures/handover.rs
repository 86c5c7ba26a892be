//! Handover: a slot moves after its copy. A claim stops the slot's owner, so a claimant that still had to pull the slot
//! would serve nothing meanwhile. So a leaving owner *holds* each slot until the preferred owner is a full replica. It
//! announces these slots to all nodes. They keep sending it their requests for these, and no node claims them.
//!
//! Any other owner holds a large slot in the same way, if its preferred owner has returned with an outdated replica.
//!
//! A slot is held only for a copy that can succeed. A node with commits of its own refuses every snapshot until the
//! preferred owner has merged them, and that needs the claim.
use std::collections::BTreeMap;

use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::log::Log;
use crate::slot::node_state::NodeState;
use crate::slot::output::Output;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{Lane, PeerFrame, SlotPositions, SlotRange, ranges};
use orbweb_protocol::time::Millis;

/// How often an owner lists the slots that it holds. Each list may cause a claim.
const INTERVAL_MS: u64 = 1_000;
/// How long a list is valid. A preferred owner that pulls nothing for as long claims its slots anyway.
const TIMEOUT_MS: u64 = 3 * INTERVAL_MS;
/// How long after a view change a preferred owner waits for the list that belongs to the new view.
const FIRST_LIST_TIMEOUT_MS: u64 = 500;
/// How many pulls a follower gets for the copy of a held slot. It may need one for the recent changes, one for the whole
/// table and one for the changes since, and one may be lost.
const PULLS_MAX: u8 = 4;

/// The slots that an owner holds.
#[derive(Debug)]
struct HeldSlots {
    /// The hash of the view in which the owner has chosen them.
    view_hash: u64,
    slots: Vec<SlotRange>,
    listed_at: Millis,
}

/// The handovers of all nodes, including this one.
#[derive(Debug, Default)]
pub(crate) struct Handovers {
    owners: BTreeMap<Incarnation, HeldSlots>,
    pub(crate) view_changed_at: Millis,
    /// When this node last had an open pull.
    pulled_at: Millis,
    /// When this node last promised a large slot to another node.
    pub(super) promised_at: Millis,
}

impl Handovers {
    /// The times at which a wait for an owner may end without a frame from it.
    pub(super) fn deadlines(&self) -> [Millis; 3] {
        let last_progress_at = self.view_changed_at.max(self.pulled_at);
        let returned_at = self.view_changed_at.max(self.promised_at);
        [
            self.view_changed_at + FIRST_LIST_TIMEOUT_MS,
            last_progress_at + TIMEOUT_MS,
            returned_at + TIMEOUT_MS,
        ]
    }
}

impl Ownership {
    /// The owner that holds a slot, if there is one. Requests go to it instead of the preferred owner.
    pub fn holder(&self, slot: Slot) -> Option<Incarnation> {
        if self.handovers.owners.is_empty() {
            return None;
        }
        let owner = self.slots.promised(slot).owner;
        let held = &self.handovers.owners.get(&owner)?.slots;
        let range = held.get(held.partition_point(|range| range.last < slot))?;
        (range.contains(slot) && self.node.cluster.is_live(owner)).then_some(owner)
    }

    /// Whether this node must not claim a slot yet, because its owner holds it, or may do so.
    pub(super) fn awaits_handover(&self, slot: Slot, now: Millis) -> bool {
        let (owner, cluster) = (self.slots.promised(slot).owner, &self.node.cluster);
        if !cluster.is_live(owner) {
            return false;
        } else if cluster.view.contains(owner) {
            return self.awaits_copy(slot, now);
        }
        let [list_deadline, progress_deadline, _] = self.handovers.deadlines();
        let held = self.handovers.owners.get(&owner);
        let is_current = held.is_some_and(|held| held.view_hash == cluster.view.hash());
        !is_current && now < list_deadline
            || self.holder(slot).is_some()
                // The owner may wait for the copy of a large slot on a third node.
                && (now < progress_deadline || self.node.large_slots.contains(&slot))
    }

    /// Whether this node leaves a large slot to an owner in the view, until it has that owner's values.
    pub(super) fn awaits_copy(&self, slot: Slot, now: Millis) -> bool {
        let (promised, is_large) =
            (self.slots.promised(slot), self.node.large_slots.contains(&slot));
        let is_held = self.holder(slot).is_some();
        if !is_large && !is_held
            || promised.owner == self.node.me
            || is_disabled(Rule::ReturnAfterCopy)
        {
            return false;
        }
        let Some(table) = self.slots.data(slot).map(|data| &data.values) else { return is_held };
        // The owner learns only of a large table whether it has diverged.
        if is_held {
            return table.is_large() || table.is_empty();
        }
        let [.., list_deadline] = self.handovers.deadlines();
        let held = self.handovers.owners.get(&promised.owner);
        let is_released = held
            .is_some_and(|it| it.slots.is_empty() && it.listed_at >= self.handovers.promised_at);
        !table.is_taken_over_in(promised) && !is_released && now < list_deadline
    }

    /// Counts a follower's pull of owned slots. If its table has commits that this node lacks, no pull can succeed.
    pub(crate) fn count_pull(&mut self, from: Incarnation, pulled: &[SlotPositions]) {
        for SlotPositions { slot, table, .. } in pulled {
            let Some(mut owned) = self.slots.owned(*slot) else { continue };
            let tables = table.as_deref().zip(owned.data());
            let has_diverged =
                tables.is_some_and(|(known, data)| data.values.lacks_commits_of(known));

            let follower = owned.log_mut().and_then(|log| log.followers.get_mut(&from));
            let Some(follower) = follower else { continue };
            if has_diverged {
                follower.pulls = u8::MAX;
            } else if !is_disabled(Rule::LimitHandoverPulls) {
                follower.pulls = follower.pulls.saturating_add(1);
            }
        }
    }

    /// Drops expired lists, and sends this node's own if it is due. Call this at each tick and view change.
    pub(crate) fn check_handovers(&mut self, now: Millis, out: &mut Output) {
        let Handovers { owners, pulled_at, .. } = &mut self.handovers;
        if self.pulls.has_open() {
            *pulled_at = now;
        }
        if owners.extract_if(.., |_, held| now.since(held.listed_at) >= TIMEOUT_MS).count() > 0 {
            self.claims.schedule(now);
        }
        let NodeState { me, cluster, .. } = &self.node;
        let held = if cluster.view.contains(*me) {
            let held = ranges(self.large_slots_to_hold());
            if held.is_empty() && self.handovers.owners.get(me).is_none_or(|it| it.slots.is_empty())
            {
                return;
            }
            held
        } else if self.roles().owned > 0 {
            ranges(self.slots_to_hold())
        } else {
            return;
        };
        let view_hash = cluster.view.hash();
        let is_due = self.handovers.owners.get(me).is_none_or(|last| {
            last.view_hash != view_hash
                || last.slots.is_empty() != held.is_empty()
                || now.since(last.listed_at) >= INTERVAL_MS
        });
        if is_due {
            let live: Vec<Incarnation> = cluster.live.iter().copied().collect();
            out.send_all(&live, Lane::Control, PeerFrame::Handover { view_hash, held });
        }
    }

    /// The slots that this node can still serve, and of which the preferred owner has no full replica. A large slot
    /// waits for all its next replicas.
    fn slots_to_hold(&self) -> impl Iterator<Item = Slot> {
        let cluster = &self.node.cluster;
        let may_hold = self.orphans.is_leaving()
            && cluster.required_replicas() > 0
            && !is_disabled(Rule::MoveAfterCopy);
        let logs = self.slots.logs(&self.node).take_while(move |_| may_hold);
        logs.filter_map(|(slot, log)| {
            let needed = if self.node.large_slots.contains(&slot) { usize::MAX } else { 1 };
            let mut replicas = cluster.designated_replicas(slot).take(needed);
            replicas.any(|node| is_getting_replica(node, log)).then_some(slot)
        })
    }

    /// The large slots that this node can serve, and whose preferred owner is getting a replica from it.
    fn large_slots_to_hold(&self) -> impl Iterator<Item = Slot> {
        let may_hold =
            !is_disabled(Rule::ReturnAfterCopy) && self.node.cluster.required_replicas() > 0;
        self.node.large_slots.iter().copied().filter(move |slot| {
            let state = &self.slots[*slot];
            let next = state.remote_preferred_owner(&self.node).filter(|_| may_hold);
            next.zip(state.log()).is_some_and(|(next, log)| is_getting_replica(next, log))
        })
    }

    /// Records which slots an owner holds. Claims those that it has released, and redirects the requests for the others.
    pub(crate) fn handle_handover(
        &mut self,
        owner: Incarnation,
        view_hash: u64,
        slots: Vec<SlotRange>,
        now: Millis,
        out: &mut Output,
    ) {
        self.handovers.owners.insert(owner, HeldSlots { view_hash, slots, listed_at: now });
        self.claims.schedule(now);
        self.claim_due_slots(now, out);
        for slot in self.node.parked.slots() {
            if owner != self.node.me && self.holder(slot) == Some(owner) {
                self.serve_parked(slot, now, out);
            }
        }
    }
}

/// Whether a node isn't a full replica of an owned slot yet, and can still become one.
fn is_getting_replica(node: Incarnation, log: &Log) -> bool {
    let follower = log.followers.get(&node);
    follower.is_none_or(|follower| !follower.is_full_replica() && follower.pulls <= PULLS_MAX)
}
