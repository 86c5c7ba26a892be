//! Presence timers for all owned slots: marks users offline who have been disconnected for long enough, and rechecks
//! connections that couldn't be recorded.
use super::slots::Slots;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use orbweb_protocol::time::Millis;

/// The delay before a retry, if a slot can't accept a change.
const RETRY_MS: u64 = 250;

impl Slots {
    /// Marks users offline who have been disconnected for long enough.
    pub(crate) fn fire_offline_timers(&mut self, cx: &mut SlotContext<'_>) {
        let wait_ms = cx.node.sessions.offline_after_ms;
        let wait_ms = if is_disabled(Rule::OfflineGracePeriod) { 0 } else { wait_ms };
        let Some(until) = cx.now.0.checked_sub(wait_ms).map(Millis) else { return };
        if cx.node.cluster.required_replicas() == 0 {
            return;
        }
        while cx
            .node
            .pending
            .offline_timers
            .first()
            .is_some_and(|(timer_start, ..)| *timer_start <= until)
            && let Some((timer_start, slot, user)) = cx.node.pending.offline_timers.pop_first()
        {
            if let Some(mut slot) = self.owned(slot) {
                slot.presence().handle_offline_timer(&user, timer_start, until + RETRY_MS, cx);
            }
        }
    }

    /// Rechecks the users whose connections couldn't all be recorded.
    pub(crate) fn recheck_connections(&mut self, cx: &mut SlotContext<'_>) {
        if cx.node.pending.connection_rechecks.is_empty()
            || cx.now.since(self.connections_rechecked_at) < RETRY_MS
        {
            return;
        }
        self.connections_rechecked_at = cx.now;
        for (slot, user) in std::mem::take(&mut cx.node.pending.connection_rechecks) {
            if let Some(mut slot) = self.owned(slot) {
                slot.presence().sync_connections(&user, cx);
            }
        }
    }
}
