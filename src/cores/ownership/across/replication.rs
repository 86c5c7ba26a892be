//! Sends followers what they lack of all owned slots, and asks them to pull whole copies. Tells joining nodes when they
//! have all they need.
use std::collections::{BTreeMap, BTreeSet};

use super::pull::Served;
use super::slots::Slots;
use crate::ownership::data::holding::COPY_BYTES;
use crate::ownership::slot::following::ENOUGH_COPIES;
use crate::ownership::slot::host::SlotContext;
use crate::ownership::slot::log::{Log, size_of};
use crate::ownership::slot::out::Out;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::peer::{FollowedSlot, HeldCopy, Lane, PeerFrame, SlotTail, TailAck};
use crate::protocol::time::Millis;

/// How often followers are told what is committed, if no later change tells them.
const COMMITS_TOLD_MS: u64 = 100;
/// How often the owner checks whether joining nodes hold all that they will need.
const COVERED_MS: u64 = 200;
/// An owner repeats `Covered`, because the frame may be lost. All nodes send it, so the pause grows by this time for each
/// live node.
const COVERED_AGAIN_MS_EACH: u64 = 20;
/// The longest such pause.
const COVERED_AGAIN_MS_MAX: u64 = 2_000;
/// Slots named in one frame.
const SLOTS_PER_FRAME: usize = 2_048;

/// When followers were told last what happens without new changes.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    commits_told: Millis,
    covered_checked: Millis,
    /// When each joining node was told last that it has all.
    covered: BTreeMap<Incarnation, Millis>,
}

impl Rounds {
    /// Does what is due for followers.
    pub(crate) fn tick(&mut self, slots: &mut Slots, served: &Served, cx: &mut SlotContext<'_>) {
        for slot in cx.node.agenda.unheld.iter().copied().collect::<Vec<_>>() {
            match slots.owned(slot).and_then(|owned| owned.notes.log.as_deref_mut()) {
                Some(log) => log.check_silent_followers(slot, cx.now, cx.node),
                None => {
                    cx.node.agenda.unheld.remove(&slot);
                }
            }
        }
        slots.ask_to_follow(served, cx);
        if cx.now.since(self.commits_told) >= COMMITS_TOLD_MS {
            self.commits_told = cx.now;
            slots.tell_commits(cx);
        }
        if cx.now.since(self.covered_checked) >= COVERED_MS {
            self.covered_checked = cx.now;
            self.tell_covered(slots, cx);
        }
    }

    /// Tells joining nodes once they hold whole copies of all that they will need from this owner.
    fn tell_covered(&mut self, slots: &Slots, cx: &mut SlotContext<'_>) {
        let outlook = &cx.node.outlook;
        let again_ms = COVERED_AGAIN_MS_MAX.min(outlook.live.len() as u64 * COVERED_AGAIN_MS_EACH);
        self.covered.retain(|_, told| cx.now.since(*told) < again_ms);
        let joining = outlook.joining.iter().map(|member| member.id.incarnation);
        for node in joining.filter(|node| *node != cx.node.me) {
            let covers = |(slot, log): (Slot, &Log)| {
                let mut holders = outlook.planned.preference(slot).take(outlook.copies_wanted());
                !holders.any(|holder| holder == node)
                    || log.followers.get(&node).is_some_and(|follower| follower.is_whole())
            };
            if !self.covered.contains_key(&node) && slots.logs(cx.node).all(covers) {
                self.covered.insert(node, cx.now);
                cx.out.send(node, Lane::Control, PeerFrame::Covered);
            }
        }
    }
}

impl Slots {
    /// Sends followers the changes that they lack. This is done once after each event, so that changes travel
    /// together.
    pub(crate) fn send_tails(&mut self, cx: &mut SlotContext<'_>) {
        if cx.node.agenda.unsent.is_empty() {
            return;
        }
        let mut tails: BTreeMap<Incarnation, Vec<SlotTail>> = BTreeMap::new();
        // Whether a change is committed as soon as one follower holds it: only if there are to be two copies,
        // and two are required. An owner that serves with fewer copies must say so itself.
        let outlook = &cx.node.outlook;
        let one_is_enough = !cx.node.journal.unsynced.is_on()
            && [outlook.required(), outlook.copies_wanted()] == [usize::from(ENOUGH_COPIES); 2];
        for slot in std::mem::take(&mut cx.node.agenda.unsent) {
            let Some(mut owned) = self.owned(slot) else { continue };
            let term = owned.term();
            let Some(log) = owned.log_mut() else { continue };
            log.gather_tails(term, one_is_enough, cx.now, &mut tails);
            cx.node.agenda.untold.insert(slot);
            owned.try_commit(cx);
        }
        for (node, tails) in tails {
            send_in_parts(node, tails, cx.out);
        }
    }

    /// Notes which changes a follower holds.
    pub(crate) fn note_held(
        &mut self,
        from: Incarnation,
        acks: Vec<TailAck>,
        cx: &mut SlotContext<'_>,
    ) {
        for ack in acks {
            if let Some(mut slot) = self.owned_in(ack.slot, ack.term) {
                slot.note_held(from, ack, cx);
            }
        }
    }

    /// Notes that a follower has whole copies of slots.
    pub(crate) fn note_followed(
        &mut self,
        from: Incarnation,
        copies: &[HeldCopy],
        cx: &mut SlotContext<'_>,
    ) {
        for copy in copies.iter().copied() {
            if let Some(mut slot) = self.owned_in(copy.slot, copy.term) {
                slot.note_followed(from, copy, cx);
            }
        }
    }

    /// Tells followers what is committed if no later change has told them. They must know it if the owner
    /// dies.
    fn tell_commits(&mut self, cx: &mut SlotContext<'_>) {
        let mut told: BTreeMap<Incarnation, Vec<SlotTail>> = BTreeMap::new();
        for slot in std::mem::take(&mut cx.node.agenda.untold) {
            let Some(owned) = self.owned(slot) else { continue };
            let log = owned.notes.log.as_deref();
            log.into_iter().for_each(|log| log.gather_commits(owned.term(), &mut told));
        }
        for (node, tails) in told {
            for tails in tails.chunks(SLOTS_PER_FRAME) {
                let tails = tails.to_vec();
                cx.out.send(node, Lane::Data, PeerFrame::Replicate { tails });
            }
        }
    }

    /// Asks followers that have no whole copy to pull one.
    pub(crate) fn ask_to_follow(&mut self, served: &Served, cx: &mut SlotContext<'_>) {
        let slots = std::mem::take(&mut cx.node.agenda.unfollowed);
        cx.node.agenda.unfollowed = self.ask_to_follow_in(slots, served, cx);
    }

    /// The same for some slots. Returns those that still have such followers.
    pub(crate) fn ask_to_follow_in(
        &mut self,
        mut slots: BTreeSet<Slot>,
        served: &Served,
        cx: &mut SlotContext<'_>,
    ) -> BTreeSet<Slot> {
        let mut asked: BTreeMap<Incarnation, Vec<FollowedSlot>> = BTreeMap::new();
        slots.retain(|slot| {
            let sends = |node| served.has(node, *slot, cx.now);
            let Some(mut owned) = self.owned(*slot) else { return false };
            let (term, taken_over) = (owned.term(), owned.notes.values.taken_over);
            let Some((log, holding)) = owned.log_and_holding() else { return false };
            !log.ask_to_follow((term, holding, taken_over), sends, cx.now, &mut asked)
        });
        for (node, followed) in asked {
            for slots in followed.chunks(SLOTS_PER_FRAME) {
                cx.out.send(node, Lane::Control, PeerFrame::Follow { slots: slots.to_vec() });
            }
        }
        slots
    }
}

fn send_in_parts(node: Incarnation, tails: Vec<SlotTail>, out: &mut Out) {
    let mut part = Vec::new();
    let mut bytes = 0;
    for mut tail in tails {
        let mut rest = std::mem::take(&mut tail.changes).into_iter().peekable();
        while rest.peek().is_some() {
            let mut now = SlotTail { changes: vec![], ..tail.clone() };
            while let Some(change) = rest.next_if(|_| bytes < COPY_BYTES) {
                bytes += size_of(&change);
                now.changes.push(change);
            }
            tail.after += now.changes.len() as u64;
            part.push(now);
            if bytes >= COPY_BYTES {
                let tails = std::mem::take(&mut part);
                out.send(node, Lane::Data, PeerFrame::Replicate { tails });
                bytes = 0;
            }
        }
    }
    if !part.is_empty() {
        out.send(node, Lane::Data, PeerFrame::Replicate { tails: part });
    }
}
