//! Routes requests from requesters. The owner of a slot serves them. Other nodes redirect them to the owner, or park
//! (queue) them while they claim the slot.
use crate::mutant::{Rule, is_disabled};
use crate::owner::Ownership;
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::output::Output;
use crate::slot::parked::OwnerRequest;
use crate::slot::state::Role;
use crate::slot::values::OwnedValues;
use orbweb_primitives::lazy_box::HasEmpty as _;
use orbweb_protocol::ids::{Epoch, Incarnation, Slot};
use orbweb_protocol::peer::PeerFrame;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    KeySpace, ScriptJob, ScriptResult, ValueKey, ValueResponse, ValueState,
};
use orbweb_values::large_write::{LargeWrite, PreparedWrite};
use orbweb_values::table::ValueTable;

/// Where a request can be served.
enum Route {
    /// On this node, at once.
    Serve,
    /// Probably on this node, but not yet.
    Park,
    /// On this other node, if one is known.
    Redirect(Option<Incarnation>),
}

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
        if epoch > self.slots.promised(slot) {
            self.promise_to(slot, epoch, now);
        }
        let request = self.node.parked.receive(from, frame, now);
        self.dispatch_request(slot, request, now, out);
    }

    /// Reads a key for a request of this node, if this node can serve it at once.
    pub fn try_read_value(&self, slot: Slot, key: &ValueKey, now: Millis) -> Option<ValueState> {
        let NodeState { me, cluster, parked, .. } = &self.node;
        let is_preferred_owner = cluster.placement.preferred_owner(slot) == Some(*me);
        let must_wait = parked.has_requests(slot) || self.leases.has_stalled(now);
        let serves =
            is_preferred_owner && !must_wait && matches!(self.route(slot, now), Route::Serve);
        self.slots.get(slot).filter(|_| serves)?.current_value(key, &self.node, now)
    }

    /// The state of a key for a running script: committed or not, because the script's result follows it in the log.
    pub fn value_for_script(&self, slot: Slot, key: &ValueKey, now: Millis) -> ValueState {
        self.slots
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
        self.slots.data(slot).map_or(ValueTable::EMPTY, |data| &data.values).list(
            space,
            from,
            self.script_time(slot, now),
        )
    }

    fn script_time(&self, slot: Slot, now: Millis) -> Millis {
        self.slots.get(slot).and_then(|state| state.owner()?.frozen_time(now)).unwrap_or(now)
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
        OwnedValues(&mut self.slots.owned(job.slot)?).start_large_write(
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
        let serves = matches!(self.route(slot, now), Route::Serve);
        let Some(mut owned) = self.slots.owned(slot) else { return };

        if serves {
            proceed(&mut OwnedValues(&mut owned), &mut self.node.context(now, out));
        } else {
            owned.state.script = None;
        }
    }

    /// Serves or redirects the parked requests of a slot, in order.
    pub(crate) fn serve_parked(&mut self, slot: Slot, now: Millis, out: &mut Output) {
        for request in self.node.unpark(slot) {
            self.dispatch_request(slot, request, now, out);
        }
    }

    /// Drops the parked requests that have waited too long, and serves those that waited only for them.
    pub(crate) fn expire_parked(&mut self, now: Millis, out: &mut Output) {
        for slot in self.node.parked.expire(now) {
            if self.slots.owns(slot) && !is_disabled(Rule::ServeAfterExpiry) {
                self.serve_parked(slot, now, out);
            }
        }
    }

    fn dispatch_request(
        &mut self,
        slot: Slot,
        request: OwnerRequest,
        now: Millis,
        out: &mut Output,
    ) {
        match self.route(slot, now) {
            Route::Serve => {
                let mut owned = self.slots.owned(slot).expect("only an owner serves");
                owned.handle_request(request, &mut self.node.context(now, out));
            }
            Route::Park => self.node.parked.park(slot, request, out),
            Route::Redirect(owner) => request.redirect(owner, out),
        }
    }

    /// Decides where a request for a slot can be served. That depends on who owns the slot, never on the request.
    fn route(&self, slot: Slot, now: Millis) -> Route {
        let (me, cluster) = (self.node.me, &self.node.cluster);
        let preferred_owner = cluster.placement.preferred_owner(slot);
        let Some(state) = self.slots.get(slot) else { return Route::Redirect(preferred_owner) };
        match state.role() {
            Role::Owner(_) if cluster.required_replicas() > 0 => Route::Serve,
            Role::Owner(_) | Role::Claimant(_) => Route::Park,
            Role::Idle | Role::Follower(_) if preferred_owner == Some(me) => {
                // The live node from which this node doesn't reclaim the slot yet.
                let claimant = Some(state.promised().owner).filter(|claimant| {
                    let must_wait = self.claims.is_backing_off(slot, now)
                        || self.claims.preemptors.defers_to(*claimant, now)
                        || self.awaits_copy(slot, now);
                    must_wait && *claimant != me && cluster.is_live(*claimant)
                });
                let owner = claimant.or_else(|| self.holder(slot).filter(|holder| *holder != me));
                owner.map_or(Route::Park, |owner| Route::Redirect(Some(owner)))
            }
            Role::Idle | Role::Follower(_) => Route::Redirect(preferred_owner),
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
