//! Operations that change nothing, such as a pop from an empty list. Their reply is logged, so that a retry at the next
//! owner gets the same one. But the log commits in order, and the writes before the reply may wait for a slow disk. So if
//! an operation has read only committed keys, the owner answers it *early*, like a query: under a lease, before the commit.
//!
//! Until the commit, no other node knows that the operation has run, and a copy of it might write there. So its requester
//! accepts an early reply only if it has sent no such copy.
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::message::OperationId;
use orbweb_protocol::peer::Outcome;
use orbweb_protocol::value::{ScriptResult, ValueKey, ValueReply, ValueRequest};
use orbweb_replication::{CommitRule, UNCOMMITTED_MAX};

use super::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use crate::slot::results::OperationResult;

impl OwnedValues<'_, '_> {
    /// Whether a request that is no script can have read only committed data.
    pub(super) fn reads_committed(&self, request: &ValueRequest) -> bool {
        matches!(request, ValueRequest::Run(_) | ValueRequest::Batch(_))
            && self.are_committed(request.keys())
    }

    /// Whether a script has written nothing, and has read only committed data. A script that has failed has no guards.
    pub(super) fn script_reads_committed(&self, script: &ScriptResult) -> bool {
        let transaction = &script.transaction;
        transaction.steps.is_empty()
            && !transaction.guards.is_empty()
            && self.are_committed(transaction.keys())
    }

    /// The empty name stands for all keys of a database.
    fn are_committed<'a>(&self, mut keys: impl Iterator<Item = &'a ValueKey>) -> bool {
        keys.all(|key| !key.name().is_empty() && self.table().is_committed(key))
            || is_disabled(Rule::EarlyReplyReadsCommitted)
    }

    /// Logs the reply of an operation that has changed nothing, and sends it early if it `reads_committed` data.
    pub(super) fn answer_unchanged(
        &mut self,
        id: OperationId,
        lowest: u64,
        reply: ValueReply,
        reads_committed: bool,
        cx: &mut SlotContext<'_>,
    ) -> Result<(), ErrorCode> {
        let queued = self.0.owner.log().map_or(0, |log| log.last() - log.committed());
        // This depends on the layout, which is no key of the request.
        let is_early = queued > 0 && reads_committed && reply != ValueReply::Misplaced;

        // Replies must leave room in the log for the deletions that free a full disk.
        let can_finish = queued == 0 || is_early && queued < UNCOMMITTED_MAX as u64 / 2;
        if cx.node.disk.has_failed() && !can_finish {
            return Err(ErrorCode::NoDisk);
        }

        self.propose_lone_reply(id, reply, lowest, cx);
        if is_early {
            self.0.state.value_writes.early_replies.push_back((id, cx.now));
            self.send_early_replies(cx);
        }
        Ok(())
    }

    /// Sends the early replies that a lease covers, and requests one for the others.
    pub(in crate::slot) fn send_early_replies(&mut self, cx: &mut SlotContext<'_>) {
        while let Some(&(id, executed_at)) = self.0.state.value_writes.early_replies.front() {
            // Its commit may have come first.
            if self.0.find_by_waiter(id).is_some() {
                let rule = CommitRule::RegisteredSet;
                if !self.0.owner.ensure_lease(rule, self.0.id, executed_at, cx) {
                    return;
                }
                self.send_early_reply(id, cx);
            }
            self.0.state.value_writes.early_replies.pop_front();
        }
    }

    fn send_early_reply(&mut self, id: OperationId, cx: &mut SlotContext<'_>) {
        let Some(reply) = self.table().replies().get(id).cloned() else { return };
        if let Some(waiters) = self.0.find_by_waiter(id) {
            waiters.operations.retain(|it| *it != id);
        }

        // This node may lose the uncommitted reply with the slot, win the slot again, and then get a late duplicate.
        cx.node.app.refusals.record(self.0.id, id, ErrorCode::Internal);
        let outcome = Outcome::Unchanged(reply);
        OperationResult { slot: self.0.id, operation: id, outcome }.send(cx.out);
    }
}
