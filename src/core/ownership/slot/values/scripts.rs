//! Scripts on the owner's node. The owner passes a script to its node, and parks the request together with all later
//! writes to the slot's values. When the result arrives, it executes that as the request's transaction.
//!
//! The lock only prevents conflicts: the result has a guard for each key that the script has read. A script has no
//! effect before its result is logged, so the next owner can run it again.
//!
//! For a script, time stands still at its start. Otherwise any key that expired meanwhile would void the run.
use super::OwnedValues;
use super::removal::KEYS_PER_CHANGE;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use crate::slot::owned::OwnerState;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::time::{BUSY_TIMEOUT_MS, Millis, OWNER_TIMEOUT_MS};
use orbweb_protocol::value::{ScriptJob, ScriptResult, ValueKey, ValueRequest};

/// These changes remove more keys than a batch of scripts creates.
const REMOVALS_PER_SCRIPT: usize = 32;

/// The script that a slot's writes wait for.
#[derive(Debug)]
pub(crate) struct RunningScript {
    operation: OperationId,
    pub(crate) started_at: Millis,
    /// Without a heartbeat, the script counts as lost at this time.
    expires_at: Millis,
    /// Whether the slot's data was merged since. Versions don't show that.
    is_stale: bool,
    result: Option<ScriptResult>,
}

impl RunningScript {
    /// Renews the lock after a heartbeat of an operation's script. Returns whether that script holds it.
    pub(crate) fn renew(&mut self, operation: OperationId, now: Millis) -> bool {
        if self.operation == operation {
            self.expires_at = (now + OWNER_TIMEOUT_MS).min(self.started_at + BUSY_TIMEOUT_MS);
        }
        self.operation == operation && now < self.expires_at
    }

    /// Discards the result, because the script may have read members that are gone.
    pub(crate) fn invalidate(&mut self) {
        self.is_stale = true;
    }
}

impl OwnerState {
    /// The time of the running script, if there is one.
    pub(crate) fn frozen_time(&self, now: Millis) -> Option<Millis> {
        let running = self.script.as_ref()?;
        (now < running.expires_at).then_some(running.started_at)
    }
}

impl OwnedValues<'_, '_> {
    /// Scripts may follow each other without a gap, in which expired keys could be removed.
    fn remove_expired_before_script(&mut self, cx: &mut SlotContext<'_>) {
        for _ in 0..REMOVALS_PER_SCRIPT {
            let expired =
                self.table().expired_keys(cx.now).take(KEYS_PER_CHANGE).cloned().collect();
            let removed = self.remove(expired, cx);
            cx.node.counters.values_expired += removed as u64;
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
        self.0.state.script.take_if(|it| cx.now >= it.expires_at);
        match (&self.0.state.script, request) {
            (Some(running), _) if running.operation == operation => running.result.is_none(),
            (Some(_), ValueRequest::Script(_)) => true,
            (Some(_), _) => !is_disabled(Rule::ScriptLocksSlot),
            (None, ValueRequest::Script(script))
                if !self.table().replies().contains(operation)
                    && !self.lacks(request.keys(), cx) =>
            {
                self.remove_expired_before_script(cx);

                let running = RunningScript {
                    operation,
                    started_at: cx.now,
                    expires_at: cx.now + OWNER_TIMEOUT_MS,
                    is_stale: false,
                    result: None,
                };
                self.0.state.script = Some(Box::new(running));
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
    pub(super) fn take_script_result(&mut self, operation: OperationId) -> Option<ScriptResult> {
        let running = self.0.state.script.take_if(|running| running.operation == operation)?;
        running.result.filter(|_| !running.is_stale)
    }

    /// Serves the request of a finished script, and then the requests that have waited for it.
    pub(crate) fn finish_script(
        &mut self,
        operation: OperationId,
        result: ScriptResult,
        cx: &mut SlotContext<'_>,
    ) {
        let running = self.0.state.script.as_mut().filter(|running| running.operation == operation);
        let Some(running) = running else { return };
        running.result = Some(result);
        self.0.serve_parked(cx);
        // The request may have expired, or may wait for something else. It then needs a new run.
        self.0.state.script.take_if(|running| running.result.is_some());
        if self.0.state.script.is_none() {
            self.0.serve_parked(cx);
        }
    }
}
