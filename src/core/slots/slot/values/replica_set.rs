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
    pub(super) fn needs_confirmation(&self, cx: &SlotContext<'_>) -> bool {
        let precedes_confirmation = !self.0.owner.is_confirmed() && !self.confirms_after_pause();
        precedes_confirmation || self.follows_pause(cx)
    }

    /// Makes the results of writes wait for another empty change.
    pub(in crate::slot) fn confirm_again(&mut self) {
        if self.0.owner.is_confirmed() {
            self.0.state.value_writes.confirmed_set = Some(self.0.owner.set_chosen_at());
        }
        self.0.owner.require_confirmation();
    }

    /// Whether the current set was confirmed before. Operations then needn't wait for its next confirmation: only the
    /// results of writes do.
    pub(super) fn confirms_after_pause(&self) -> bool {
        self.0.state.value_writes.confirmed_set == Some(self.0.owner.set_chosen_at())
    }

    /// A replica's disk that is restored from a snapshot seems complete, so the next owner may continue from it. If the
    /// other disks knew no commit since that snapshot, they would lose an acknowledged write as an uncommitted one.
    fn follows_pause(&self, cx: &SlotContext<'_>) -> bool {
        cx.now.since(self.0.state.value_writes.committed_at) >= CONFIRM_AFTER_MS
            && cx.node.disk.is_always_complete()
            && cx.node.cluster.required_replicas() > 1
            && !is_disabled(Rule::ConfirmAfterPause)
    }
}
