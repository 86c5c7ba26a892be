//! Transient publications: those with an idempotency key that skip their channel's history. The owner logs only the
//! key, and delivers the publication when the key is committed: once, and after all earlier publications. If the slot
//! moves before that, the old owner delivers it at once. After a network partition, the new owner may not know the key,
//! and the publication is then delivered twice. If the owner dies at that moment, subscribers may miss it.
use std::sync::Arc;

use super::operations::DedupResult;
use crate::mutant::{Rule, is_disabled};
use crate::slot::headroom::NewData;
use crate::slot::node_state::{NodeState, SlotContext};
use crate::slot::outcomes::{OperationStatus, SequencedOperation};
use crate::slot::owned::OwnedSlot;
use crate::slot::waiters::Waiters;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::{Message, OperationId};
use orbweb_protocol::peer::{Change, Outcome};

impl OwnedSlot<'_> {
    /// Returns the outcome of `first`, which has no position in a stream, for its duplicate `retry`. `is_applied`:
    /// `first` is known to be applied. Otherwise an earlier owner may have refused it, so the outcome is an error.
    pub(super) fn previous_outcome(
        &mut self,
        first: OperationId,
        is_applied: bool,
        retry: OperationId,
        node: &NodeState,
    ) -> DedupResult {
        let waiting = self.find_by_waiter(first);
        if let Some(waiting) = waiting {
            return match waiting.add_operation(retry) {
                true => DedupResult::Pending,
                false => DedupResult::Done(Outcome::NotOwner(None)),
            };
        }
        if !is_applied {
            return DedupResult::Done(Outcome::Failed(ErrorCode::Internal));
        }
        let replicas = self.owner.committed_replicas();
        // If it has lost replicas since, the sender retries until there are new ones.
        DedupResult::Done(match self.owner.has_required_replicas(node) {
            true => Outcome::Changed { replicas },
            false => Outcome::NotOwner(None),
        })
    }

    /// Delivers a publication, unless its key was used before. `None`: the sender gets the result once the key is
    /// committed.
    pub(super) fn publish_transient(
        &mut self,
        SequencedOperation { id, status, .. }: SequencedOperation,
        channel: Channel,
        key: Arc<str>,
        message: Arc<Message>,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        let data = self.open_data(cx.node);
        let duplicate = match data.operation_of_key(&channel, &key, cx.now) {
            Some(first) => self.deduplicate(&channel, first, id, cx),
            None if status.is_retry() => {
                let is_applied = status == OperationStatus::Applied;
                self.previous_outcome(id, is_applied, id, cx.node).into_published()
            }
            None => DedupResult::New,
        };
        if !matches!(duplicate, DedupResult::New) {
            cx.node.app.counters.duplicate_operations += 1;
            return duplicate.outcome();
        }
        if let Some(code) = self.check_key_capacity(NewData::Publication, cx.node) {
            return Some(Outcome::Failed(code));
        }
        let waiters = self.propose_key(channel, key, id, cx);
        waiters.operations.push(id);
        waiters.transient = Some(message);
        let log = self.log_or_open(cx);
        log.suspend_early_delivery(log.last());
        None
    }

    /// Logs the idempotency key of a publication that no stream stores.
    pub(crate) fn propose_key(
        &mut self,
        channel: Channel,
        key: Arc<str>,
        operation: OperationId,
        cx: &mut SlotContext<'_>,
    ) -> &mut Waiters {
        let range = Some(self.next_range()).filter(|_| !is_disabled(Rule::KeysAreCompared));
        self.propose(Change::IdempotencyKey { channel, key, operation, range }, cx)
    }

    /// Returns the error for a publication with a new idempotency key, or `None` if there is capacity.
    pub(crate) fn check_key_capacity(
        &mut self,
        new: NewData,
        node: &mut NodeState,
    ) -> Option<ErrorCode> {
        let full = !self.open_data(node).idempotency_keys().has_capacity();
        let full = full.then_some(ErrorCode::TooManyRequests);
        full.or_else(|| self.check_capacity(new, node))
    }
}
