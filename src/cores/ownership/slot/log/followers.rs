//! The nodes that hold copies of a slot, and how far they hold its changes.
use std::sync::Arc;

use smallvec::SmallVec;

use super::Log;
use crate::ownership::slot::replication::FOLLOWER_TIMEOUT_MS;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::Change;
use crate::protocol::time::Millis;

/// Changes sent to a follower after the last one that it has acknowledged.
const WINDOW: u64 = 1_024;
/// Changes sent again at once to a silent follower. The link may have lost them; but if the follower is only
/// slow, more to read doesn't help it.
const RETRY_WINDOW: u64 = 64;

/// The owner's notes on a node that holds copies of the slot.
#[derive(Clone, Debug)]
pub(crate) struct FollowerProgress {
    /// It holds the changes after this index, up to `acked`. If it is whole, it also holds everything before
    /// them.
    pub(crate) from: u64,
    pub(crate) acked: u64,
    pub(crate) sent: u64,
    /// The number of the copy that it is to have, and of the one that it has. A log uses no number twice: a
    /// node that was taken for dead and is back may still answer an earlier question.
    pub(crate) snapshot_id: u64,
    pub(crate) acked_snapshot_id: u64,
    /// When it was asked for the copy.
    pub(crate) snapshot_requested_at: Option<Millis>,
    /// The number of the copy for which requests wait.
    pub(crate) urgent_snapshot_id: u64,
    /// Since when it has acknowledged nothing of what was sent.
    pub(crate) waiting_since: Millis,
    /// When the unacknowledged changes were last sent again, and the pause until the next time; 0 = it isn't
    /// silent.
    pub(crate) retried_at: Millis,
    pub(crate) retry_ms: u64,
    /// Whether it stands in for a silent follower.
    pub(crate) is_substitute: bool,
    /// It has shown its clients the publications after this index, up to `acked`.
    pub(crate) delivered_after: u64,
}

impl FollowerProgress {
    /// Whether it has a whole copy, not only the changes after `from`. It may lack the latest changes.
    pub(crate) fn is_full_replica(&self) -> bool {
        !self.is_substitute && self.acked_snapshot_id == self.snapshot_id
    }

    /// How long it has been silent about what was sent; 0 if it has acknowledged everything.
    pub(crate) fn unresponsive_ms(&self, now: Millis) -> u64 {
        if self.acked < self.sent { now.since(self.waiting_since) } else { 0 }
    }

    fn has_change(&self, index: u64) -> bool {
        self.acked >= index && (self.is_full_replica() || self.from < index)
    }
}

impl Log {
    /// Adds a node that is to hold copies. It gets uncommitted changes at once. It must pull everything
    /// before them, unless it is a `spare`.
    pub(crate) fn add_follower(&mut self, node: Incarnation, is_substitute: bool, now: Millis) {
        let from = self.committed;
        let snapshot_id = if self.started_empty && from == 0 { 0 } else { self.next_snapshot_id() };
        let new = FollowerProgress {
            from,
            acked: from,
            sent: from,
            snapshot_id,
            acked_snapshot_id: 0,
            snapshot_requested_at: None,
            urgent_snapshot_id: 0,
            waiting_since: now,
            retried_at: now,
            retry_ms: 0,
            is_substitute,
            delivered_after: from,
        };
        self.followers.insert(node, new);
    }

    fn next_snapshot_id(&mut self) -> u64 {
        self.last_snapshot_id += 1;
        self.last_snapshot_id
    }

    /// Whether a node has a whole copy of the slot. It may lack the latest changes.
    pub(crate) fn is_full_replica(&self, node: Incarnation) -> bool {
        self.followers.get(&node).is_some_and(FollowerProgress::is_full_replica)
    }

    /// Makes a spare a follower that is to hold a whole copy.
    pub(crate) fn promote(&mut self, node: Incarnation) {
        let snapshot_id = self.next_snapshot_id();
        if let Some(follower) = self.followers.get_mut(&node) {
            (follower.is_substitute, follower.snapshot_id, follower.snapshot_requested_at) =
                (false, snapshot_id, None);
        }
    }

    /// Marks the copies that followers lack as urgent. If too few followers answer, a spare becomes one. Returns whether a
    /// follower must be asked.
    pub(crate) fn prioritize_snapshots(&mut self, required: usize, now: Millis) -> bool {
        let is_responsive = |it: &&FollowerProgress| {
            !it.is_substitute && it.unresponsive_ms(now) < FOLLOWER_TIMEOUT_MS
        };
        if self.followers.values().filter(is_responsive).count() + 1 < required {
            let substitute =
                self.followers.iter().find(|(_, it)| it.is_substitute).map(|(node, _)| *node);
            substitute.into_iter().for_each(|substitute| self.promote(substitute));
        }
        let mut must_request = false;
        for follower in
            self.followers.values_mut().filter(|it| !it.is_substitute && !it.is_full_replica())
        {
            if std::mem::replace(&mut follower.urgent_snapshot_id, follower.snapshot_id)
                != follower.snapshot_id
            {
                follower.snapshot_requested_at = None;
            }
            must_request |= follower.snapshot_requested_at.is_none();
        }
        must_request
    }

    /// The changes that a follower is to be sent now, and the index before them. A follower that is silent
    /// for long gets few.
    pub(crate) fn next_changes(
        &mut self,
        node: Incarnation,
        now: Millis,
    ) -> (u64, Vec<Arc<Change>>) {
        let (first, last) = (self.first, self.last());
        let Some(follower) = self.followers.get_mut(&node) else { return (0, vec![]) };
        let after = follower.sent;
        let upto =
            last.min(follower.acked + if follower.retry_ms > 0 { RETRY_WINDOW } else { WINDOW });
        if upto <= after {
            return (after, vec![]);
        }
        if follower.sent == follower.acked && follower.retry_ms == 0 {
            follower.waiting_since = now;
        }
        follower.sent = upto;
        let range = (after + 1 - first) as usize..(upto + 1 - first) as usize;
        (after, self.changes.range(range).cloned().collect())
    }

    /// The index up to which `required` nodes hold everything, this one included.
    pub(crate) fn committable(&self, required: usize) -> u64 {
        let mut committed = self.committed;
        loop {
            let replicas =
                self.followers.values().filter(|f| f.is_full_replica() || f.from <= committed);
            let mut acked: SmallVec<[u64; 6]> = replicas.map(|f| f.acked).collect();
            acked.push(self.durable());
            acked.sort_unstable_by(|a, b| b.cmp(a));
            match acked.get(required.saturating_sub(1)) {
                Some(next) if *next > committed => committed = *next,
                _ => return committed,
            }
        }
    }

    /// How many nodes hold a change, this one included.
    pub(crate) fn replica_count(&self, index: u64) -> u8 {
        let replicas = self.followers.values().filter(|follower| follower.has_change(index));
        u8::from(self.durable >= Some(index)) + replicas.count().min(254) as u8
    }

    /// Whether a follower has shown its clients the publication with this index.
    pub(crate) fn is_delivered_by(&self, node: Incarnation, index: u64) -> bool {
        self.followers.get(&node).is_some_and(|f| f.delivered_after < index && index <= f.acked)
    }

    /// Removes spares, once all other followers hold everything.
    pub(crate) fn remove_substitutes(&mut self) {
        let last = self.last();
        if self
            .followers
            .values()
            .all(|f| f.is_substitute || f.is_full_replica() && f.acked == last)
        {
            self.followers.retain(|_, follower| !follower.is_substitute);
        }
    }

    /// Whether all followers hold all changes.
    pub(crate) fn is_fully_acked(&self) -> bool {
        let last = self.last();
        self.followers.values().all(|follower| follower.acked == last)
    }

    /// How many nodes hold what is committed, this one included. If that differs from change to change, the
    /// fewest count: a follower that lags holds the first part, and its spare the last.
    pub(crate) fn committed_replicas(&self) -> usize {
        let boundaries = self.followers.values().flat_map(|f| [f.from + 1, f.acked + 1]);
        let counts = boundaries.chain([0, self.committed]).filter(|index| *index <= self.committed);
        let counts =
            counts.map(|index| self.followers.values().filter(|f| f.has_change(index)).count());
        usize::from(self.durable >= Some(self.committed)) + counts.min().unwrap_or(0)
    }

    /// Whether [`Log::compact`] has left a follower behind since the last call.
    pub(crate) fn take_lagging(&mut self) -> bool {
        std::mem::take(&mut self.has_lagging_follower)
    }

    /// Notes that the holding has grown beside the log. All followers need a new copy, also those that come
    /// later.
    pub(crate) fn invalidate_snapshots(&mut self) {
        self.durable = self.durable.filter(|stored| *stored == u64::MAX);
        self.renew_snapshot_ids();
    }

    /// Whether a follower has a copy, or was asked to pull one.
    pub(crate) fn has_requested_snapshots(&self) -> bool {
        self.followers.values().any(|it| {
            it.is_full_replica() || it.snapshot_requested_at.is_some() || it.urgent_snapshot_id > 0
        })
    }

    /// Lets no follower count as whole before it has compared its copy again.
    pub(crate) fn renew_snapshot_ids(&mut self) {
        self.started_empty = false;
        for follower in self.followers.values_mut() {
            self.last_snapshot_id += 1;
            (follower.snapshot_id, follower.snapshot_requested_at) = (self.last_snapshot_id, None);
        }
    }
}
