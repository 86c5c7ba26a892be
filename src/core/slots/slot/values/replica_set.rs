//! The changes of values that the replication protocol asks for on the way to a confirmed replica set.
use super::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use orbweb_protocol::peer::{Change, ValuesSnapshot};

/// After this long without a commit, the replicas' disks must learn of another one before a write is acknowledged.
const CONFIRM_AFTER_MS: u64 = 1_000;

impl OwnedValues<'_, '_> {
    /// Starts or continues the version vector of the values under this owner's epoch.
    pub(in crate::slot) fn propose_takeover(&mut self, cx: &mut SlotContext<'_>) {
        let change = Change::TakeOverValues {
            epoch: self.0.next_stamp().epoch,
            base: self.table().fingerprint(),
        };
        self.0.propose(change, cx);
    }

    pub(in crate::slot) fn propose_confirmation(&mut self, cx: &mut SlotContext<'_>) {
        self.propose(ValuesSnapshot::new(self.0.next_stamp().epoch), Vec::new(), 0, cx);
    }

    /// Sends the results that have waited for the confirmation of the set, or starts that.
    pub(in crate::slot) fn release_held_results(&mut self, cx: &mut SlotContext<'_>) {
        if !self.0.state.value_writes.held_results.is_empty() && self.0.protocol().confirm_set(cx) {
            for result in std::mem::take(&mut self.0.state.value_writes.held_results) {
                result.send(cx.out);
            }
        }
    }

    /// Whether the result of a write that is proposed now must wait for the commit of another, empty change.
    ///
    /// A replica's disk that is restored from a snapshot seems complete, so the next owner may continue from it. If the
    /// other disks knew no commit since that snapshot, they would lose an acknowledged write as an uncommitted one.
    pub(super) fn follows_pause(&self, cx: &SlotContext<'_>) -> bool {
        cx.now.since(self.0.state.value_writes.committed_at) >= CONFIRM_AFTER_MS
            && cx.node.disk.is_always_complete()
            && cx.node.cluster.required_replicas() > 1
            && !is_disabled(Rule::ConfirmAfterPause)
    }
}
