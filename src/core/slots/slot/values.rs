//! The owner's operations on values. It executes each request once, appends the result to the replication log together
//! with the reply, and responds when that is committed. `values/unchanged.rs` has the requests that change nothing.
mod large_write;
mod missing;
mod reads;
mod removal;
mod replica_set;
mod revocations;
mod scripts;
mod unchanged;
mod workers;

use std::sync::Arc;

use smallvec::{SmallVec, smallvec};

use super::headroom::NewData;
use super::node_state::SlotContext;
use super::outcomes::{OperationStatus, SequencedOperation};
use super::owned::OwnedSlot;
use super::running_script::ScriptPhase;
use super::waiters::Waiters;
use large_write::write_sizes;
use orbweb_primitives::lazy_box::HasEmpty;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{
    Change, ChangeLink, Outcome, PROTOCOL_OF_LONE_REPLIES, ReplySnapshot, ValuesSnapshot,
};
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{ValueKey, ValueReply, ValueRequest};
use orbweb_replication::SetPhase;
use orbweb_values::execution::{Executed, Execution, WriteMode};
use orbweb_values::large_write::{Parts, set_index};
use orbweb_values::table::{REPLY_TTL_MS, ValueTable};
use orbweb_values::workers::ready_for_workers;
pub(crate) use reads::current_value;
pub(crate) use removal::{KEYS_PER_CHANGE, needs_tombstones};

/// The owner's handle to the values of a slot.
pub(crate) struct OwnedValues<'a, 'slot>(pub(crate) &'a mut OwnedSlot<'slot>);

impl OwnedValues<'_, '_> {
    fn table(&self) -> &ValueTable {
        self.0.data().map_or(ValueTable::EMPTY, |data| &data.values)
    }

    /// Whether an operation can be served or refused at once. A slot's first operation starts the version vector
    /// of its values.
    pub(super) fn accepts_writes(&mut self, cx: &mut SlotContext<'_>) -> bool {
        if self.may_be_stale(cx) {
            return self.is_refusing(cx);
        }

        self.0.protocol().take_over(cx);
        let is_serving = self.0.protocol().request_set(cx) == SetPhase::Serving;
        let is_confirmed = is_serving && self.0.protocol().confirm_set(cx);

        // A wait for a failed disk might never end, and a deletion may be what frees it.
        is_confirmed || is_serving && self.confirms_after_pause() || cx.node.disk.has_failed()
    }

    /// Why a request that doesn't wait can't be served either.
    fn obstacle(&self, cx: &SlotContext<'_>) -> Option<ErrorCode> {
        if self.may_be_stale(cx) {
            return Some(ErrorCode::NoReplica);
        }
        self.awaits_failed_disk(cx).then_some(ErrorCode::NoDisk)
    }

    /// Whether the slot has no replica set yet, and can't get one because this node's disk has failed.
    pub(super) fn awaits_failed_disk(&self, cx: &SlotContext<'_>) -> bool {
        cx.node.disk.has_failed() && self.0.owner.set_phase(cx.node, cx.now) != SetPhase::Serving
    }

    /// Executes a request, unless it was executed before. `None`: the sender gets the result once the change is
    /// committed.
    pub(super) fn apply(
        &mut self,
        SequencedOperation { id, lowest, status }: SequencedOperation,
        request: &ValueRequest,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        match status {
            OperationStatus::Replied(_) if self.obstacle(cx).is_some() => {
                Some(Outcome::Failed(ErrorCode::Internal))
            }
            OperationStatus::Replied(reply) => {
                cx.node.app.counters.duplicate_operations += 1;
                if let Some(waiters) = self.0.find_by_reply(id) {
                    waiters.add_operation(id);
                    return None;
                }
                self.0.owner.is_confirmed().then_some(Outcome::Values(reply))
            }
            OperationStatus::RefusedBefore(code) => Some(Outcome::Failed(code)),
            OperationStatus::New => {
                let code = self.execute(id, lowest, request, cx).err()?;
                cx.node.app.refusals.record(self.0.id, id, code);
                Some(Outcome::Failed(code))
            }
            other => unreachable!("{id:?} on values is {other:?}"),
        }
    }

    /// Executes a new request and logs its result, or refuses it.
    fn execute(
        &mut self,
        id: OperationId,
        lowest: u64,
        request: &ValueRequest,
        cx: &mut SlotContext<'_>,
    ) -> Result<(), ErrorCode> {
        if let Some(code) = self.obstacle(cx) {
            return Err(code);
        } else if !self.0.owner.accepts_changes() {
            return Err(ErrorCode::TooManyRequests);
        }

        let time = self.0.state.frozen_time(cx.now).unwrap_or(cx.now);
        let mut script_reads_committed = false;
        let (executed, parts) = match self.take_script_result(id, cx) {
            Some(ScriptPhase::Prepared(write)) => {
                let mut executed = write.executed?;
                if write.parts.is_none() {
                    set_index(&mut executed.change, self.0.next_stamp().index);
                }
                (executed, write.parts)
            }
            Some(ScriptPhase::Finished(script)) => {
                script_reads_committed = self.script_reads_committed(&script);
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

        if executed.change.changes_nothing() && allows_lone_replies(cx) {
            let reads_committed = script_reads_committed || self.reads_committed(request);
            return self.answer_unchanged(id, lowest, executed.reply, reads_committed, cx);
        }
        self.check_capacity(&executed, cx)?;
        self.propose_write(id, lowest, executed, parts, cx);
        Ok(())
    }

    /// Logs the change of an operation, and its reply.
    fn propose_write(
        &mut self,
        id: OperationId,
        lowest: u64,
        Executed { reply, is_large_read, mut change, expired, .. }: Executed,
        parts: Option<Parts>,
        cx: &mut SlotContext<'_>,
    ) {
        let has_workers = self.0.state.workers.is_some();
        let ready: SmallVec<[_; 1]> =
            ready_for_workers(&change).take_while(|_| has_workers).collect();

        // The reply travels with the write, unless that would put a read on the disks.
        let mut lone_reply = Some(reply);
        let reply = lone_reply.take_if(|_| !(is_large_read && allows_lone_replies(cx)));
        change.replies = to_cache(id, reply);

        let needs_confirmation = self.needs_confirmation(cx);
        let waiters = match parts {
            Some(parts) => self.propose_in_parts(change, parts, lowest, cx),
            None => self.propose(change, Vec::new(), lowest, cx),
        };
        waiters.expired_keys = expired;
        waiters.needs_confirmation = needs_confirmation;
        match lone_reply {
            Some(reply) => self.propose_lone_reply(id, reply, lowest, cx),
            None => waiters.operations.push(id),
        }

        for awaited in &ready {
            self.wake_workers(awaited, cx);
        }
    }

    fn check_capacity(
        &self,
        executed: &Executed,
        cx: &mut SlotContext<'_>,
    ) -> Result<(), ErrorCode> {
        match executed.growth {
            Some(growth) if !executed.change.changes_nothing() => {
                self.0.check_capacity(NewData::Values(growth), cx.node).map_or(Ok(()), Err)
            }
            _ => Ok(()),
        }
    }

    /// Starts to compute the slot's next change, from the values as they were at `time`.
    fn start_execution(&self, time: Millis, cx: &SlotContext<'_>) -> Execution<'_> {
        debug_assert!(self.table().has_history(), "{:?} isn't taken over", self.0.id);
        Execution::new(self.table(), self.write_mode(cx), self.0.next_stamp(), time)
    }

    fn write_mode(&self, cx: &SlotContext<'_>) -> WriteMode {
        WriteMode {
            is_partial: cx.node.has_missing_replicas(self.0.id),
            needs_tombstones: needs_tombstones(self.0.id, cx.now, cx.node),
            reports_expiry: cx.node.app.memory.value_settings.reports_expiry,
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

    /// Proposes a change that only stores the reply to an operation. The replicas keep it in memory.
    fn propose_lone_reply(
        &mut self,
        id: OperationId,
        reply: ValueReply,
        lowest_pending: u64,
        cx: &mut SlotContext<'_>,
    ) {
        let Stamp { epoch, index } = self.0.next_stamp();
        let replies = to_cache(id, Some(reply));
        let change = Arc::new(ValuesSnapshot { replies, ..ValuesSnapshot::new(epoch) });
        let link = self.table().next_link(index).map(ChangeLink::to_reply_only);
        self.0.propose(Change::Values { change, lowest_pending, link }, cx).operations.push(id);
    }
}

fn allows_lone_replies(cx: &SlotContext<'_>) -> bool {
    cx.node.cluster.protocol_version >= PROTOCOL_OF_LONE_REPLIES
}

/// An entry for the reply cache. Without a reply, it only says that the operation has run.
fn to_cache(operation: OperationId, reply: Option<ValueReply>) -> SmallVec<[ReplySnapshot; 1]> {
    smallvec![ReplySnapshot { operation, reply, ttl_ms: REPLY_TTL_MS }]
}
