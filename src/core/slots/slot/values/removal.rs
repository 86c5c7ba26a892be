//! Removes expired values and evicted values, a bounded number at a time. Only the owner removes a
//! value, by a change in its replication log. Otherwise a replica with a slower clock could serve it after a failover.
use super::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::{NodeState, SlotContext};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::ValueKey;
use orbweb_replication::SetPhase;

/// The maximum number of keys that one change removes. With the longest keys, that is 4 MiB.
pub(crate) const KEYS_PER_CHANGE: usize = 256;

impl OwnedValues<'_, '_> {
    /// Whether the owner can log the removal of values now.
    pub(crate) fn can_remove(&self, cx: &SlotContext<'_>) -> bool {
        let (owner, node) = (&self.0.owner, &*cx.node);
        let epoch = self.0.next_stamp().epoch;
        self.table().is_taken_over_in(epoch)
            && owner.set_phase(node, cx.now) == SetPhase::Serving
            && owner.can_append(node)
            && !self.0.state.has_large_write(cx.now)
    }

    /// Logs the removal of up to [`KEYS_PER_CHANGE`] expired or evicted keys, if possible. Returns how many were removed.
    pub(crate) fn remove(&mut self, mut keys: Vec<ValueKey>, cx: &mut SlotContext<'_>) -> usize {
        keys.retain(|key| !self.is_expiry_held(key, cx.now));
        let count = keys.len();
        if count == 0 || !self.can_remove(cx) {
            return 0;
        }
        let mut execution = self.start_execution(cx.now, cx);
        for key in keys {
            execution.remove(key);
        }
        let (change, expired) = execution.into_change(cx.now);
        self.propose(change, expired, 0, cx);
        count
    }
}

/// Whether a slot keeps tombstones, because unreachable nodes may have values that its history doesn't cover.
/// Without memory for them, it doesn't.
pub(crate) fn needs_tombstones(slot: Slot, now: Millis, node: &NodeState) -> bool {
    (node.has_missing_replicas(slot) || node.departures.has_recent_failures(now))
        && node.app.memory.usage.is_half_free()
        && !is_disabled(Rule::KeepTombstones)
}
