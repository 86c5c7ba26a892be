//! The nodes that hold copies of a slot, and how far they hold its changes.
use std::sync::Arc;

use smallvec::SmallVec;

use super::Log;
use crate::ownership::slot::replication::SILENT_FOLLOWER_MS;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::Change;
use crate::protocol::time::Millis;

/// Changes sent to a follower after the last one that it has acknowledged.
const WINDOW: u64 = 1_024;
/// Changes sent again at once to a silent follower. The link may have lost them; but if the follower is only
/// slow, more to read doesn't help it.
const AGAIN: u64 = 64;

/// The owner's notes on a node that holds copies of the slot.
#[derive(Clone, Debug)]
pub(crate) struct Follower {
    /// It holds the changes after this index, up to `acked`. If it is whole, it also holds everything before
    /// them.
    pub(crate) from: u64,
    pub(crate) acked: u64,
    pub(crate) sent: u64,
    /// The number of the copy that it is to have, and of the one that it has. A log uses no number twice: a
    /// node that was taken for dead and is back may still answer an earlier question.
    pub(crate) number: u64,
    pub(crate) followed: u64,
    /// When it was asked for the copy.
    pub(crate) asked: Option<Millis>,
    /// The number of the copy for which requests wait.
    pub(crate) urgent: u64,
    /// Since when it has acknowledged nothing of what was sent.
    pub(crate) since: Millis,
    /// When the unacknowledged changes were last sent again, and the pause until the next time; 0 = it isn't
    /// silent.
    pub(crate) tried: Millis,
    pub(crate) retry_ms: u64,
    /// Whether it stands in for a silent follower.
    pub(crate) spare: bool,
    /// It has shown its clients the publications after this index, up to `acked`.
    pub(crate) shown_after: u64,
}

impl Follower {
    /// Whether it has a whole copy, not only the changes after `from`. It may lack the latest changes.
    pub(crate) fn is_whole(&self) -> bool {
        !self.spare && self.followed == self.number
    }

    /// How long it has been silent about what was sent; 0 if it has acknowledged everything.
    pub(crate) fn silent_ms(&self, now: Millis) -> u64 {
        if self.acked < self.sent { now.since(self.since) } else { 0 }
    }

    fn holds(&self, index: u64) -> bool {
        self.acked >= index && (self.is_whole() || self.from < index)
    }
}

impl Log {
    /// Adds a node that is to hold copies. It gets uncommitted changes at once. It must pull everything
    /// before them, unless it is a `spare`.
    pub(crate) fn add_follower(&mut self, node: Incarnation, spare: bool, now: Millis) {
        let from = self.committed;
        let number = if self.founded && from == 0 { 0 } else { self.next_copy() };
        let new = Follower {
            from,
            acked: from,
            sent: from,
            number,
            followed: 0,
            asked: None,
            urgent: 0,
            since: now,
            tried: now,
            retry_ms: 0,
            spare,
            shown_after: from,
        };
        self.followers.insert(node, new);
    }

    fn next_copy(&mut self) -> u64 {
        self.last_copy += 1;
        self.last_copy
    }

    /// Whether a node has a whole copy of the slot. It may lack the latest changes.
    pub(crate) fn has_whole_copy(&self, node: Incarnation) -> bool {
        self.followers.get(&node).is_some_and(Follower::is_whole)
    }

    /// Makes a spare a follower that is to hold a whole copy.
    pub(crate) fn promote(&mut self, node: Incarnation) {
        let number = self.next_copy();
        if let Some(follower) = self.followers.get_mut(&node) {
            (follower.spare, follower.number, follower.asked) = (false, number, None);
        }
    }

    /// Marks the copies that followers lack as urgent. If too few followers answer, a spare becomes one. Returns whether a
    /// follower must be asked.
    pub(crate) fn hurry_followers(&mut self, required: usize, now: Millis) -> bool {
        let answers = |it: &&Follower| !it.spare && it.silent_ms(now) < SILENT_FOLLOWER_MS;
        if self.followers.values().filter(answers).count() + 1 < required {
            let spare = self.followers.iter().find(|(_, it)| it.spare).map(|(node, _)| *node);
            spare.into_iter().for_each(|spare| self.promote(spare));
        }
        let mut must_ask = false;
        for follower in self.followers.values_mut().filter(|it| !it.spare && !it.is_whole()) {
            if std::mem::replace(&mut follower.urgent, follower.number) != follower.number {
                follower.asked = None;
            }
            must_ask |= follower.asked.is_none();
        }
        must_ask
    }

    /// The changes that a follower is to be sent now, and the index before them. A follower that is silent
    /// for long gets few.
    pub(crate) fn next(&mut self, node: Incarnation, now: Millis) -> (u64, Vec<Arc<Change>>) {
        let (first, last) = (self.first, self.last());
        let Some(follower) = self.followers.get_mut(&node) else { return (0, vec![]) };
        let after = follower.sent;
        let upto = last.min(follower.acked + if follower.retry_ms > 0 { AGAIN } else { WINDOW });
        if upto <= after {
            return (after, vec![]);
        }
        if follower.sent == follower.acked && follower.retry_ms == 0 {
            follower.since = now;
        }
        follower.sent = upto;
        let range = (after + 1 - first) as usize..(upto + 1 - first) as usize;
        (after, self.changes.range(range).cloned().collect())
    }

    /// The index up to which `required` nodes hold everything, this one included.
    pub(crate) fn committable(&self, required: usize) -> u64 {
        let mut committed = self.committed;
        loop {
            let holders = self.followers.values().filter(|f| f.is_whole() || f.from <= committed);
            let mut acked: SmallVec<[u64; 6]> = holders.map(|f| f.acked).collect();
            acked.push(self.stored());
            acked.sort_unstable_by(|one, other| other.cmp(one));
            match acked.get(required.saturating_sub(1)) {
                Some(next) if *next > committed => committed = *next,
                _ => return committed,
            }
        }
    }

    /// How many nodes hold a change, this one included.
    pub(crate) fn holders(&self, index: u64) -> u8 {
        let holders = self.followers.values().filter(|follower| follower.holds(index));
        u8::from(self.stored >= Some(index)) + holders.count().min(254) as u8
    }

    /// Whether a follower has shown its clients the publication with this index.
    pub(crate) fn is_shown_by(&self, node: Incarnation, index: u64) -> bool {
        self.followers.get(&node).is_some_and(|f| f.shown_after < index && index <= f.acked)
    }

    /// Removes spares, once all other followers hold everything.
    pub(crate) fn drop_spares(&mut self) {
        let last = self.last();
        if self.followers.values().all(|f| f.spare || f.is_whole() && f.acked == last) {
            self.followers.retain(|_, follower| !follower.spare);
        }
    }

    /// Whether all followers hold all changes.
    pub(crate) fn is_held(&self) -> bool {
        let last = self.last();
        self.followers.values().all(|follower| follower.acked == last)
    }

    /// How many nodes hold what is committed, this one included. If that differs from change to change, the
    /// fewest count: a follower that lags holds the first part, and its spare the last.
    pub(crate) fn committed_copies(&self) -> usize {
        let ends = self.followers.values().flat_map(|f| [f.from + 1, f.acked + 1]);
        let fewest = ends.chain([0, self.committed]).filter(|index| *index <= self.committed);
        let fewest = fewest.map(|index| self.followers.values().filter(|f| f.holds(index)).count());
        usize::from(self.stored >= Some(self.committed)) + fewest.min().unwrap_or(0)
    }

    /// Whether [`Log::shorten`] has left a follower behind since the last call.
    pub(crate) fn take_outdated(&mut self) -> bool {
        std::mem::take(&mut self.outdated)
    }

    /// Notes that the holding has grown beside the log. All followers need a new copy, also those that come
    /// later.
    pub(crate) fn outdate(&mut self) {
        self.stored = self.stored.filter(|stored| *stored == u64::MAX);
        self.ask_followers_again();
    }

    /// Whether a follower has a copy, or was asked to pull one.
    pub(crate) fn has_asked_followers(&self) -> bool {
        self.followers.values().any(|it| it.is_whole() || it.asked.is_some() || it.urgent > 0)
    }

    /// Lets no follower count as whole before it has compared its copy again.
    pub(crate) fn ask_followers_again(&mut self) {
        self.founded = false;
        for follower in self.followers.values_mut() {
            self.last_copy += 1;
            (follower.number, follower.asked) = (self.last_copy, None);
        }
    }
}
