//! Answers one question for the owner: did this operation run? A requester numbers its operations and retries them, also
//! at the next owner. The answer comes from four records with different lifetimes:
//!
//! | record | has | lasts |
//! | --- | --- | --- |
//! | `AppliedOperations` | the numbers of the operations that changed something | with the data, on all replicas |
//! | `ReplyCache` | the replies to operations on values | with the data, until the requester has them |
//! | [`Decisions`] | the operations that changed nothing, were refused, or were overtaken | while this node owns the slot |
//! | `RefusedOperations` | the last refused operation on values | on this node, across its ownerships |
use super::decisions::Decisions;
use super::node_state::SlotContext;
use super::owned::OwnedSlot;
use crate::mutant::{Rule, is_disabled};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::{Operation, OperationBody};
use orbweb_protocol::value::ValueReply;

/// Whether an operation has run.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum OperationStatus {
    /// It can't run yet: the requester's operation with this number comes first.
    OutOfOrder(u64),
    /// It hasn't, and is the next to.
    New,
    /// It never will: this owner has refused it.
    Refused(ErrorCode),
    /// It must not: this node may have refused it while it owned the slot before.
    RefusedBefore(ErrorCode),
    /// It has, on values, with this reply.
    Replied(ValueReply),
    /// It has, and its change is in the data.
    Applied,
    /// This owner has handled it, and it has changed nothing.
    Unchanged,
    /// Later ones have run. An earlier owner may have refused this one, or its reply is gone.
    Unknown,
}

impl OperationStatus {
    /// Whether it, or a later operation of its requester, was handled before.
    pub(crate) fn is_retry(&self) -> bool {
        *self != Self::New
    }
}

/// An operation whose turn has come or has passed.
#[derive(Clone, Debug)]
pub(crate) struct SequencedOperation {
    pub(crate) id: OperationId,
    /// Its requester waits for no operation below this number.
    pub(crate) lowest: u64,
    pub(crate) status: OperationStatus,
}

impl OwnedSlot<'_> {
    /// Finds out whether an operation has run.
    pub(super) fn classify(
        &mut self,
        requester: Incarnation,
        operation: &Operation,
        cx: &mut SlotContext<'_>,
    ) -> OperationStatus {
        let id = OperationId { requester, number: operation.number };
        let expected = self.expected_number(requester, operation, cx);
        if id.number > expected {
            return OperationStatus::OutOfOrder(expected);
        }
        if let Some(code) =
            self.state.decisions.as_mut().and_then(|it| it.refusal(id, operation.lowest_pending))
        {
            return OperationStatus::Refused(code);
        }

        let data = self.data().expect("the expected number has opened it");
        let is_passed = id.number < expected;
        if matches!(operation.body, OperationBody::Values(_)) {
            // An overtaken operation is the next one even if an earlier owner has run it.
            let replies = data.values.replies();
            return match replies.get(id) {
                _ if is_disabled(Rule::RetryGetsFirstReply) => self.unless_refused_before(id, cx),
                Some(reply) => OperationStatus::Replied(reply.clone()),
                None if is_passed || replies.contains(id) => OperationStatus::Unknown,
                None => self.unless_refused_before(id, cx),
            };
        }

        if !is_passed {
            OperationStatus::New
        } else if data.applied().contains(id) {
            OperationStatus::Applied
        } else if self.state.decisions.as_ref().is_some_and(|it| it.is_decided(id)) {
            OperationStatus::Unchanged
        } else {
            OperationStatus::Unknown
        }
    }

    fn unless_refused_before(&self, id: OperationId, cx: &SlotContext<'_>) -> OperationStatus {
        cx.node
            .app
            .refusals
            .get(self.id, id)
            .map_or(OperationStatus::New, OperationStatus::RefusedBefore)
    }

    /// The number that an operation must have to run next. One on a channel overtakes the parked ones on values.
    fn expected_number(
        &mut self,
        requester: Incarnation,
        operation: &Operation,
        cx: &mut SlotContext<'_>,
    ) -> u64 {
        let applied = self.open_data(cx.node).applied().last(requester);
        let decided = self.state.decisions.as_ref().map_or(0, |it| it.last_decided(requester));
        let next = operation.lowest_pending.max(applied.max(decided) + 1);

        let overtaken = self
            .state
            .decisions
            .as_mut()
            .and_then(|it| it.first_overtaken(requester, operation.lowest_pending));
        if matches!(operation.body, OperationBody::Values(_)) {
            return overtaken.unwrap_or(next);
        } else if operation.number <= next {
            return next;
        }

        let mut expected = next;
        for number in cx.node.app.parked.value_operations(self.id, requester) {
            expected += u64::from(number == expected);
        }
        for number in next..expected {
            self.decisions(cx).mark_overtaken(OperationId { requester, number });
        }
        expected
    }

    /// The record of this owner's decisions. Like a change, a decision makes the slot one that is replicated.
    pub(super) fn decisions(&mut self, cx: &mut SlotContext<'_>) -> &mut Decisions {
        self.protocol().ensure_log(cx);
        self.state.decisions.get_or_insert_default()
    }
}
