//! Removes the publications from a channel's history, for the server API. The stream keeps its last position.
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use crate::slot::outcomes::{OperationStatus, SequencedOperation};
use crate::slot::owned::OwnedSlot;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::peer::{Change, Outcome};

impl OwnedSlot<'_> {
    /// Removes the publications that are currently in a channel's history. A retry only gets the result.
    /// `ttl_ms` is the history's TTL. `None`: the sender gets the result once the change is committed.
    pub(super) fn remove_history(
        &mut self,
        SequencedOperation { id, status, .. }: SequencedOperation,
        channel: Channel,
        ttl_ms: u64,
        cx: &mut SlotContext<'_>,
    ) -> Option<Outcome> {
        if status.is_retry() {
            cx.node.app.counters.duplicate_operations += 1;
            // This is also correct after a change of owner: a snapshot carries an operation's number after all of its
            // effects.
            let is_applied = status == OperationStatus::Applied;
            return self.previous_outcome(id, is_applied, id, cx.node).outcome();
        }
        // The publications to remove may exist only on missing nodes, and no live node knows their positions.
        if self.owner.may_miss_data(cx.now) {
            return Some(Outcome::Failed(ErrorCode::Internal));
        }
        if cx.node.may_have_lost_unsynced(ttl_ms, cx.now) && !is_disabled(Rule::RemovalNeedsDisks) {
            return Some(Outcome::Failed(ErrorCode::NoReplica));
        }
        if !self.owner.accepts_changes() {
            return Some(Outcome::Failed(ErrorCode::TooManyRequests));
        }

        let removal = self.open_data(cx.node).removable(&channel, ttl_ms);

        let change = Change::Remove { channel, removal, operation: id };
        self.propose(change, cx).operations.push(id);
        None
    }
}
