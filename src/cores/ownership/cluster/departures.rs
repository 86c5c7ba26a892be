//! Nodes that are gone, as this node and others saw it. A node that vanished a moment ago may come back, with
//! data that nobody here has.
use std::collections::{BTreeMap, BTreeSet};

use crate::ownership::cluster::outlook::Outlook;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::Vanished;
use crate::protocol::time::Millis;

/// How long a node that vanished counts as one that may come back with data that isn't known here.
pub(crate) const INCOMPLETE_MS: u64 = 5_000;
/// How long a departure is remembered.
const DEPARTED_MS: u64 = 2 * INCOMPLETE_MS;
/// For so long after the number of copies has grown, some slots may still have as few as before. Most copies
/// are made in less time.
const GROWING_MS: u64 = 60_000;
/// How often an owner looks for dead gateways in its audiences.
const SWEEP_MS: u64 = 5_000;
/// Nodes remembered that were here at any time. Above it, only those that are here now are remembered.
const KNOWN_MAX: usize = 1_024;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Departures {
    seen: BTreeMap<Incarnation, Departed>,
    /// When members vanished, as other nodes saw it.
    heard: BTreeMap<Incarnation, Millis>,
    /// Nodes that were here at any time.
    known: BTreeSet<Incarnation>,
    /// Until then a node that has come back may show what nobody here has.
    returned_until: Millis,
    /// The number of copies before it grew, and until when it counts.
    fewer: Option<(u8, Millis)>,
    /// When to look for dead gateways again.
    sweep: Millis,
    /// Since when gateways are known to be gone whose operations slots still remember.
    absent: BTreeMap<Incarnation, Millis>,
    /// Gateways that weren't alive at the last look.
    unseen: BTreeSet<Incarnation>,
}

/// Until when missing nodes may come back with something that the winner of a slot doesn't know.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Missing {
    /// Until then, any missing node may come back with something that isn't known here.
    pub(crate) incomplete_until: Millis,
    /// Until then, as many members are missing as a slot may have copies. All copies of something that was
    /// acknowledged may be with them.
    pub(crate) lacking_until: Millis,
}

/// A node that isn't alive any more.
#[derive(Clone, Copy, Debug)]
struct Departed {
    at: Millis,
    /// It was in the view until then, so it left without a word.
    member: bool,
    /// When it first told of a position that isn't known here, if it has since.
    told: Option<Millis>,
}

impl Departures {
    /// Notes that a node is gone.
    pub(crate) fn note(&mut self, node: Incarnation, outlook: &Outlook, now: Millis) {
        let member = outlook.view.contains(node);
        self.seen.insert(node, Departed { at: now, member, told: None });
    }

    /// Notes that these nodes have appeared, for the first time or again. Forgets the departures of nodes that are
    /// back, and those that are long ago.
    pub(crate) fn welcome(&mut self, came: &[Incarnation], outlook: &Outlook, now: Millis) {
        // A node that is here for the first time has no data. A further return doesn't put the time off,
        // because over a bad link some node returns all the time.
        let back = came.iter().any(|node| self.known.contains(node));
        if back && now >= self.returned_until {
            self.returned_until = now + INCOMPLETE_MS;
        }
        self.known.extend(outlook.live.iter());
        if self.known.len() > KNOWN_MAX {
            self.known.clone_from(&outlook.live);
        }
        let away =
            |node: &Incarnation, at: Millis| !outlook.lives(*node) && now.since(at) < DEPARTED_MS;
        self.seen.retain(|node, departed| away(node, departed.at));
        self.heard.retain(|node, at| away(node, *at));
        self.absent.retain(|node, _| !outlook.lives(*node));
    }

    /// Whether this node saw another one go and hasn't seen it since. Old departures are forgotten only when
    /// the outlook changes.
    pub(crate) fn has(&self, node: Incarnation) -> bool {
        self.seen.contains_key(&node)
    }

    /// The same for a node that was in the view until it went.
    pub(crate) fn has_member(&self, node: Incarnation) -> bool {
        self.seen.get(&node).is_some_and(|departed| departed.member)
    }

    /// For how long a gateway that isn't alive has been gone, counted from the first call about it.
    pub(crate) fn absent_ms(&mut self, gateway: Incarnation, now: Millis) -> u64 {
        if self.absent.len() > KNOWN_MAX {
            self.absent.clear();
        }
        now.since(*self.absent.entry(gateway).or_insert(now))
    }

    /// Returns those of the gateways that are dead, if it is time for a look.
    pub(crate) fn sweep(
        &mut self,
        gateways: impl Iterator<Item = Incarnation>,
        outlook: &Outlook,
        now: Millis,
    ) -> Vec<Incarnation> {
        if now < self.sweep {
            return vec![];
        }
        self.sweep = now + SWEEP_MS;
        let unseen = gateways.filter(|gateway| !outlook.lives(*gateway)).collect();
        let before = std::mem::replace(&mut self.unseen, unseen);
        // A gateway that isn't among the live nodes may be new. It counts as dead the second time in a row.
        before.intersection(&self.unseen).copied().collect()
    }

    /// Whether the sender of a request has vanished after it asked. `since`: when it asked. The request is dropped
    /// then: if the sender lives, it asks again.
    pub(crate) fn left_behind(&self, from: Incarnation, since: Millis) -> bool {
        self.seen.get(&from).is_some_and(|departed| since <= departed.at)
    }

    /// Whether members vanished a moment ago without having left.
    pub(crate) fn misses_members(&self, now: Millis) -> bool {
        self.seen.values().any(|d| d.member && now.since(d.at) < DEPARTED_MS)
    }

    /// Whether a node came back a moment ago that may have gone on by itself.
    pub(crate) fn has_returned(&self, now: Millis) -> bool {
        now < self.returned_until
    }

    /// Call this when a node tells a position that isn't known here. Returns whether the node may come from
    /// another part of the cluster that has gone on by itself: this node saw it vanish and hears it again,
    /// but doesn't see it yet.
    pub(crate) fn may_have_gone_on(&mut self, node: Incarnation, now: Millis) -> bool {
        let departed = self.seen.get_mut(&node);
        let told = departed.map(|departed| *departed.told.get_or_insert(now));
        told.is_some_and(|told| now.since(told) < INCOMPLETE_MS)
    }

    /// The members that vanished so short a time ago that a claimant must allow for them. A node that
    /// said that it leaves had nothing that others lack.
    pub(crate) fn tell(&self, now: Millis) -> Vec<Vanished> {
        let members = self.seen.iter().filter(|(_, departed)| departed.member);
        let seen = members.map(|(node, departed)| Vanished {
            node: *node,
            ago_ms: u32::try_from(now.since(departed.at)).unwrap_or(u32::MAX),
        });
        seen.filter(|vanished| u64::from(vanished.ago_ms) < INCOMPLETE_MS).collect()
    }

    /// Takes over which members another node saw vanish. This node may have been elsewhere then, or not
    /// started yet.
    pub(crate) fn hear(
        &mut self,
        vanished: &[Vanished],
        (me, outlook): (Incarnation, &Outlook),
        now: Millis,
    ) {
        for Vanished { node, ago_ms } in vanished.iter().copied() {
            if self.heard.len() >= KNOWN_MAX || node == me || outlook.lives(node) {
                continue;
            }
            let at = Millis(now.0.saturating_sub(ago_ms.into()));
            let heard = self.heard.entry(node).or_insert(at);
            *heard = at.max(*heard);
            self.known.insert(node);
        }
    }

    /// Notes the number of copies before a new outlook, and with it.
    pub(crate) fn note_copies(&mut self, (before, after): (u8, u8), now: Millis) {
        if before > 0 && after > before {
            let fewest = self.fewest(before.into(), now) as u8;
            self.fewer = Some((fewest, now + GROWING_MS));
        }
    }

    /// The least number of copies that a slot may have, if there are to be `copies`.
    fn fewest(&self, copies: usize, now: Millis) -> usize {
        let fewer = self.fewer.filter(|(_, until)| now < *until);
        fewer.map_or(copies, |(fewer, _)| copies.min(fewer.into()))
    }

    /// Until when a slot that is won now may lack something. If as many members vanished as there are copies,
    /// it may lack what was acknowledged. Members that the claim has `passed_over` count as if they had vanished now:
    /// others see them, so it may be this node that was away, while they went on.
    pub(crate) fn missing(
        &self,
        copies: usize,
        passed_over: &BTreeSet<Incarnation>,
        now: Millis,
    ) -> Missing {
        // As this node saw it or others did, whichever was later.
        let mut members = self.heard.clone();
        for (node, departed) in self.seen.iter().filter(|(_, departed)| departed.member) {
            let at = members.entry(*node).or_insert(departed.at);
            *at = departed.at.max(*at);
        }
        let all = self.seen.values().map(|departed| &departed.at).chain(members.values());
        let last = all.max().copied();
        members.extend(passed_over.iter().map(|node| (*node, now)));
        let mut at: Vec<Millis> = members.into_values().collect();
        at.sort_unstable_by(|one, other| other.cmp(one));
        let until = |at: Option<Millis>| at.map(|at| at + INCOMPLETE_MS).unwrap_or_default();
        let lacking_until = until(at.get(self.fewest(copies, now) - 1).copied());
        Missing { incomplete_until: until(last).max(lacking_until), lacking_until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::cluster::view::{Member, View};
    use crate::protocol::ids::NodeId;

    #[test]
    fn a_slot_may_have_as_few_copies_as_before_the_number_grew() {
        let member = |node: u128| {
            let name = format!("n{node}").parse().unwrap();
            Member { id: NodeId { name, incarnation: Incarnation(node) }, weight: 1 }
        };
        let outlook = Outlook { view: View::new([1, 2].map(member)), ..Outlook::default() };
        let mut departures = Departures::default();
        let (grown, over) = (Millis(1_000), Millis(1_000) + GROWING_MS);
        for (before, after) in [(0, 2), (2, 1), (1, 2), (2, 3)] {
            departures.note_copies((before, after), grown);
        }
        departures.note(Incarnation(1), &outlook, over);
        let lacking_until = |now| departures.missing(3, &BTreeSet::new(), now).lacking_until;
        assert_eq!(lacking_until(grown), over + INCOMPLETE_MS, "one copy was enough a moment ago");
        assert_eq!(lacking_until(over), Millis(0));
        assert_eq!(
            departures.missing(1, &BTreeSet::new(), over).lacking_until,
            over + INCOMPLETE_MS
        );
    }
}
