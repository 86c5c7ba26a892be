//! Logs a large write in parts, so that no step of a state machine takes long. `orbweb_values::large_write` prepares
//! it, and explains the steps.
use super::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use crate::slot::waiters::Waiters;
use orbweb_protocol::peer::ValuesSnapshot;
use orbweb_protocol::time::Millis;
use orbweb_values::large_write::{Basis, LargeWrite, Parts, PreparedWrite, WriteSizes};

/// How many parts are logged together. The next ones wait until the followers have them.
const WINDOW_PARTS: usize = 4;

pub(super) fn write_sizes(cx: &SlotContext<'_>) -> WriteSizes {
    WriteSizes::new(cx.node.app.memory.value_settings.large_slot_bytes)
}

impl OwnedValues<'_, '_> {
    fn basis(&self, script_time: Millis, cx: &SlotContext<'_>) -> Basis {
        Basis { fingerprint: self.table().fingerprint(), mode: self.write_mode(cx), script_time }
    }

    pub(super) fn large_write(&self, script_time: Millis, cx: &SlotContext<'_>) -> LargeWrite {
        let basis = self.basis(script_time, cx);
        LargeWrite::new(self.table(), basis, self.0.next_stamp(), write_sizes(cx), cx.now)
    }

    /// Whether a write is still the one that its script would cause, and can still get its index.
    pub(super) fn is_current(
        &self,
        write: &PreparedWrite,
        script_time: Millis,
        cx: &SlotContext<'_>,
    ) -> bool {
        write.is_current(self.basis(script_time, cx), self.0.next_stamp().index)
    }

    /// Logs the next parts, once the followers have the earlier ones. Otherwise a backlog would grow at the slowest
    /// follower, and the publications of all slots would wait behind it.
    pub(super) fn send_window(&mut self, parts: &mut Parts, cx: &mut SlotContext<'_>) {
        let log = self.0.log_or_open(cx);
        let done = match is_disabled(Rule::PaceLargeWrites) {
            true => log.committed(),
            false => log.caught_up(cx.now),
        };

        if done >= parts.last_index() {
            for _ in 0..WINDOW_PARTS.min(parts.unsent()) {
                self.send_part(parts, cx);
            }
        }
    }

    fn send_part(&mut self, parts: &mut Parts, cx: &mut SlotContext<'_>) {
        let part = parts.take_next(self.0.next_stamp());
        self.0.protocol().append(part, cx);
        self.0.state.value_writes.last_large_change = (parts.last_index(), cx.now);
        cx.node.app.pending.large_writes.insert(self.0.id);
    }

    /// Logs the remaining parts, and then proposes their change.
    pub(super) fn propose_in_parts(
        &mut self,
        change: ValuesSnapshot,
        mut parts: Parts,
        lowest_pending: u64,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        while self.0.next_stamp().index < parts.link().index {
            self.send_part(&mut parts, cx);
        }

        self.0.state.value_writes.last_large_change = (parts.link().index, cx.now);
        let link = parts.link();
        self.0.propose_joined(change, parts.into_staged(), lowest_pending, link, cx)
    }
}
