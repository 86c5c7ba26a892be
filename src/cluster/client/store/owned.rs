//! Reads the slots that this node owns directly from the state machine, for the scripts that it runs. These calls wait
//! for the state machine's lock.
use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use super::{LocalReader, Store};
use orbweb_delivery::event::{Event, SCRIPT_HEARTBEAT_MS};
use orbweb_protocol::ids::Slot;
use orbweb_protocol::value::{
    KeySpace, ScriptJob, ScriptResult, ValueKey, ValueResponse, ValueState, ValueUsage,
};
use orbweb_runtime::offload::offload;

impl Store {
    /// Reads a key for a script, committed or not.
    pub fn value_for_script(&self, key: &ValueKey) -> Option<ValueState> {
        let LocalReader { state_machine, clock } = self.inner.local.as_ref()?;
        Some(state_machine.read().value_for_script(key, clock()))
    }

    /// Lists one page of a slot's keys for a script. Returns them with the cursor of the next page, if there is one.
    pub fn keys_for_script(
        &self,
        slot: Slot,
        space: KeySpace,
        from: u32,
    ) -> Option<(Vec<ValueKey>, Option<u32>)> {
        let LocalReader { state_machine, clock } = self.inner.local.as_ref()?;
        match state_machine.read().ownership().keys_for_script(slot, space, from, clock()) {
            ValueResponse::Keys { keys, next } => Some((keys, next)),
            _ => None,
        }
    }

    /// The number of a slot's keys for a script, including those that have just expired.
    pub fn key_count_for_script(&self, slot: Slot, space: KeySpace) -> Option<u64> {
        let machine = self.inner.local.as_ref()?.state_machine.read();
        let count =
            machine.ownership().slot_data(slot).and_then(|it| it.values.counts().get(&space));
        Some(count.map_or(0, |count| count.keys))
    }

    /// Awaits the run of a script, and sends its heartbeats to the state machine meanwhile.
    pub async fn with_heartbeats<T>(&self, job: &ScriptJob, run: impl Future<Output = T>) -> T {
        let mut run = pin!(run);
        loop {
            if let Ok(result) = timeout(Duration::from_millis(SCRIPT_HEARTBEAT_MS), &mut run).await
            {
                return result;
            }
            // This fails only when the node stops.
            let _ignored = self.inner.engine.push(Event::ScriptRunning(job.clone().into())).await;
        }
    }

    /// Passes the result of a script to the state machine, which then commits it.
    pub async fn finish_script(&self, job: ScriptJob, result: ScriptResult) {
        let large = self.inner.local.as_ref().and_then(|local| {
            local.state_machine.write().start_large_write(&job, &result, (local.clock)())
        });
        let event = match large {
            None => Event::ScriptFinished((job, result).into()),
            Some(write) => {
                // After a panic, which is logged, the script's lock expires.
                let Ok(write) =
                    self.with_heartbeats(&job, offload(move || write.prepare(result))).await
                else {
                    return;
                };
                Event::WritePrepared((job, write).into())
            }
        };

        // This fails only when the node stops.
        let _ignored = self.inner.engine.push(event).await;
    }

    /// Some keys of [`KeySpace::MOVES`] from each slot that this node serves. It may take a few seconds to find one.
    pub fn owned_moves(&self) -> Vec<ValueKey> {
        let Some(LocalReader { state_machine, clock }) = &self.inner.local else {
            return Vec::new();
        };
        let slots = state_machine.read().ownership().slots_with_moves(clock());
        let pages = slots.into_iter().filter_map(|it| self.keys_for_script(it, KeySpace::MOVES, 0));
        pages.flat_map(|(keys, _)| keys).collect()
    }

    /// The memory that values use on this node.
    pub fn local_usage(&self) -> Option<ValueUsage> {
        Some(self.inner.local.as_ref()?.state_machine.read().ownership().value_usage())
    }

    pub(super) fn owns(&self, slot: Slot) -> bool {
        self.inner.local.as_ref().is_some_and(|it| it.state_machine.read().ownership().owns(slot))
    }
}
