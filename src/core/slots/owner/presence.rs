//! Presence timers for all owned slots: marks users offline who have been disconnected for long enough, and rechecks
//! connections that couldn't be recorded.
use super::Ownership;
use crate::mutant::{Rule, is_disabled};
use crate::slot::output::Output;
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::time::Millis;

/// The delay before a retry, if a slot can't accept a change.
const RETRY_MS: u64 = 250;

impl Ownership {
    /// Marks users offline who have been disconnected for long enough.
    pub(crate) fn fire_offline_timers(&mut self, now: Millis, out: &mut Output) {
        let cx = &mut self.node.context(now, out);
        let wait_ms = cx.node.app.sessions.offline_after_ms;
        let wait_ms = if is_disabled(Rule::OfflineGracePeriod) { 0 } else { wait_ms };
        let Some(until) = cx.now.0.checked_sub(wait_ms).map(Millis) else { return };
        if cx.node.cluster.required_replicas() == 0 {
            return;
        }
        while cx
            .node
            .app
            .pending
            .offline_timers
            .first()
            .is_some_and(|(timer_start, ..)| *timer_start <= until)
            && let Some((timer_start, slot, user)) = cx.node.app.pending.offline_timers.pop_first()
        {
            if let Some(mut slot) = OwnedSlot::of(&mut self.replication.slots, slot) {
                slot.presence().handle_offline_timer(&user, timer_start, until + RETRY_MS, cx);
            }
        }
    }

    /// Rechecks the users whose connections couldn't all be recorded.
    pub(crate) fn recheck_connections(&mut self, now: Millis, out: &mut Output) {
        let cx = &mut self.node.context(now, out);
        if cx.node.app.pending.connection_rechecks.is_empty()
            || cx.now.since(self.connections_rechecked_at) < RETRY_MS
        {
            return;
        }
        self.connections_rechecked_at = cx.now;
        for (slot, user) in std::mem::take(&mut cx.node.app.pending.connection_rechecks) {
            if let Some(mut slot) = OwnedSlot::of(&mut self.replication.slots, slot) {
                slot.presence().sync_connections(&user, cx);
            }
        }
    }
}
