//! Acknowledges publications and changes of users. Subscribers get these at their commit, but the writer's result waits
//! until one disk has the change: that of the node which responds.
use super::node_state::SlotContext;
use super::results::{OperationResult, UnsyncedResult};
use crate::mutant::{Rule, is_disabled};
use orbweb_replication::SyncedBatch;

/// Sends the result once this node's disk has what this node has of the slot now. A power loss of all nodes would
/// otherwise take a change that was acknowledged.
pub(super) fn send_when_synced(result: OperationResult, cx: &mut SlotContext<'_>) {
    if is_disabled(Rule::SyncBeforeResult) {
        return result.send(cx.out);
    }

    let node = &mut *cx.node;
    let slot = result.slot;
    let unsynced = UnsyncedResult::new(result, &node.cluster);
    if let Some(unsynced) = node.app.unsynced_results.hold(slot, unsynced, &mut node.disk) {
        unsynced.result.send(cx.out);
    }
}

/// Sends the results that have waited for a batch.
pub(super) fn release_results(batch: &SyncedBatch, cx: &mut SlotContext<'_>) {
    for unsynced in cx.node.app.unsynced_results.release(batch) {
        unsynced.synced(&cx.node.cluster).send(cx.out);
    }
}
