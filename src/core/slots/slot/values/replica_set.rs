//! The changes of values that the replication protocol asks for on the way to a confirmed replica set.
use super::OwnedValues;
use crate::mutant::{Rule, is_disabled};
use crate::slot::node_state::SlotContext;
use orbweb_protocol::peer::{Change, Lane, ValuesSnapshot};

/// After this long without a commit, the replicas' disks must learn of another one before the next write.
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
            for (requester, result) in std::mem::take(&mut self.0.state.value_writes.held_results) {
                cx.out.send(requester, Lane::Data, result);
            }
        }
    }

    /// Makes the first write after a pause wait for another empty change.
    ///
    /// A replica's disk that is restored from a snapshot seems complete, so the next owner may continue from it. If the
    /// other disks knew no commit since that snapshot, they would lose an acknowledged write as an uncommitted one.
    pub(super) fn reconfirm_after_pause(&mut self, cx: &SlotContext<'_>) {
        if !cx.node.disk.syncs_changes() || is_disabled(Rule::ConfirmAfterPause) {
            return;
        }

        // The result of a script is prepared for the next index of the log.
        let has_paused = cx.now.since(self.0.state.value_writes.committed_at) >= CONFIRM_AFTER_MS;
        if has_paused && self.0.state.script.is_none() {
            self.0.owner.require_confirmation();
        }
    }
}
