//! Whole copies: an owner asks a node to hold a copy of a slot, and the node pulls it. It pulls a few at a
//! time.
use std::collections::{BTreeMap, BTreeSet};

use crate::ownership::across::claim::NO_CLAIM;
use crate::ownership::across::pull::Pulls;
use crate::ownership::owner::Ownership;
use crate::ownership::slot::following::Following;
use crate::ownership::slot::out::Out;
use crate::ownership::slot::state::SlotState;
use crate::protocol::ids::{Epoch, Incarnation, Slot};
use crate::protocol::peer::{FollowedSlot, HeldCopy};
use crate::protocol::time::Millis;

/// Most pulls of whole copies at once. With the byte budget of pulls, this bounds what a node takes in at
/// once while the ring moves, and so what may delay the copies that a claim waits for.
const FOLLOW_PULLS_MAX: usize = 2;
/// Slots in one of these pulls.
const SLOTS_PER_PULL: usize = 64;

/// A whole copy that this node is to pull.
#[derive(Clone, Copy, Debug)]
struct WantedCopy {
    owner: Incarnation,
    term: u64,
    number: u64,
    /// Whether the owner had all that this node held when it asked this node to follow.
    owner_has_it: bool,
    /// The copy has all changes up to this index: they were committed when this node asked for it.
    copied: u64,
    /// Whether requests wait for it.
    urgent: bool,
    /// The pull that brings it.
    pull: Option<u64>,
}

impl WantedCopy {
    fn comes(&self, pulls: &Pulls) -> bool {
        self.pull.is_some_and(|pull| pulls.has(pull))
    }
}

/// The whole copies that owners want this node to hold, and that aren't here yet.
#[derive(Debug, Default)]
pub(crate) struct Copying(BTreeMap<Slot, WantedCopy>);

impl Copying {
    /// Forgets the copy that this node was to pull, because the slot has another owner. That owner says
    /// itself whether this node is to hold a copy.
    pub(crate) fn unwant(&mut self, slot: Slot) {
        self.0.remove(&slot);
    }

    /// Notes that a pull has brought loose publications. An owner has none, so the sender isn't the slot's
    /// owner any more, or not yet.
    pub(crate) fn note_loose(&mut self, slot: Slot, pull: u64) {
        let wanted = self.0.get_mut(&slot).filter(|wanted| wanted.pull == Some(pull));
        wanted.into_iter().for_each(|wanted| wanted.owner_has_it = false);
    }

    /// The owner and the slots of the next pull. `None` if there is nothing more to pull, or enough is on its
    /// way. Urgent copies go first, and may take one pull more.
    fn next(&self, pulls: &Pulls) -> Option<(Incarnation, Vec<Slot>)> {
        let coming = self.0.values().filter(|wanted| wanted.comes(pulls));
        let coming: BTreeSet<Option<u64>> = coming.map(|wanted| wanted.pull).collect();
        let urgent = self.0.values().any(|wanted| wanted.urgent && !wanted.comes(pulls));
        if coming.len() >= FOLLOW_PULLS_MAX + usize::from(urgent) {
            return None;
        }
        let is_next = move |wanted: &WantedCopy| wanted.urgent == urgent && !wanted.comes(pulls);
        let idle = || self.0.iter().filter(move |(_, wanted)| is_next(wanted));
        let owner = idle().next()?.1.owner;
        let of_owner = idle().filter(|(_, wanted)| wanted.owner == owner);
        Some((owner, of_owner.map(|(slot, _)| *slot).take(SLOTS_PER_PULL).collect()))
    }

    /// Notes that a pull brings a copy that has all changes up to the index `copied`.
    fn note_pull(&mut self, slot: Slot, pull: u64, copied: u64) {
        if let Some(wanted) = self.0.get_mut(&slot) {
            (wanted.pull, wanted.copied) = (Some(pull), copied);
        }
    }

    /// Takes out the copies that a pull has brought.
    fn take(&mut self, pull: u64) -> Vec<(Slot, WantedCopy)> {
        self.0.extract_if(.., |_, wanted| wanted.pull == Some(pull)).collect()
    }
}

impl Ownership {
    /// Notes the slots of which an owner wants this node to hold whole copies. Tells the owner which of them
    /// are here already.
    pub(crate) fn handle_follow(
        &mut self,
        owner: Incarnation,
        slots: &[FollowedSlot],
        now: Millis,
        out: &mut Out,
    ) {
        let mut held = Vec::new();
        for FollowedSlot { slot, term, number, digest, committed, urgent } in slots.iter().copied()
        {
            let epoch = Epoch { term, owner };
            // From now on, the owner may count on this copy.
            if let Some(state) = self.slots.get_mut(slot) {
                state.coverage_mut().unneeded = false;
            }
            if let Some(higher) = self.promise_to(slot, epoch, now) {
                self.node.owed.fence(owner, slot, higher);
                continue;
            }
            let Some(state) = self.slots.get_mut(slot) else { continue };
            if let Some(holding) = state.holding_mut()
                && holding.digest() == digest
                && committed
            {
                holding.commit_all();
                self.node.journal.commit_all(slot);
                self.pulls.copying.unwant(slot);
                held.push(HeldCopy { slot, term, number });
            } else if self.node.journal.unsynced.has_copy(HeldCopy { slot, term, number }) {
                // The owner asks again, because the disk is slow.
            } else if let Some(wanted) = self.pulls.copying.0.get_mut(&slot)
                && (wanted.term, wanted.number) == (term, number)
            {
                wanted.urgent |= urgent;
                // The owner asks again, so it isn't sending the copy.
                if let Some(pull) = wanted.pull {
                    self.pulls.drop_if_lost(pull, now);
                }
            } else {
                let owner_has_it = state.coverage().owner_has_it();
                let (pull, copied) = (None, 0);
                let wanted = WantedCopy { owner, term, number, owner_has_it, copied, urgent, pull };
                self.pulls.copying.0.insert(slot, wanted);
            }
        }
        self.node.journal.unsynced.tell_copies(owner, held, out);
        self.pull_wanted(now, out);
    }

    /// Pulls the copies that owners want this node to hold, a few at a time.
    pub(crate) fn pull_wanted(&mut self, now: Millis, out: &mut Out) {
        while let Some((owner, slots)) = self.pulls.copying.next(&self.pulls) {
            let lacking = slots.iter().map(|slot| self.pulls.tops(&self.slots, *slot)).collect();
            let pull = self.pulls.begin(owner, NO_CLAIM, lacking, now, out);
            for slot in slots {
                let following = self.slots.get(slot).and_then(SlotState::following);
                let copied = following.map_or(0, Following::committed);
                self.pulls.copying.note_pull(slot, pull, copied);
            }
        }
    }

    /// Notes that a pull has ended, and tells the owner which whole copies are here now.
    pub(crate) fn note_copied(
        &mut self,
        owner: Incarnation,
        pull: u64,
        now: Millis,
        out: &mut Out,
    ) {
        let mut held = Vec::new();
        for (slot, WantedCopy { term, number, owner_has_it, copied, .. }) in
            self.pulls.copying.take(pull)
        {
            // Only if nobody has claimed the slot meanwhile: a claimant was told what was here before this
            // copy.
            let state = self.slots.get_mut(slot);
            if let Some(state) = state.filter(|it| it.promised() == Epoch { term, owner }) {
                state.complete_copy(copied, owner_has_it, &mut self.node.context(now, out));
                held.push(HeldCopy { slot, term, number });
            }
        }
        self.node.counts.copied += held.len() as u64;
        self.node.journal.unsynced.tell_copies(owner, held, out);
        self.pull_wanted(now, out);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ownership::cluster::outlook::Outlook;
    use crate::ownership::cluster::placement::Placement;
    use crate::ownership::cluster::serving::Serving;
    use crate::ownership::cluster::view::{Member, View};
    use crate::ownership::slot::attendance::Sessions;
    use crate::protocol::ids::NodeId;
    use crate::protocol::peer::PeerFrame;

    fn outlook(nodes: &[Incarnation]) -> Arc<Outlook> {
        let member = |node: &Incarnation| {
            let name = format!("n{}", { node.0 }).parse().expect("a name");
            Member { id: NodeId { name, incarnation: *node }, weight: 1 }
        };
        let view = View::new(nodes.iter().map(member));
        let placement = Arc::new(Placement::compute(&view, 1));
        let live = nodes.iter().copied().collect();
        let (planned, serving) = (placement.clone(), Serving::Full);
        Arc::new(Outlook {
            view,
            placement,
            planned,
            live,
            copies: 1,
            serving,
            joining: vec![],
            ..Outlook::default()
        })
    }

    #[test]
    fn a_claimant_pulls_nothing_for_the_owner_before_it() {
        let [me, owner] = [1, 2].map(Incarnation);
        let mut ownership = Ownership::new(me, 1, 1, Sessions::default(), 0);
        ownership.set_outlook(outlook(&[me, owner]), Millis(1), &mut Out::default());
        let wanted = FollowedSlot {
            slot: Slot(0),
            term: 9,
            number: 1,
            digest: 7,
            committed: true,
            urgent: false,
        };
        let mut out = Out::default();
        ownership.handle_follow(owner, &[wanted], Millis(2), &mut out);
        let pulls = |out: &Out| {
            out.sends.iter().filter(|it| matches!(it.frame, PeerFrame::Pull { .. })).count()
        };
        assert_eq!(pulls(&out), 1);
        let mut out = Out::default();
        ownership.set_outlook(outlook(&[me]), Millis(3), &mut out);
        assert_eq!(ownership.roles().claiming, 1);
        (1..400).for_each(|tick| ownership.tick(Millis(50 * tick), &mut out));
        assert_eq!(pulls(&out), 0, "the owner is dead");
    }
}
