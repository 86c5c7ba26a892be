//! Users whose turn has come, in all owned slots: those who have been away for long enough, and those whose connections
//! must be looked at again.
use super::slots::Slots;
use crate::mutant::{Rule, without};
use crate::ownership::slot::host::SlotContext;
use crate::protocol::time::Millis;

/// If a slot takes no change, its users are left alone for this long.
const AGAIN_MS: u64 = 250;

impl Slots {
    /// Calls users offline who have been away for long enough.
    pub(crate) fn call_offline(&mut self, cx: &mut SlotContext<'_>) {
        let wait_ms = cx.node.sessions.offline_after_ms;
        let wait_ms = if without(Rule::WaitForReturn) { 0 } else { wait_ms };
        let Some(until) = cx.now.0.checked_sub(wait_ms).map(Millis) else { return };
        if cx.node.outlook.required() == 0 {
            return;
        }
        while cx.node.agenda.away.first().is_some_and(|(turn, ..)| *turn <= until)
            && let Some((turn, slot, user)) = cx.node.agenda.away.pop_first()
        {
            if let Some(mut slot) = self.owned(slot) {
                slot.attendant().take_turn(&user, turn, until + AGAIN_MS, cx);
            }
        }
    }

    /// Looks again at users of whom not everything could be noted.
    pub(crate) fn attend_unsure(&mut self, cx: &mut SlotContext<'_>) {
        if cx.node.agenda.unsure.is_empty() || cx.now.since(self.looked_at_unsure) < AGAIN_MS {
            return;
        }
        self.looked_at_unsure = cx.now;
        for (slot, user) in std::mem::take(&mut cx.node.agenda.unsure) {
            self.owned(slot)
                .into_iter()
                .for_each(|mut slot| slot.attendant().attend_each(&user, cx));
        }
    }
}
