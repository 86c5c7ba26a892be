//! Answers questions about values. An answer shows the values as they are when the question comes. If they aren't committed
//! yet, the owner holds the answer back until they are. So a key that changes all the time can still be read.
use std::sync::Arc;

use super::OwnedValues;
use super::running::ValueRun;
use crate::mutant::{Rule, without};
use crate::ownership::data::holding::Holding;
use crate::ownership::data::rare::HasNothing as _;
use crate::ownership::data::values::ValueTable;
use crate::ownership::slot::host::{SlotContext, SlotHost};
use crate::ownership::slot::log::{ChangePlace, DEFERRED_MAX};
use crate::ownership::slot::out::Out;
use crate::ownership::slot::state::SlotState;
use crate::protocol::codes::ErrorCode;
use crate::protocol::ids::Incarnation;
use crate::protocol::peer::{Answer, Lane, Outcome, PeerFrame, ValuesCopy};
use crate::protocol::time::Millis;
use crate::protocol::user::Stamp;
use crate::protocol::value::{ValueAnswer, ValueKey, ValueQuery, ValueState};

/// An answer for a gateway.
#[derive(Clone, Debug)]
pub(crate) struct HeldAnswer {
    pub(crate) to: Incarnation,
    /// The gateway's number for its question.
    pub(crate) number: u64,
    pub(super) answer: Answer,
}

impl HeldAnswer {
    pub(super) fn send(self, out: &mut Out) {
        let Self { to, number, answer } = self;
        out.send(to, Lane::Data, PeerFrame::Answer { number, answer });
    }
}

/// A change of values that isn't committed, and the answers that wait for it.
#[derive(Clone, Debug)]
pub(crate) struct WaitingValues {
    change: Arc<ValuesCopy>,
    index: u64,
    pub(crate) answers: Vec<HeldAnswer>,
}

impl WaitingValues {
    pub(crate) fn new(change: Arc<ValuesCopy>, index: u64) -> Self {
        Self { change, index, answers: Vec::new() }
    }

    /// Notes in the data that the change is committed.
    pub(crate) fn commit(&self, holding: &mut Holding) {
        if let Some(table) = holding.values.existing() {
            table.commit(Stamp { epoch: self.change.epoch, index: self.index });
        }
    }

    /// Sends the answers that have waited, and returns the outcome of the change's operation.
    pub(crate) fn release(self, out: &mut Out) -> Outcome {
        self.answers.into_iter().for_each(|answer| answer.send(out));
        let reply = self.change.replies.first().and_then(|first| first.reply.clone());
        reply.map_or(Outcome::Failed(ErrorCode::Internal), Outcome::Values)
    }
}

impl SlotState {
    /// A key of an owned slot, if its owner may show it now.
    pub(crate) fn current_value(
        &self,
        key: &ValueKey,
        node: &SlotHost,
        now: Millis,
    ) -> Option<ValueState> {
        let owned = self.owner()?;
        let table = self.holding().map_or(ValueTable::NOTHING, |holding| &holding.values);
        let state = table.committed_state(key, now)?;
        let is_ready = !owned.may_lack_values(now) && owned.has_replicas(node);
        (is_ready && owned.has_lease_for_values(node, now)).then_some(state)
    }
}

impl OwnedValues<'_, '_> {
    /// Whether a question can be answered now. If not, it waits for the slot's replicas, or for a lease.
    pub(in crate::ownership::slot) fn takes_reads(&mut self, cx: &mut SlotContext<'_>) -> bool {
        let (slot, refuses) = (self.0.id, self.0.notes.may_lack_values(cx.now));
        if refuses || !self.takes_requests(cx) {
            return refuses;
        }
        let has_lease = self.0.notes.has_lease_for_values(cx.node, cx.now);
        if !has_lease {
            self.0.notes.ask_for_lease(slot, cx);
        }
        has_lease
    }

    /// Logs the deletion of a key that has expired, before anybody is told so. Returns false if the log is full.
    fn log_expiry(&mut self, key: &ValueKey, cx: &mut SlotContext<'_>) -> bool {
        let (epoch, index) = self.0.notes.peek_index(self.0.epoch);
        let mut run = ValueRun::new(self.table(), false, Stamp { epoch, index }, cx.now);
        run.confirm_expiry(key);
        let values = run.into_written();
        if values.is_empty() || self.0.notes.may_lack_values(cx.now) {
            return true;
        }
        let may_log = self.0.notes.may_log(cx.node);
        if may_log {
            self.log(ValuesCopy { values, ..ValuesCopy::new(epoch) }, 0, cx);
        }
        may_log
    }

    /// Answers the question with this `number` of a gateway, now or later.
    pub(in crate::ownership::slot) fn answer(
        &mut self,
        to: Incarnation,
        number: u64,
        query: &ValueQuery,
        cx: &mut SlotContext<'_>,
    ) {
        if let ValueQuery::Read(key) = query
            && !self.log_expiry(key, cx)
        {
            // The gateway retries.
            return cx.out.send(to, Lane::Data, PeerFrame::NotOwner { number, owner: None });
        }
        let table = self.table();
        let (answer, is_committed) = match query {
            ValueQuery::Reserve(queue) => return self.reserve(queue, to, number, cx),
            _ if self.0.notes.may_lack_values(cx.now) => {
                (Answer::Failed(Self::refusal(cx.node)), true)
            }
            ValueQuery::Read(key) => {
                let state = ValueAnswer::State(table.state(key, cx.now));
                (Answer::Value(state), table.is_committed(key))
            }
            ValueQuery::List { space, from, .. } => {
                (Answer::Value(table.list(*space, *from, cx.now)), false)
            }
        };
        let answer = HeldAnswer { to, number, answer };
        let log =
            self.0.log_mut().filter(|_| !is_committed && !without(Rule::ValuesShownCommitted));
        let last = log.into_iter().flat_map(|log| log.waiting.iter_mut().rev()).find_map(|it| {
            if let Some(ChangePlace::Values(waiting)) = &mut it.place {
                Some(waiting)
            } else {
                None
            }
        });
        match last {
            None => answer.send(cx.out),
            Some(waiting) if waiting.answers.len() < DEFERRED_MAX => {
                cx.node.counts.deferred += 1;
                waiting.answers.push(answer);
            }
            Some(_) => cx.out.send(to, Lane::Data, PeerFrame::NotOwner { number, owner: None }),
        }
    }
}
