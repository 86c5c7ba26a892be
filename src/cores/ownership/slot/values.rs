//! The owner's work on values. It runs each request once, logs the result together with the reply, and answers when
//! that is committed. A request that changes nothing is logged, too: its reply may rest on changes that aren't committed.
mod inheritance;
mod reads;
mod replicas;
mod running;
mod workers;

use std::sync::Arc;

use smallvec::{SmallVec, smallvec};

use super::host::{SlotContext, SlotHost};
use super::log::ChangePlace;
use super::owned::OwnedSlot;
use crate::mutant::{Rule, without};
use crate::ownership::data::rare::HasNothing;
use crate::ownership::data::values::{REPLY_MS, ValueTable};
use crate::protocol::codes::ErrorCode;
use crate::protocol::message::OperationId;
use crate::protocol::peer::{Change, ForgottenKey, Outcome, ReplyCopy, ValueCopy, ValuesCopy};
use crate::protocol::user::Stamp;
use crate::protocol::value::{TRANSACTION_BYTES_MAX, ValueRequest};
pub(crate) use reads::{HeldAnswer, WaitingValues};
pub(crate) use replicas::{ValueNotes, ValueSource};
use running::ValueRun;
pub(crate) use workers::FreeWorkers;

/// Most tombstones that one change forgets.
const FORGOTTEN_AT_ONCE: usize = 256;

/// An operation as its owner has judged its number.
#[derive(Clone, Copy)]
pub(super) struct JudgedOperation {
    pub(super) id: OperationId,
    /// Its gateway waits for no operation below this number.
    pub(super) lowest: u64,
    /// Whether this operation or a later one of its gateway was judged before.
    pub(super) known: bool,
}

/// An owned slot, as far as values are concerned.
pub(crate) struct OwnedValues<'a, 'slot>(pub(crate) &'a mut OwnedSlot<'slot>);

impl OwnedValues<'_, '_> {
    fn table(&self) -> &ValueTable {
        self.0.holding().map_or(ValueTable::NOTHING, |holding| &holding.values)
    }

    /// Whether a request can be answered now. If not, it waits until the slot has its replicas.
    fn takes_requests(&mut self, cx: &mut SlotContext<'_>) -> bool {
        let takes = self.0.notes.may_lack_values(cx.now) || self.0.notes.has_replicas(cx.node);
        if !takes && !cx.node.outlook.has_older_nodes {
            cx.node.registry.activate();
            cx.node.agenda.unreviewed.insert(self.0.id);
        }
        takes
    }

    /// The same for an operation. The first one of a slot begins the history of its values.
    pub(super) fn takes_writes(&mut self, cx: &mut SlotContext<'_>) -> bool {
        if !self.0.notes.may_lack_values(cx.now) && !cx.node.outlook.has_older_nodes {
            self.take_over(cx);
        }
        self.takes_requests(cx)
    }

    /// The error for a request while missing nodes may hold later values.
    fn refusal(node: &SlotHost) -> ErrorCode {
        if node.outlook.has_older_nodes { ErrorCode::Internal } else { ErrorCode::NoReplica }
    }

    /// Whether an operation may have run, and it isn't known whether it counts.
    pub(super) fn is_doubtful(&self, JudgedOperation { id, known, .. }: JudgedOperation) -> bool {
        let replies = self.table().replies();
        (known || replies.has(id)) && replies.of(id).is_none() && !without(Rule::FirstReply)
    }

    /// Runs a request, unless it has run before. `None`: the sender is told once the change is committed.
    pub(super) fn apply(
        &mut self,
        JudgedOperation { id, lowest, .. }: JudgedOperation,
        request: &ValueRequest,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let first = self.table().replies().of(id).filter(|_| !without(Rule::FirstReply)).cloned();
        if let Some(first) = first {
            if self.0.notes.may_lack_values(cx.now) {
                return Some(Outcome::Failed(ErrorCode::Internal));
            }
            cx.node.counts.repeated += 1;
            let waits = self.0.log_mut().is_some_and(|log| log.waiting_with(id).is_some());
            return (!waits).then_some(Outcome::Values(first));
        }
        let code = match cx.node.refusals.of(self.0.id, id) {
            Some(code) => code,
            None => {
                let code = self.run(id, lowest, request, cx).err()?;
                cx.node.refusals.note(self.0.id, id, code);
                code
            }
        };
        Some(Outcome::Failed(code))
    }

    /// Runs a new request and logs its result, or refuses it.
    fn run(
        &mut self,
        id: OperationId,
        lowest: u64,
        request: &ValueRequest,
        cx: &mut SlotContext<'_>,
    ) -> Result<(), ErrorCode> {
        self.refuses(request, cx).map_or(Ok(()), Err)?;
        let (epoch, index) = self.0.notes.peek_index(self.0.epoch);
        let is_partial = cx.node.registry.misses_replicas(self.0.id);
        let mut run = ValueRun::new(self.table(), is_partial, Stamp { epoch, index }, cx.now);
        let reply = run.run(request);
        let values = run.into_written();
        let written: usize = values.iter().map(ValueCopy::bytes).sum();
        if written.max(reply.bytes()) > TRANSACTION_BYTES_MAX {
            return Err(ErrorCode::LimitExceeded);
        }
        let freed: SmallVec<[_; 1]> = values.iter().filter_map(workers::freed_queue).collect();
        let replies = smallvec![ReplyCopy { operation: id, reply: Some(reply), ttl_ms: REPLY_MS }];
        self.log(ValuesCopy { epoch, values, replies }, lowest, cx);
        self.0.tell_last(id);
        freed.iter().for_each(|queue| self.call_worker(queue, cx));
        Ok(())
    }

    /// The error with which a new request is refused, if it is.
    fn refuses(&self, request: &ValueRequest, cx: &mut SlotContext<'_>) -> Option<ErrorCode> {
        let notes = &self.0.notes;
        if notes.may_lack_values(cx.now) {
            Some(Self::refusal(cx.node))
        } else if request.adds() {
            notes.refuses_more(self.0.id, true, cx.node)
        } else {
            (!notes.takes_changes()).then_some(ErrorCode::TooManyRequests)
        }
    }

    pub(super) fn log(&mut self, change: ValuesCopy, lowest: u64, cx: &mut SlotContext<'_>) {
        let (change, (_, index)) = (Arc::new(change), self.0.notes.peek_index(self.0.epoch));
        let link = self.table().next_link(index).filter(|_| !cx.node.outlook.has_older_nodes);
        let place = ChangePlace::Values(WaitingValues::new(change.clone(), index));
        self.0.make(Change::Values { change, lowest, link }, Some(place), cx);
    }

    /// Logs what this owner has taken over from earlier ones, as followers of version 4 need it.
    pub(super) fn log_taken_over(&mut self, cx: &mut SlotContext<'_>) {
        let (epoch, _) = self.0.notes.peek_index(self.0.epoch);
        let vouches = !self.0.notes.may_lack_data(cx.now);
        let changes = inheritance::inherited(self.table(), epoch, vouches, cx.now);
        changes.into_iter().for_each(|change| self.log(change, 0, cx));
    }

    /// Forgets tombstones, and tells the followers so.
    pub(super) fn forget(&mut self, idle: &[ForgottenKey], cx: &mut SlotContext<'_>) {
        for keys in idle.chunks(FORGOTTEN_AT_ONCE) {
            if self.0.notes.may_log(cx.node) {
                self.0.make(Change::ForgetValues { keys: keys.to_vec() }, None, cx);
            }
        }
    }
}
