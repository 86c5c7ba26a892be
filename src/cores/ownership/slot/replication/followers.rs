//! Chooses the nodes that are to hold an owned slot: followers by the placement, joining nodes, and a spare
//! that stands in for a silent follower.
use std::collections::BTreeMap;

use crate::ownership::data::holding::Holding;
use crate::ownership::slot::host::{SlotContext, SlotHost};
use crate::ownership::slot::log::{Follower, Log};
use crate::ownership::slot::owned::OwnedSlot;
use crate::protocol::ids::{Incarnation, Slot};
use crate::protocol::peer::{FollowedSlot, HeldCopy, SlotTail, SlotTerm, TailAck};
use crate::protocol::time::Millis;

/// If a follower acknowledges nothing for this long while a commit waits, another node stands in for it.
pub const SILENT_FOLLOWER_MS: u64 = 250;
/// If a follower is silent for this long, its spare gets a whole copy.
const SPARE_FOLLOWS_MS: u64 = 3_000;
/// Longest pause before changes are sent again to a silent follower.
const RETRY_MS_MAX: u64 = 2_000;
/// How often followers that have no whole copy yet are asked again to pull one.
const FOLLOW_AGAIN_MS: u64 = 1_000;
/// A follower that says that it missed changes gets them again, but not more often than this.
const MISSED_AGAIN_MS: u64 = 100;

impl OwnedSlot<'_> {
    /// Chooses the followers. Call this when the outlook has changed, too.
    pub(crate) fn plan_followers(&mut self, now: Millis, node: &mut SlotHost) {
        let slot = self.id;
        self.log_mut().into_iter().for_each(|log| log.plan_followers(slot, now, node));
    }

    /// Notes which changes a follower holds.
    pub(crate) fn note_held(&mut self, from: Incarnation, ack: TailAck, cx: &mut SlotContext<'_>) {
        let Some(log) = self.notes.log.as_deref_mut() else { return };
        let last = log.last();
        let Some(follower) = log.followers.get_mut(&from) else { return };
        if follower.from != ack.from || ack.index > last {
            return;
        }
        let was_silent = follower.silent_ms(cx.now) >= SILENT_FOLLOWER_MS;
        if ack.index > follower.acked {
            // The follower may hold more than what was sent to it again.
            follower.sent = follower.sent.max(ack.index);
            (follower.acked, follower.since, follower.retry_ms) = (ack.index, cx.now, 0);
            follower.shown_after = ack.shown_after;
            cx.node.agenda.unsent.insert(self.id);
        }
        if ack.behind && cx.now.since(follower.since) >= MISSED_AGAIN_MS {
            // Changes were lost on the way. They are sent again, but not for each answer.
            (follower.sent, follower.since) = (follower.acked, cx.now);
            cx.node.agenda.unsent.insert(self.id);
        }
        log.shorten();
        if was_silent && cx.node.registry.is_active() {
            log.plan_followers(self.id, cx.now, cx.node);
        }
        if cx.node.agenda.unready.contains(&self.id) {
            cx.node.agenda.unreviewed.insert(self.id);
        }
        self.try_commit(cx);
    }

    /// Notes that a follower has a whole copy.
    pub(crate) fn note_followed(
        &mut self,
        from: Incarnation,
        copy: HeldCopy,
        cx: &mut SlotContext<'_>,
    ) {
        let follower = self.log_mut().and_then(|log| log.followers.get_mut(&from));
        let asked = |it: &&mut Follower| it.number == copy.number && !it.spare;
        if let Some(follower) = follower.filter(asked) {
            follower.followed = copy.number;
            self.try_commit(cx);
            self.plan_followers(cx.now, cx.node);
        }
    }
}

impl Log {
    /// Chooses the followers of the slot. Call this when the outlook has changed, too.
    pub(crate) fn plan_followers(&mut self, slot: Slot, now: Millis, node: &mut SlotHost) {
        let SlotHost { me, outlook, agenda, registry, .. } = node;
        let targets = outlook.targets(*me, slot);
        // A dead node holds nothing any more, whatever it has acknowledged.
        self.followers.retain(|node, _| outlook.lives(*node));
        for node in &targets {
            match self.followers.get_mut(node) {
                Some(follower) if !follower.spare => continue,
                Some(_) => self.promote(*node),
                None => self.add_follower(*node, false, now),
            }
            agenda.unfollowed.insert(slot);
        }
        // Nodes that held copies before count until all new followers have whole copies. A replica that stands in for a
        // silent follower stays until that one answers.
        let is_silent =
            |it: &Follower| registry.is_active() && it.silent_ms(now) >= SILENT_FOLLOWER_MS;
        let is_able =
            |node| self.followers.get(node).is_some_and(|it| it.is_whole() && !is_silent(it));
        if targets.iter().all(is_able) {
            self.followers.retain(|node, follower| targets.contains(node) || follower.spare);
        }
        if registry.is_active() {
            agenda.unreviewed.insert(slot);
        }
        agenda.unsent.insert(slot);
        agenda.unheld.insert(slot);
    }

    /// Sends changes again to silent followers. If a commit waits for one, the next node of the ring stands
    /// in for it.
    pub(crate) fn check_silent_followers(&mut self, slot: Slot, now: Millis, node: &mut SlotHost) {
        let SlotHost { me, outlook, agenda, counts, registry, .. } = node;
        let mut silent = 0;
        let mut spare = None;
        for (node, follower) in &mut self.followers {
            let silent_ms = follower.silent_ms(now);
            if follower.spare {
                spare = Some(*node);
            } else {
                silent = silent.max(silent_ms);
            }
            if silent_ms >= SILENT_FOLLOWER_MS && now.since(follower.tried) >= follower.retry_ms {
                (follower.sent, follower.tried) = (follower.acked, now);
                let doubled = follower.retry_ms.max(SILENT_FOLLOWER_MS / 2) * 2;
                follower.retry_ms = doubled.min(RETRY_MS_MAX);
                agenda.unsent.insert(slot);
            }
        }
        if silent < SILENT_FOLLOWER_MS || self.uncommitted() == 0 {
            return;
        }
        if registry.is_active() {
            agenda.unreviewed.insert(slot);
        }
        match spare {
            None => {
                let free = |node: &Incarnation| {
                    *node != *me && outlook.lives(*node) && !self.followers.contains_key(node)
                };
                if let Some(node) = outlook.placement.preference(slot).find(free) {
                    self.add_follower(node, true, now);
                    counts.spares += 1;
                    agenda.unsent.insert(slot);
                }
            }
            Some(node) if silent >= SPARE_FOLLOWS_MS => {
                self.promote(node);
                agenda.unfollowed.insert(slot);
            }
            Some(_) => {}
        }
    }

    /// Adds the followers that have no whole copy and are to be asked now to pull one. `sends`: whether a copy is on its
    /// way to a node. `holding`: the owner's data, whose values it took over at the index `taken_over`.
    /// Returns whether all followers have whole copies.
    pub(crate) fn ask_to_follow(
        &mut self,
        (SlotTerm { slot, term }, holding, taken_over): (SlotTerm, &Holding, u64),
        sends: impl Fn(Incarnation) -> bool,
        now: Millis,
        asked: &mut BTreeMap<Incarnation, Vec<FollowedSlot>>,
    ) -> bool {
        let committed = self.uncommitted() == 0;
        let mut all = true;
        for (node, follower) in &mut self.followers {
            if follower.is_whole() || follower.spare {
                continue;
            }
            all = false;
            let lately = follower.asked.is_some_and(|at| now.since(at) < FOLLOW_AGAIN_MS);
            // A follower that has yet to get what this owner took over would pull a copy that it may have.
            let is_early =
                follower.acked < taken_over && follower.silent_ms(now) < SILENT_FOLLOWER_MS;
            if !lately && !is_early && !sends(*node) {
                follower.asked = Some(now);
                let (number, digest) = (follower.number, holding.digest());
                let urgent = follower.urgent == number;
                let followed = FollowedSlot { slot, term, number, digest, committed, urgent };
                asked.entry(*node).or_default().push(followed);
            }
        }
        all
    }

    /// Adds the changes that followers lack. `one_is_enough`: a change is committed as soon as one follower holds it.
    pub(crate) fn gather_tails(
        &mut self,
        SlotTerm { slot, term }: SlotTerm,
        one_is_enough: bool,
        now: Millis,
        tails: &mut BTreeMap<Incarnation, Vec<SlotTail>>,
    ) {
        let (committed, they_show) = (self.committed(), self.lets_followers_show());
        for node in self.followers.keys().copied().collect::<Vec<_>>() {
            let (after, changes) = self.next(node, now);
            let Some(follower) = self.followers.get_mut(&node) else { continue };
            if changes.is_empty() {
                continue;
            }
            let enough = one_is_enough && they_show && follower.is_whole();
            if enough {
                self.maybe_shown = self.maybe_shown.max(follower.sent);
            }
            let from = follower.from;
            let tail = SlotTail { slot, term, from, after, changes, committed, enough };
            tails.entry(node).or_default().push(tail);
        }
    }

    /// Adds what followers are told if only a commit is new.
    pub(crate) fn gather_commits(
        &self,
        SlotTerm { slot, term }: SlotTerm,
        told: &mut BTreeMap<Incarnation, Vec<SlotTail>>,
    ) {
        for (node, follower) in self.followers.iter().filter(|(_, f)| f.retry_ms == 0) {
            let (from, after) = (follower.from, follower.sent);
            let (changes, committed, enough) = (vec![], self.committed(), false);
            let tail = SlotTail { slot, term, from, after, changes, committed, enough };
            told.entry(*node).or_default().push(tail);
        }
    }

    /// Whether all nodes that are to hold the slot have it up to this change.
    pub(crate) fn is_replicated(&self, slot: Slot, index: u64, node: &SlotHost) -> bool {
        let targets = node.outlook.targets(node.me, slot);
        let holds = |node: &Incarnation| {
            self.followers.get(node).is_some_and(|f| f.is_whole() && f.acked >= index)
        };
        self.is_settled()
            && self.committed() >= index
            && targets.iter().all(holds)
            && self.committed_copies() >= node.outlook.required()
    }
}
