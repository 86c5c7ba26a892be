//! *Busy* slots: their owner runs a long script, or replicates a large write. That can take longer than the timeout of a
//! request, and a retry would take as long again. So the owner reports it periodically, and requests for the slot's values
//! keep waiting, both here and on their requesters.
use super::Ownership;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotState;
use crate::slot::output::Output;
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::ids::Slot;
use orbweb_protocol::peer::{Lane, PeerFrame};
use orbweb_protocol::time::{BUSY_TIMEOUT_MS, Millis};
use orbweb_protocol::value::ScriptJob;

/// The interval between two reports of a large write.
const REPORT_INTERVAL_MS: u64 = 250;

impl Ownership {
    /// Handles the heartbeat of a script that this node still runs.
    pub fn continue_script(&mut self, job: &ScriptJob, now: Millis, out: &mut Output) {
        let script = OwnedSlot::of(&mut self.replication.slots, job.slot)
            .and_then(|it| it.state.script.as_mut());
        if script.is_some_and(|script| script.renew(job.operation, now)) {
            self.report_busy(job.slot, now, out);
        }
    }

    /// Reports the slots whose large writes still wait for followers.
    pub(crate) fn report_large_writes(&mut self, now: Millis, out: &mut Output) {
        let pending = &mut self.node.app.pending;
        if now.since(pending.large_writes_reported_at) < REPORT_INTERVAL_MS {
            return;
        }
        pending.large_writes_reported_at = now;
        for slot in std::mem::take(&mut pending.large_writes) {
            let is_busy =
                self.replication.slots.get(slot).and_then(SlotState::as_owner).is_some_and(
                    |(owner, state)| {
                        let (index, made_at) = state.value_writes.last_large_change;
                        owner.log().is_some_and(|log| index > log.caught_up(now))
                            && now.since(made_at) < BUSY_TIMEOUT_MS
                    },
                );
            if is_busy {
                self.node.app.pending.large_writes.insert(slot);
                self.report_busy(slot, now, out);
            }
        }
    }

    fn report_busy(&mut self, slot: Slot, now: Millis, out: &mut Output) {
        let cluster = &self.node.cluster;
        if cluster.required_replicas() > 0 && !is_disabled(Rule::WaitWhileBusy) {
            self.node.app.parked.extend_deadlines(slot, now);
            let nodes = Vec::from_iter(cluster.live.iter().copied());
            out.send_all(&nodes, Lane::Control, PeerFrame::Busy(slot));
        }
    }
}
