//! The owner applies each operation once, in the order of its requester's sequence numbers. It logs the operation, and
//! responds when it is committed. A duplicate gets its result from the stored data.
use std::sync::Arc;

use crate::data::slot_data::NewPublication;
use crate::mutant::{Rule, is_disabled};
use crate::slot::acknowledgement::send_when_synced;
use crate::slot::headroom::NewData;
use crate::slot::node_state::SlotContext;
use crate::slot::outcomes::{OperationStatus, SequencedOperation};
use crate::slot::owned::OwnedSlot;
use crate::slot::results::OperationResult;
use crate::slot::values::OwnedValues;
use orbweb_protocol::channel::{Channel, ChannelOptions};
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::{Message, OperationId};
use orbweb_protocol::peer::{Operation, OperationBody, Outcome};
use orbweb_streams::stream::Stream;

/// The result of checking whether an operation is a duplicate.
pub(super) enum DedupResult {
    /// The operation has this outcome.
    Done(Outcome),
    /// The sender gets the result once the original is committed.
    Pending,
    /// The operation was not applied before, and must be applied.
    New,
}

impl DedupResult {
    /// The outcome, if it is already known.
    pub(super) fn outcome(self) -> Option<Outcome> {
        match self {
            Self::Done(outcome) => Some(outcome),
            Self::Pending | Self::New => None,
        }
    }

    /// Converts the outcome of a change into that of a publication without a position.
    pub(super) fn into_published(self) -> Self {
        match self {
            Self::Done(Outcome::Changed { replicas }) => {
                Self::Done(Outcome::Published { position: None, replicas })
            }
            other => other,
        }
    }
}

impl OwnedSlot<'_> {
    pub(super) fn handle_operation(
        &mut self,
        requester: Incarnation,
        operation: Operation,
        cx: &mut SlotContext<'_>,
    ) {
        let id = OperationId { requester, number: operation.number };
        let Some(outcome) = self.apply_in_order(requester, operation, cx) else { return };

        // A retry may find its change committed, but not on a disk yet.
        let is_done = matches!(outcome, Outcome::Published { .. } | Outcome::Changed { .. });
        let result = OperationResult { slot: self.id, operation: id, outcome };
        if is_done {
            send_when_synced(result, cx);
        } else {
            result.send(cx.out);
        }
    }

    /// Applies an operation if it is the next in sequence. `None`: the sender gets the result once the change is
    /// committed.
    fn apply_in_order(
        &mut self,
        requester: Incarnation,
        operation: Operation,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let status = match self.classify(requester, &operation, cx) {
            OperationStatus::OutOfOrder(expected) => return Some(Outcome::Expected(expected)),
            OperationStatus::Refused(code) => return Some(Outcome::Failed(code)),
            status => status,
        };

        let Operation { lowest_pending: lowest, number, channel, options, body, .. } = operation;
        let id = OperationId { requester, number };
        let (is_retry, ttl_ms) = (status.is_retry(), options.history_ttl_ms);
        let sequenced = SequencedOperation { id, lowest, status };
        let outcome = match body {
            OperationBody::Publish { message, key } => {
                return self.publish(sequenced, channel, options, key, message, cx);
            }
            OperationBody::User(change) | OperationBody::ClientAttribute(change)
                if is_retry
                    && self
                        .data()
                        .and_then(|it| it.user(&channel))
                        .is_some_and(|it| it.may_have_overwritten(&change)) =>
            {
                return Some(Outcome::Failed(ErrorCode::Internal));
            }
            OperationBody::ClientAttribute(change)
                if !is_retry
                    && let Some(code) = self
                        .data()
                        .and_then(|it| it.user(&channel)?.check_client_limits(&change)) =>
            {
                Some(Outcome::Failed(code))
            }
            OperationBody::User(change) | OperationBody::ClientAttribute(change) => {
                self.change_user(sequenced, channel, ttl_ms, change, cx)
            }
            OperationBody::Values(_) if sequenced.status == OperationStatus::Unknown => {
                return Some(Outcome::Failed(ErrorCode::Internal));
            }
            OperationBody::Values(operation) => {
                OwnedValues(self).apply(sequenced, &operation.request, cx)
            }
            OperationBody::Restore(restore) => {
                return self.restore(sequenced, channel, options, *restore, cx);
            }
            OperationBody::RemoveHistory => self.remove_history(sequenced, channel, ttl_ms, cx),
            OperationBody::PublishTransient { message, key } => {
                let data = self.open_data(cx.node);
                let is_duplicate = data.operation_of_key(&channel, &key, cx.now).is_some();
                let outcome = self.publish_transient(sequenced, channel, key, message, cx);
                let is_decided = match outcome {
                    Some(Outcome::Failed(_)) => true,
                    Some(Outcome::NotOwner(None)) => is_duplicate,
                    _ => false,
                };
                self.record_outcome(id, outcome.as_ref(), cx);
                // As with a stored publication, the operations after it needn't be resent.
                if is_decided && self.owner.log().is_some() {
                    self.decisions(cx).mark_decided(id);
                }
                return outcome;
            }
        };
        self.record_outcome(id, outcome.as_ref(), cx);
        outcome
    }

    /// Publishes to a channel that stores publications, or at least their idempotency keys.
    fn publish(
        &mut self,
        SequencedOperation { id, status, .. }: SequencedOperation,
        channel: Channel,
        options: ChannelOptions,
        key: Option<Arc<str>>,
        message: Arc<Message>,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let data = self.open_data(cx.node);
        let first_with_key =
            key.as_ref().and_then(|key| data.operation_of_key(&channel, key, cx.now));
        // A known key also proves that the operation was applied, not refused.
        let is_applied = first_with_key.is_some()
            || matches!(status, OperationStatus::Applied | OperationStatus::Unchanged);
        let is_retry = status.is_retry();
        // Check the idempotency key first: such a duplicate has its own sequence number, which no replication log
        // contains.
        for first in first_with_key.into_iter().chain(is_retry.then_some(id)) {
            let duplicate = self.deduplicate(&channel, first, id, cx);
            cx.node.app.counters.duplicate_operations +=
                u64::from(!matches!(duplicate, DedupResult::New));
            let is_decided = match &duplicate {
                // An earlier owner may have refused it, and applied later ones.
                DedupResult::Done(Outcome::Published { position: None, .. }) if !is_applied => {
                    return Some(Outcome::Failed(ErrorCode::Internal));
                }
                DedupResult::Done(Outcome::Published { .. }) | DedupResult::Pending => true,
                // The key identifies its retry. Until then, it needn't block the operations after it.
                DedupResult::Done(Outcome::NotOwner(None)) => first_with_key.is_some(),
                DedupResult::Done(_) | DedupResult::New => false,
            };
            if is_decided && self.owner.log().is_some() {
                self.decisions(cx).mark_decided(id);
            }
            if !matches!(duplicate, DedupResult::New) {
                return duplicate.outcome();
            }
        }
        let refusal = match key.is_some() && first_with_key.is_none() {
            true => self.check_key_capacity(NewData::Publication, cx.node),
            false => self.check_capacity(NewData::Publication, cx.node),
        };
        let unknown = self.may_be_in_beginning(&channel, &message).then_some(ErrorCode::Internal);
        let refusal = unknown.or(refusal);
        if let Some(code) = refusal.or_else(|| self.check_waiting_capacity(&channel, cx.node)) {
            let decisions = self.decisions(cx);
            decisions.mark_decided(id);
            decisions.refuse(id, code);
            return Some(Outcome::Failed(code));
        }
        // Its requester has given up on it while it was parked, or an owner has refused it and forgotten that.
        let stream = self.data().filter(|_| is_retry).and_then(|data| data.stream(&channel));
        if stream.is_some_and(|it| it.has_later_operation(id)) && !is_disabled(Rule::NoLateAppend) {
            return Some(Outcome::Failed(ErrorCode::Internal));
        }

        let options = self.retain_unreported(&channel, options, cx);
        let creates_event = cx.node.app.webhook_filter.includes_publications(&channel);
        let new = NewPublication::new(channel, options, id, message);
        self.propose_publication(NewPublication { key, creates_event, ..new }, cx)
            .operations
            .push(id);
        self.decisions(cx).mark_decided(id);
        None
    }

    /// Records the outcome of an operation that appends nothing to a stream.
    fn record_outcome(
        &mut self,
        id: OperationId,
        outcome: Option<&Outcome>,
        cx: &mut SlotContext<'_>,
    ) {
        match outcome {
            // The requester's next operation isn't applied until the requester knows of the refusal. Otherwise another
            // owner would assume that the refused one was applied.
            Some(Outcome::Failed(code)) => {
                self.decisions(cx).refuse(id, *code);
            }
            None
            | Some(Outcome::Changed { .. } | Outcome::Published { .. } | Outcome::Values(_)) => {
                self.decisions(cx).mark_decided(id);
            }
            Some(_) => {}
        }
    }

    /// Returns the outcome of `first`, as far as it is known here, for its duplicate `retry`. Success is reported only
    /// while enough nodes store the publication.
    pub(super) fn deduplicate(
        &mut self,
        channel: &Channel,
        first: OperationId,
        retry: OperationId,
        cx: &mut SlotContext<'_>,
    ) -> DedupResult {
        if self.data().is_some_and(|data| data.idempotency_keys().is_key_only(channel, first)) {
            return self.previous_outcome(first, true, retry, cx.node).into_published();
        }
        let replicas = self.owner.committed_replicas();
        let has_enough_replicas = self.owner.has_required_replicas(cx.node);
        let stream = self.data().and_then(|data| data.stream(channel));
        let position = stream.and_then(|stream| stream.find(first));
        let committed = stream.map_or(0, |stream| stream.committed().offset);
        let has_evicted = stream.is_some_and(Stream::has_dropped);
        // A pulled snapshot may have marked it as committed before this node's replication log does. The number of
        // replicas is then unknown.
        let is_uncommitted =
            position.is_some_and(|position| self.find_uncommitted(position).is_some());
        match position {
            _ if is_disabled(Rule::DedupAfterReplication) => {
                DedupResult::Done(Outcome::Published { position, replicas })
            }
            Some(position)
                if position.offset <= committed && has_enough_replicas && !is_uncommitted =>
            {
                DedupResult::Done(Outcome::Published { position: Some(position), replicas })
            }
            Some(_) if !self.owner.accepts_changes() && !is_uncommitted => {
                DedupResult::Done(Outcome::Failed(ErrorCode::Internal))
            }
            Some(position) => {
                // It is uncommitted, or has lost replicas since. It is logged again if there is capacity, and
                // acknowledged once enough nodes store it.
                self.relog_publication(channel, position, cx);
                let waiting = self.find_uncommitted(position);
                match waiting.is_some_and(|it| it.waiters.add_operation(retry)) {
                    true => DedupResult::Pending,
                    false => DedupResult::Done(Outcome::NotOwner(None)),
                }
            }
            // A position is reported only while enough nodes know it. The sender retries soon.
            None if has_evicted && !has_enough_replicas => {
                DedupResult::Done(Outcome::NotOwner(None))
            }
            // It was committed, and the stream has evicted it since.
            None if has_evicted => {
                let position = self.data().and_then(|data| data.position_of(channel, first));
                DedupResult::Done(Outcome::Published { position, replicas })
            }
            None => DedupResult::New,
        }
    }
}
