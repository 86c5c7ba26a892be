//! The owner's operations on values. It executes each request once, appends the result to the replication log together
//! with the reply, and responds when that is committed. A request that changes nothing is logged, too: its reply may
//! depend on uncommitted changes.
mod large_write;
mod missing;
mod reads;
mod removal;
mod replicas;
mod revocations;
mod scripts;
mod workers;

use std::sync::Arc;

use smallvec::{SmallVec, smallvec};

use super::log::Waiters;
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use super::requests::SequencedOperation;
use crate::mutant::{Rule, is_disabled};
use large_write::write_sizes;
use orbweb_primitives::lazy_box::HasEmpty;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Change, Outcome, ReplySnapshot, ValuesSnapshot};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{PROTOCOL_OF_PATCHES, ValueKey, ValueRequest};
use orbweb_values::execution::{Executed, Execution, WriteMode};
use orbweb_values::large_write::{Parts, set_index};
use orbweb_values::table::{REPLY_TTL_MS, ValueTable};
use orbweb_values::workers::ready_for_workers;
pub(super) use reads::scope;
pub(crate) use removal::KEYS_PER_CHANGE;
pub(crate) use replicas::{OwnerValueState, ValuePhase, ValueSource};
pub(crate) use scripts::RunningScript;
use scripts::ScriptPhase;

/// The owner's handle to the values of a slot.
pub(crate) struct OwnedValues<'a, 'slot>(pub(crate) &'a mut OwnedSlot<'slot>);

impl OwnedValues<'_, '_> {
    fn table(&self) -> &ValueTable {
        self.0.data().map_or(ValueTable::EMPTY, |data| &data.values)
    }

    /// The phase for a request that has arrived. If the request must wait for a replica set, schedules its registration.
    fn phase_for_request(&self, cx: &mut SlotContext<'_>) -> ValuePhase {
        let phase = self.0.state.value_phase(cx.node, cx.now);
        if let ValuePhase::Unused | ValuePhase::Registering = phase {
            cx.node.registry.activate();
            cx.node.pending.to_reconcile.insert(self.0.id);
        }
        phase
    }

    /// Whether an operation can be served at once. A slot's first operation starts the version vector
    /// of its values.
    pub(super) fn accepts_writes(
        &mut self,
        request: &ValueRequest,
        cx: &mut SlotContext<'_>,
    ) -> bool {
        self.resume_caches(request.keys(), cx);
        if self.lacks(request.keys(), cx) {
            return self.is_refusing(cx);
        }

        self.reconfirm_after_pause(cx);
        self.take_over(cx);
        self.phase_for_request(cx) == ValuePhase::Serving && self.is_set_confirmed(cx)
    }

    /// Whether an operation may have been executed, and it is unknown whether it took effect.
    pub(super) fn is_in_doubt(
        &self,
        SequencedOperation { id, is_retry, .. }: SequencedOperation,
    ) -> bool {
        let replies = self.table().replies();
        (is_retry || replies.contains(id))
            && replies.get(id).is_none()
            && !is_disabled(Rule::RetryGetsFirstReply)
    }

    /// Executes a request, unless it was executed before. `None`: the sender gets the result once the change is
    /// committed.
    pub(super) fn apply(
        &mut self,
        SequencedOperation { id, lowest, .. }: SequencedOperation,
        request: &ValueRequest,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let original_reply = self
            .table()
            .replies()
            .get(id)
            .filter(|_| !is_disabled(Rule::RetryGetsFirstReply))
            .cloned();
        if let Some(original_reply) = original_reply {
            if self.lacks(request.keys(), cx) {
                return Some(Outcome::Failed(ErrorCode::Internal));
            }
            cx.node.counters.duplicate_operations += 1;
            let is_uncommitted =
                self.0.log_mut().is_some_and(|log| log.find_by_waiter(id).is_some());
            return (!is_uncommitted).then_some(Outcome::Values(original_reply));
        }
        let code = match cx.node.refusals.get(self.0.id, id) {
            Some(code) => code,
            None => {
                let code = self.execute(id, lowest, request, cx).err()?;
                cx.node.refusals.record(self.0.id, id, code);
                code
            }
        };
        Some(Outcome::Failed(code))
    }

    /// Executes a new request and logs its result, or refuses it.
    fn execute(
        &mut self,
        id: OperationId,
        lowest: u64,
        request: &ValueRequest,
        cx: &mut SlotContext<'_>,
    ) -> Result<(), ErrorCode> {
        if self.lacks(request.keys(), cx) {
            return Err(ErrorCode::NoReplica);
        } else if !self.0.state.accepts_changes() {
            return Err(ErrorCode::TooManyRequests);
        }

        let time = self.0.state.frozen_time(cx.now).unwrap_or(cx.now);
        let (executed, parts) = match self.take_script_result(id, cx) {
            Some(ScriptPhase::Prepared(write)) => {
                let mut executed = write.executed?;
                if write.parts.is_none() {
                    set_index(&mut executed.change, self.0.next_stamp().index);
                }
                (executed, write.parts)
            }
            Some(ScriptPhase::Finished(script)) => {
                if self.lacks(script.transaction.keys().chain(request.keys()), cx) {
                    return Err(ErrorCode::NoReplica);
                }
                let mut executed = self.start_execution(time, cx).run_script(script, cx.now)?;
                let parts = Parts::of(
                    &mut executed,
                    self.table(),
                    self.0.next_stamp().index,
                    write_sizes(cx),
                );
                (executed, parts)
            }
            _ => (self.start_execution(time, cx).run_request(request, cx.now)?, None),
        };
        self.check_capacity(&executed, cx)?;

        let Executed { reply, mut change, expired, .. } = executed;
        let has_workers = self.0.state.workers.is_some();
        let ready: SmallVec<[_; 1]> =
            ready_for_workers(&change).take_while(|_| has_workers).collect();
        change.replies =
            smallvec![ReplySnapshot { operation: id, reply: Some(reply), ttl_ms: REPLY_TTL_MS }];
        let waiters = match parts {
            Some(parts) => self.propose_in_parts(change, parts, lowest, cx),
            None => self.propose(change, Vec::new(), lowest, cx),
        };
        waiters.expired_keys = expired;
        waiters.operations.push(id);
        for awaited in &ready {
            self.wake_workers(awaited, cx);
        }
        Ok(())
    }

    fn check_capacity(
        &self,
        executed: &Executed,
        cx: &mut SlotContext<'_>,
    ) -> Result<(), ErrorCode> {
        let Some(growth) = executed.growth else { return Ok(()) };
        self.0.state.check_value_capacity(self.0.id, growth, cx.node).map_or(Ok(()), Err)
    }

    /// Starts to compute the slot's next change, from the values as they were at `time`.
    fn start_execution(&self, time: Millis, cx: &SlotContext<'_>) -> Execution<'_> {
        debug_assert!(self.table().has_history(), "{:?} isn't taken over", self.0.id);
        Execution::new(self.table(), self.write_mode(cx), self.0.next_stamp(), time)
    }

    fn write_mode(&self, cx: &SlotContext<'_>) -> WriteMode {
        WriteMode {
            is_partial: cx.node.has_missing_replicas(self.0.id),
            needs_tombstones: cx.node.needs_tombstones(self.0.id, cx.now),
            reports_expiry: cx.node.memory.value_settings.reports_expiry,
            allows_patches: cx.node.cluster.protocol_version >= PROTOCOL_OF_PATCHES,
            set_chosen_at: Stamp {
                epoch: self.0.epoch,
                index: self.0.state.values.chosen_at_index,
            },
        }
    }

    /// Proposes a change of values, and notifies the node of the `expired` keys once it is committed. `lowest_pending` is
    /// the number of the requester's oldest pending operation.
    fn propose(
        &mut self,
        change: ValuesSnapshot,
        expired: Vec<ValueKey>,
        lowest_pending: u64,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        let link = self.table().next_link(self.0.next_stamp().index);
        let waiters =
            self.0.propose(Change::Values { change: Arc::new(change), lowest_pending, link }, cx);
        waiters.expired_keys = expired;
        waiters
    }
}
