//! Routes requests from requesters. The owner of a slot serves them. Other nodes redirect them to the owner, or park
//! (queue) them while they claim the slot.
use super::Ownership;
use crate::mutant::{Rule, is_disabled};
use crate::slot::application::reroute;
use crate::slot::node_state::SlotContext;
use crate::slot::output::Output;
use crate::slot::owned::OwnedSlot;
use crate::slot::values::{OwnedValues, current_value};
use orbweb_primitives::lazy_box::HasEmpty as _;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::PeerFrame;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    KeySpace, ScriptJob, ScriptResult, ValueKey, ValueResponse, ValueState,
};
use orbweb_replication::Route;
use orbweb_values::large_write::{LargeWrite, PreparedWrite};
use orbweb_values::table::ValueTable;

impl Ownership {
    /// Handles a request that has just arrived. If its sender has promised a higher epoch than any that this node
    /// knows, this node's ownership ends.
    pub(crate) fn handle_request(
        &mut self,
        from: Incarnation,
        frame: PeerFrame,
        now: Millis,
        out: &mut Output,
    ) {
        let (slot, epoch) = slot_and_epoch(&frame);
        let cx = &mut self.node.context(now, out);
        if epoch > self.replication.slots.promised(slot) {
            self.replication.promise_to(slot, epoch, cx);
        }

        let request = cx.node.app.parked.receive(from, frame, now);
        match self.replication.route(slot, now, cx.node) {
            Route::Serve => OwnedSlot::of(&mut self.replication.slots, slot)
                .expect("only an owner serves")
                .handle_request(request, cx),
            route => reroute(slot, request, route, cx),
        }
    }

    /// Reads a key for a request of this node, if this node can serve it at once.
    pub fn try_read_value(&self, slot: Slot, key: &ValueKey, now: Millis) -> Option<ValueState> {
        let is_preferred_owner = self.node.is_preferred_owner(slot);
        let must_wait =
            self.node.app.parked.has_requests(slot) || self.replication.has_stalled(now);
        let serves = is_preferred_owner
            && !must_wait
            && self.replication.route(slot, now, &self.node) == Route::Serve;
        if serves {
            current_value(&self.replication.slots[slot], key, &self.node, now)
        } else {
            None
        }
    }

    /// The state of a key for a running script: committed or not, because the script's result follows it in the log.
    pub fn value_for_script(&self, slot: Slot, key: &ValueKey, now: Millis) -> ValueState {
        self.replication
            .slots
            .data(slot)
            .map(|data| data.values.state(key, self.script_time(slot, now)))
            .unwrap_or_default()
    }

    /// Like [`Self::value_for_script`], for one page of the slot's keys.
    pub fn keys_for_script(
        &self,
        slot: Slot,
        space: KeySpace,
        from: u32,
        now: Millis,
    ) -> ValueResponse {
        self.replication.slots.data(slot).map_or(ValueTable::EMPTY, |data| &data.values).list(
            space,
            from,
            self.script_time(slot, now),
        )
    }

    fn script_time(&self, slot: Slot, now: Millis) -> Millis {
        self.replication
            .slots
            .get(slot)
            .and_then(|state| state.as_owner()?.1.frozen_time(now))
            .unwrap_or(now)
    }

    /// Executes the result of a script, if this node still owns its slot.
    pub fn finish_script(
        &mut self,
        job: &ScriptJob,
        result: ScriptResult,
        now: Millis,
        out: &mut Output,
    ) {
        self.with_script(job.slot, now, out, |values, cx| {
            values.finish_script(job.operation, result, cx)
        });
    }

    /// Returns the work for another thread, if [`Self::finish_script`] could take long with this result.
    pub fn start_large_write(
        &mut self,
        job: &ScriptJob,
        result: &ScriptResult,
        now: Millis,
    ) -> Option<LargeWrite> {
        OwnedValues(&mut OwnedSlot::of(&mut self.replication.slots, job.slot)?).start_large_write(
            job.operation,
            result,
            &self.node.context(now, &mut Output::default()),
        )
    }

    /// Like [`Self::finish_script`], with the result of that work.
    pub fn finish_large_write(
        &mut self,
        job: &ScriptJob,
        write: PreparedWrite,
        now: Millis,
        out: &mut Output,
    ) {
        self.with_script(job.slot, now, out, |values, cx| {
            values.send_large_write(job.operation, write, cx)
        });
    }

    /// Continues the script of a slot that this node serves, and otherwise forgets it.
    fn with_script(
        &mut self,
        slot: Slot,
        now: Millis,
        out: &mut Output,
        proceed: impl FnOnce(&mut OwnedValues<'_, '_>, &mut SlotContext<'_>),
    ) {
        self.detect_stall(now);
        let serves = self.replication.route(slot, now, &self.node) == Route::Serve;
        let Some(mut owned) = OwnedSlot::of(&mut self.replication.slots, slot) else { return };

        if serves {
            proceed(&mut OwnedValues(&mut owned), &mut self.node.context(now, out));
        } else {
            owned.state.script = None;
        }
    }

    /// Drops the parked requests that have waited too long, and serves those that waited only for them.
    pub(crate) fn expire_parked(&mut self, now: Millis, out: &mut Output) {
        for slot in self.node.app.parked.expire(now) {
            if self.replication.slots.owns(slot) && !is_disabled(Rule::ServeAfterExpiry) {
                self.replication.resume(slot, &mut self.node.context(now, out));
            }
        }
    }
}

/// The slot of a request, and the highest epoch that its sender has promised for it.
fn slot_and_epoch(request: &PeerFrame) -> (Slot, Epoch) {
    match request {
        PeerFrame::Operation(operation) => (operation.slot, operation.epoch),
        PeerFrame::Query { slot, epoch, .. } => (*slot, *epoch),
        PeerFrame::Unsubscribe { slot, .. } => (*slot, Epoch::NONE),
        PeerFrame::Interest { interest, .. } => (interest.slot, Epoch::NONE),
        other => unreachable!("not a request: {other:?}"),
    }
}
