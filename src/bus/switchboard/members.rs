//! How the switchboard follows the other nodes through time: it meets them, waits for them, and gives them up.
use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::partner::BusPartner;
use super::{BusLetter, Switchboard};
use crate::protocol::ids::Incarnation;

/// How long a node that starts waits to learn who all members are. Its seeds may be down.
pub(super) const SEARCH_FOR: Duration = Duration::from_secs(3);
/// How long messages wait for a node that is missing. It may only have stood still, or have been cut off.
const MISSING_FOR: Duration = Duration::from_secs(30);
/// How many nodes that were given up are remembered, so that one that comes back has no word taken twice.
const FORMER_MAX: usize = 1_024;

/// The other nodes that have a bus.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BusMembers {
    /// Those that live.
    pub others: BTreeSet<Incarnation>,
    /// Whether this node has no reason to think that there are more.
    pub are_all: bool,
}

/// A node that has been missing for long. Neither messages nor subscriptions are kept for it.
#[derive(Debug)]
pub(super) struct FormerPartner {
    partner: BusPartner,
    /// How many messages this node had published when it gave the other up.
    published: u64,
}

impl Switchboard {
    /// Sets who the other nodes are.
    pub fn set_members(&mut self, members: &BusMembers, now: Instant) {
        self.early.expire(now);
        for (node, partner) in &mut self.partners {
            match members.others.contains(node) {
                true => partner.come_back(now),
                false => _ = partner.missing_since.get_or_insert(now),
            }
        }
        for node in &members.others {
            if !self.partners.contains_key(node) {
                let partner = self.meet(*node, now);
                self.partners.insert(*node, partner);
            }
        }
        if members.are_all {
            self.searches_until = None;
        }
        self.note_answers();
    }

    /// Whether [`Self::letters`] may have something to do, now or later.
    pub fn is_busy(&self) -> bool {
        let is_busy = |it: &BusPartner| {
            !it.line.is_quiet() || it.answered < self.round || it.missing_since.is_some()
        };
        self.settled < self.round || !self.early.is_empty() || self.partners.values().any(is_busy)
    }

    /// Lets time pass, and returns the letters that are due. Call it after each change, and often while the switchboard
    /// is busy.
    pub fn letters(&mut self, now: Instant) -> Vec<(Incarnation, BusLetter)> {
        self.searches_until.take_if(|until| now >= *until);
        self.early.expire(now);
        self.give_up_missing(now);
        let mut letters = Vec::new();
        for (node, partner) in &mut self.partners {
            if partner.is_hopeless(|| !self.memory.has_room(0)) {
                // Once is enough while it confirms nothing.
                if partner.line.confirmed() > 0 {
                    tracing::warn!(%node, "bus.messages_dropped");
                }
                self.lines += 1;
                self.given_up += u64::from(partner.renew(self.lines));
                partner.greet(&self.table);
            }
            if partner.missing_since.is_none() {
                letters.extend(partner.letters(self.round, now).map(|letter| (*node, letter)));
            }
        }
        self.note_answers();
        letters
    }

    fn meet(&mut self, node: Incarnation, now: Instant) -> BusPartner {
        if let Some(FormerPartner { mut partner, published }) = self.former.remove(&node) {
            if published < self.published {
                partner.skip();
            }
            partner.come_back(now);
            partner.greet(&self.table);
            return partner;
        }
        self.lines += 1;
        let mut partner = BusPartner::new(self.lines);
        if self.round > 0 {
            partner.greet(&self.table);
            self.early.words(now).for_each(|word| partner.send(word));
        }
        partner
    }

    fn give_up_missing(&mut self, now: Instant) {
        let is_gone = |_: &Incarnation, partner: &mut BusPartner| {
            partner.missing_since.is_some_and(|since| now - since >= MISSING_FOR)
        };
        for (node, mut partner) in self.partners.extract_if(.., is_gone) {
            if !partner.is_greeted {
                continue;
            }
            self.lines += 1;
            self.given_up += u64::from(partner.renew(self.lines));
            partner.forget();
            self.table.forget(node);
            self.former.insert(node, FormerPartner { partner, published: self.published });
        }
        while self.former.len() > FORMER_MAX
            && let Some((&node, _)) =
                self.former.iter().min_by_key(|(_, it)| it.partner.missing_since)
        {
            self.former.remove(&node);
        }
    }
}
