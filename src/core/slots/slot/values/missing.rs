//! Requests for a slot whose latest values may be on missing nodes. They wait at first,
//! and are then refused: "absent" would be a guess. Only declared caches resume without their values.
use super::OwnedValues;
use crate::slot::node_state::SlotContext;
use orbweb_members::departures::REJOIN_WINDOW_MS;
use orbweb_protocol::time::OWNER_TIMEOUT_MS;
use orbweb_protocol::value::ValueKey;
use orbweb_replication::Recovery;

/// For this long after a failover, requests wait for the replicas. They have waited for the failover, too, and a
/// refusal must come before their timeout, whose outcome is unknown.
const PARK_MS: u64 = OWNER_TIMEOUT_MS / 2;

impl OwnedValues<'_, '_> {
    /// Whether the owner doesn't know enough to answer for these keys. A request without keys needs all values.
    pub(super) fn lacks<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a ValueKey>,
        cx: &SlotContext<'_>,
    ) -> bool {
        match self.0.owner.recovery() {
            Recovery::Partial => !cx.node.app.memory.value_settings.are_cached(keys),
            _ => self.0.owner.may_miss_registered_data(cx.now),
        }
    }

    /// Whether a request that the owner can't answer is refused at once, and no longer waits.
    pub(super) fn is_refusing(&self, cx: &mut SlotContext<'_>) -> bool {
        // From now on, the status reports the slots that wait.
        cx.node.use_replica_sets();
        self.0.owner.recovery() != Recovery::Missing
            || cx.now.since(self.0.owner.won_at()) >= PARK_MS
    }

    /// Whether a query only reads a layout that the slot has. A node that has just started needs one before it can use a
    /// cache, and owners refuse one that is outdated.
    pub(super) fn reads_stored_layout(&self, keys: &[ValueKey], cx: &SlotContext<'_>) -> bool {
        matches!(keys, [key] if key.is_layout() && self.table().value(key, cx.now).is_some())
            && self.may_serve_caches(cx)
    }

    /// With `majority`, a cache is linearizable like any other value.
    fn may_serve_caches(&self, cx: &SlotContext<'_>) -> bool {
        cx.node.cluster.memberships.is_none()
            && !cx.node.app.memory.value_settings.caches.is_empty()
            && cx.now.since(self.0.owner.won_at()) >= REJOIN_WINDOW_MS
    }

    /// Resumes the slot's caches without their values, if a request for these keys needs that.
    pub(super) fn resume_caches<'a>(
        &mut self,
        keys: impl IntoIterator<Item = &'a ValueKey>,
        cx: &SlotContext<'_>,
    ) {
        if self.0.owner.recovery() == Recovery::Missing
            && self.may_serve_caches(cx)
            && cx.node.app.memory.value_settings.are_cached(keys)
        {
            self.0.owner.resume_partially();
        }
    }
}
