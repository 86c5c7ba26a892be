//! Submits operations of local clients to the owners, and handles their results. A publication without history is no
//! operation: see `fanout.rs`.
use super::{Context, NOT_OWNER_BACKOFF_MS};
use crate::event::{Reply, RequestId};
use crate::mutant::{Rule, is_disabled};
use crate::operations::{Destination, Operations, OperationsToSend};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::{Inquiry, Lane, OperationBody, Outcome, PeerFrame};

impl Operations {
    /// Sends an operation to its owner, and keeps it queued until the owner responds.
    pub(super) fn submit(
        &mut self,
        id: RequestId,
        to: Destination,
        body: OperationBody,
        timeout_ms: u64,
        context: &mut Context<'_>,
    ) {
        let (slot, preferred_owner) = (to.slot, context.preferred_owner(to.slot));
        let current_owner = self.owner(slot);
        let Some(number) = self.try_push(id, to, body, timeout_ms, context.now) else {
            return context.fail(id, ErrorCode::TooManyRequests);
        };
        if is_disabled(Rule::OwnerAcknowledges) {
            context.reply(id, Reply::Published { position: None, copies: u8::MAX });
        }
        if let Some(owner) = current_owner.or(preferred_owner) {
            self.send_to(owner, slot, OperationsToSend::From(number), context);
        }
    }

    /// Sends the selected operations of a slot.
    pub(super) fn send_to(
        &mut self,
        owner: Incarnation,
        slot: Slot,
        range: OperationsToSend,
        context: &mut Context<'_>,
    ) {
        let epoch = context.ownership.promised(slot);
        for operation in self.prepare_send(slot, range, epoch, owner, context.now) {
            context.out.send(owner, Lane::Data, PeerFrame::Operation(operation));
        }
    }

    /// Retries the selected operations of a slot. A node that hasn't got them yet gets all. The node that has is first
    /// asked which are missing, because they or their results may still be in transit.
    pub(super) fn retry(
        &mut self,
        owner: Incarnation,
        slot: Slot,
        range: OperationsToSend,
        context: &mut Context<'_>,
    ) {
        if self.owner(slot) != Some(owner) {
            self.send_to(owner, slot, OperationsToSend::From(0), context);
        } else if context.supports_inquiries(owner) {
            let (operations, queries) = (self.numbers(slot, range), vec![]);
            let inquiry =
                Inquiry { slot, sent_at: context.now, reply_lane: Lane::Data, operations, queries };
            context.out.send(owner, Lane::Data, PeerFrame::Inquiry(inquiry));
        } else {
            self.send_to(owner, slot, range, context);
        }
    }

    /// Resends the first operation that its owner is missing, and the later ones: the owner accepts them only in order.
    pub(super) fn handle_inquiry_reply(
        &mut self,
        from: Incarnation,
        reply: &Inquiry,
        context: &mut Context<'_>,
    ) {
        if self.owner(reply.slot) == Some(from)
            && let Some(first) = self.first_lost(reply.slot, &reply.operations, reply.sent_at)
        {
            self.send_to(from, reply.slot, OperationsToSend::From(first), context);
        }
    }

    pub(super) fn handle_result(
        &mut self,
        from: Incarnation,
        slot: Slot,
        number: u64,
        outcome: Outcome,
        context: &mut Context<'_>,
    ) {
        let reply = match outcome {
            Outcome::Published { position, replicas: copies } => {
                Reply::Published { position, copies }
            }
            Outcome::Changed { replicas: copies } => Reply::Changed { copies },
            // The copy at another node might write. After a retry, the owner responds when its replicas have the reply.
            Outcome::Unchanged(_)
                if self.was_rerouted(slot, number)
                    && !is_disabled(Rule::EarlyReplyNeedsOneCopy) =>
            {
                if self.owner(slot) == Some(from) {
                    self.send_to(from, slot, OperationsToSend::Only(number), context);
                }
                return;
            }
            Outcome::Values(reply) | Outcome::Unchanged(reply) => Reply::Values(reply),
            Outcome::Failed(code) => Reply::Failed(code),
            Outcome::Expected(expected) => {
                if self.rewind(slot, expected, from, context.now) {
                    // Retry all pending operations. Those that were answered have already left the queue.
                    self.retry(from, slot, OperationsToSend::From(0), context);
                }
                return;
            }
            Outcome::NotOwner(owner) => {
                // Ignore a stale refusal from a previous owner: the first refusal already rerouted all operations.
                if self.owner(slot) != Some(from) {
                    return;
                }
                return match context.redirect(slot, from, owner) {
                    Some(owner) => self.send_to(owner, slot, OperationsToSend::From(0), context),
                    None => self.retry_in(slot, NOT_OWNER_BACKOFF_MS, context.now),
                };
            }
        };
        if let Some(pending) = self.complete(slot, number, context.now) {
            match reply {
                // One node has refused the operation, but another one may apply it.
                Reply::Failed(_) if pending.was_rerouted => {
                    context.fail(pending.request, ErrorCode::Internal)
                }
                reply => context.reply(pending.request, reply),
            }
        }
    }

    /// Resends pending operations whose owner has changed, or whose owner is the `reconnected` node, which has a new
    /// link.
    pub(super) fn reroute(&mut self, reconnected: Option<Incarnation>, context: &mut Context<'_>) {
        for slot in self.slots() {
            if let Some(owner) = context.preferred_owner(slot)
                && (self.owner(slot) != Some(owner) || reconnected == Some(owner))
            {
                self.retry(owner, slot, OperationsToSend::From(0), context);
            }
        }
    }

    /// Fails the operations that have timed out, and retries those that are unanswered.
    pub(super) fn tick(&mut self, context: &mut Context<'_>) {
        for pending in self.expire(context.now) {
            context.fail(pending.request, ErrorCode::Internal);
        }
        for (slot, range) in self.due_retries(context.now) {
            if let Some(owner) = context.preferred_owner(slot) {
                self.retry(owner, slot, range, context);
            }
        }
    }
}
