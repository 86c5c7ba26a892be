//! Removes expired values, evicted values and old tombstones, a bounded number at a time. Only the owner removes a
//! value, by a change in its replication log. Otherwise a replica with a slower clock could serve it after a failover.
use super::OwnedValues;
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::state::{Role, SlotState};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::mutant::{Rule, is_disabled};
use orbweb_protocol::peer::{Change, PurgedKey};
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ValueKey;

/// The maximum number of keys that one change removes. With the longest keys, that is 4 MiB.
pub(crate) const KEYS_PER_CHANGE: usize = 256;

impl NodeState {
    /// Whether a slot keeps tombstones, because unreachable nodes may have values that its history doesn't cover.
    /// Without memory for them, it doesn't.
    pub(crate) fn needs_tombstones(&self, slot: Slot, now: Millis) -> bool {
        (self.registry.has_missing_replicas(slot) || self.departures.has_recent_failures(now))
            && self.memory.usage.is_half_free()
            && !is_disabled(Rule::KeepTombstones)
    }
}

impl SlotState {
    /// Decides whether the tombstones are kept, and schedules the removal of those and of the values that are due.
    pub(crate) fn schedule_value_removal(&mut self, cx: &mut SlotContext<'_>) {
        let (slot, is_owner) = (self.id, self.owner().is_some());
        let Some(table) = self.data_mut().and_then(|data| data.values.existing_mut()) else {
            return;
        };
        if cx.node.needs_tombstones(slot, cx.now) {
            table.keep_tombstones(cx.now);
        } else if !cx.node.memory.usage.is_half_free() {
            table.release_tombstones();
        }
        if is_owner && table.expired_keys(cx.now).next().is_some()
            || table.purgeable_tombstones(cx.now).next().is_some()
        {
            cx.node.pending.due_values.insert(slot);
        }
    }

    /// Removes some expired values and old tombstones. Returns their number.
    pub(crate) fn remove_due_values(&mut self, cx: &mut SlotContext<'_>) -> usize {
        let Some(data) = self.data() else { return 0 };
        let expired = data.values.expired_keys(cx.now).take(KEYS_PER_CHANGE);
        let expired: Vec<_> = expired.take_while(|_| self.owner().is_some()).cloned().collect();
        let tombstones = data.values.purgeable_tombstones(cx.now).take(KEYS_PER_CHANGE).collect();
        let purged = self.purge_tombstones(tombstones, cx);
        let removed =
            self.owned().map_or(0, |mut owned| OwnedValues(&mut owned).remove(expired, cx));
        cx.node.counters.values_expired += removed as u64;
        purged + removed
    }

    /// Returns the number of purged tombstones.
    fn purge_tombstones(&mut self, keys: Vec<PurgedKey>, cx: &mut SlotContext<'_>) -> usize {
        let count = keys.len();
        // Without a history, the fingerprint includes the tombstones, so the owner decides for all replicas.
        let is_local = match self.role() {
            _ if self.data().is_some_and(|data| data.values.has_history()) => true,
            Role::Owner(_) | Role::Claimant(_) => false,
            Role::Follower(_) => !cx.node.cluster.is_live(self.promised().owner),
            Role::Idle => true,
        };
        if let Some(data) = self.data_mut().filter(|_| is_local && count > 0) {
            let before = data.size();
            data.values.purge_locally(&keys);
            cx.node.memory.usage.record_resize(data, before);
            return count;
        }
        match self.owned().filter(|owned| count > 0 && owned.state.can_append(cx.node)) {
            Some(mut owned) => owned.propose(Change::PurgeValueTombstones { keys }, cx),
            None => return 0,
        };
        count
    }
}

impl OwnedValues<'_, '_> {
    /// Whether the owner can log the removal of values now.
    pub(crate) fn can_remove(&self, cx: &SlotContext<'_>) -> bool {
        let (state, node) = (&self.0.state, &*cx.node);
        let epoch = self.0.next_stamp().epoch;
        self.table().is_taken_over_in(epoch)
            && !state.may_miss_values(cx.now)
            && state.has_replicas(node)
            && state.can_append(node)
    }

    /// Logs the removal of up to [`KEYS_PER_CHANGE`] expired or evicted keys, if possible. Returns how many were removed.
    pub(crate) fn remove(&mut self, keys: Vec<ValueKey>, cx: &mut SlotContext<'_>) -> usize {
        let count = keys.len();
        if count == 0 || !self.can_remove(cx) {
            return 0;
        }
        let mut execution = self.start_execution(cx);
        keys.into_iter().for_each(|key| execution.remove(key));
        let (change, expired) = execution.into_change();
        self.propose(change, expired, 0, cx);
        count
    }
}
