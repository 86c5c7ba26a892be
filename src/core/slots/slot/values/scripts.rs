//! Scripts on the owner's node. The owner passes a script to its node, and parks the request together with all later
//! writes to the slot's values. When the result arrives, it executes that as the request's transaction.
//!
//! The lock only prevents conflicts: the result has a guard for each key that the script has read. A script has no
//! effect before its result is logged, so the next owner can run it again.
//!
//! For a script, time stands still at its start. Otherwise any key that expired meanwhile would void the run.
use super::OwnedValues;
use super::large_write::write_sizes;
use super::removal::KEYS_PER_CHANGE;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use crate::slot::owned::OwnerState;
use crate::slot::running_script::{RunningScript, ScriptPhase};
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    STEP_OVERHEAD_BYTES, ScriptJob, ScriptResult, ValueKey, ValueRequest, ValueStep,
};
use orbweb_values::large_write::{LargeWrite, PreparedWrite};

/// These changes remove more keys than a batch of scripts creates.
const REMOVALS_PER_SCRIPT: usize = 32;
/// A script counts as long after this time. Executing its result can take about as long as making it did.
const LONG_SCRIPT_MS: u64 = 20;

impl OwnerState {
    /// The time of the running script, if there is one.
    pub(crate) fn frozen_time(&self, now: Millis) -> Option<Millis> {
        let running = self.script.as_ref()?;
        (!running.has_expired(now)).then_some(running.started_at())
    }

    /// Whether a large write is under way. Any other change of the values would void it.
    pub(super) fn has_large_write(&self, now: Millis) -> bool {
        self.script
            .as_ref()
            .is_some_and(|script| script.large_write_from().is_some() && !script.has_expired(now))
    }
}

impl OwnedValues<'_, '_> {
    /// Scripts may follow each other without a gap, in which expired keys could be removed.
    fn remove_expired_before_script(&mut self, cx: &mut SlotContext<'_>) {
        for _ in 0..REMOVALS_PER_SCRIPT {
            let expired =
                self.table().expired_keys(cx.now).take(KEYS_PER_CHANGE).cloned().collect();
            let removed = self.remove(expired, cx);
            cx.node.app.counters.values_expired += removed as u64;
            if removed < KEYS_PER_CHANGE {
                break;
            }
        }
    }

    /// Whether a key has expired, but must stay until the running script ends.
    pub(super) fn is_expiry_held(&self, key: &ValueKey, now: Millis) -> bool {
        self.0.state.frozen_time(now).is_some() && self.table().has_expired(key, now)
    }

    /// Whether an operation must wait for a script: that of another operation, or its own, which this starts.
    pub(in crate::slot) fn awaits_script(
        &mut self,
        operation: OperationId,
        request: &ValueRequest,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        self.0.state.script.take_if(|it| it.has_expired(cx.now));
        match (&self.0.state.script, request) {
            (Some(running), _) if running.operation() == operation => !running.has_result(),
            (Some(_), ValueRequest::Script(_)) => true,
            (Some(_), _) => !is_disabled(Rule::ScriptLocksSlot),
            (None, ValueRequest::Script(script))
                if !self.table().replies().contains(operation) && self.obstacle(cx).is_none() =>
            {
                self.remove_expired_before_script(cx);

                self.0.state.script = Some(Box::new(RunningScript::start(operation, cx.now)));
                cx.out.scripts.push(ScriptJob {
                    slot: self.0.id,
                    operation,
                    code: script.code.clone(),
                });
                true
            }
            (None, _) => false,
        }
    }

    /// Takes the result of an operation's script, and unlocks the slot. `None` if there is no valid result.
    pub(super) fn take_script_result(
        &mut self,
        operation: OperationId,
        cx: &SlotContext<'_>,
    ) -> Option<ScriptPhase> {
        let running = self.0.state.script.take_if(|running| running.operation() == operation)?;
        let started_at = running.started_at();
        match running.phase {
            ScriptPhase::Prepared(write) if !self.is_current(&write, started_at, cx) => None,
            phase => Some(phase),
        }
    }

    /// The script of an operation, if its result hasn't arrived yet.
    fn running_script(&mut self, operation: OperationId) -> Option<&mut RunningScript> {
        self.0.state.script.as_deref_mut().filter(|script| {
            script.operation() == operation && matches!(script.phase, ScriptPhase::Running)
        })
    }

    /// Returns the work for another thread, if executing the result of a script may take long.
    pub(crate) fn start_large_write(
        &mut self,
        operation: OperationId,
        result: &ScriptResult,
        cx: &SlotContext<'_>,
    ) -> Option<LargeWrite> {
        let started_at = self.running_script(operation)?.started_at();
        let bytes = result.transaction.steps.iter().map(ValueStep::size_bytes).sum::<usize>()
            + result.transaction.guards.len() * STEP_OVERHEAD_BYTES;
        let is_small = write_sizes(cx).is_small(bytes) && cx.now.since(started_at) < LONG_SCRIPT_MS;
        if is_small || self.may_be_stale(cx) {
            return None;
        }

        let next = self.0.next_stamp().index;
        self.running_script(operation)?.mark_large(next);
        Some(self.large_write(started_at, cx))
    }

    /// Whether channels have used their half of the indexes that a large write leaves, and must now wait for it. The other
    /// half is for the owner's own changes.
    pub(in crate::slot) fn lacks_spare_indexes(&self, cx: &SlotContext<'_>) -> bool {
        let Some(running) = self.0.state.script.as_deref() else { return false };
        let Some(from) = running.large_write_from() else { return false };

        let parts = match &running.phase {
            ScriptPhase::Sending(PreparedWrite { parts: Some(parts), .. }) => parts.sent().into(),
            _ => 0,
        };
        self.0.state.has_large_write(cx.now)
            && self.0.next_stamp().index >= from + parts + write_sizes(cx).spare_indexes() / 2
    }

    /// Handles the result of a script that wasn't large.
    pub(crate) fn finish_script(
        &mut self,
        operation: OperationId,
        result: ScriptResult,
        cx: &mut SlotContext<'_>,
    ) {
        let Some(running) = self.running_script(operation) else { return };
        running.phase = ScriptPhase::Finished(result);
        self.serve_script(cx);
    }

    /// Starts to log the write that another thread has prepared.
    pub(crate) fn send_large_write(
        &mut self,
        operation: OperationId,
        write: PreparedWrite,
        cx: &mut SlotContext<'_>,
    ) {
        let Some(running) = self.running_script(operation) else { return };
        running.start_sending(write);
        self.continue_large_write(cx);
    }

    /// Logs the next parts of a large write, if there is one, and serves its request after the last.
    pub(in crate::slot) fn continue_large_write(&mut self, cx: &mut SlotContext<'_>) {
        if !self.0.owner.accepts_changes() {
            return;
        }
        let Some(mut running) =
            self.0.state.script.take_if(|script| matches!(script.phase, ScriptPhase::Sending(_)))
        else {
            return;
        };
        let ScriptPhase::Sending(mut write) = std::mem::take(&mut running.phase) else { return };

        // Followers needn't hold the parts of a write that will be refused.
        let may_succeed = self.is_current(&write, running.started_at(), cx)
            && write
                .executed
                .as_ref()
                .is_ok_and(|executed| self.check_capacity(executed, cx).is_ok());
        let mut goes_on = false;
        if may_succeed && let Some(parts) = &mut write.parts {
            self.send_window(parts, cx);
            goes_on = parts.unsent() > 0;
        }
        // A full log would park the request, which voids the write.
        let goes_on = goes_on || !self.0.owner.accepts_changes();

        running.phase =
            if goes_on { ScriptPhase::Sending(write) } else { ScriptPhase::Prepared(write) };
        self.0.state.script = Some(running);
        if !goes_on {
            self.serve_script(cx);
        }
    }

    /// Serves the request of a script that has its result, and then the requests that have waited for it.
    fn serve_script(&mut self, cx: &mut SlotContext<'_>) {
        self.0.serve_parked(cx);
        // The request may have expired, or may wait for something else. It then needs a new run.
        self.0.state.script.take_if(|running| running.has_result());
        if self.0.state.script.is_none() {
            self.0.serve_parked(cx);
        }
    }
}
