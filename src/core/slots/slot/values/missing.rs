//! Requests for a slot whose latest values may be on missing nodes. They wait at first, and are then refused: "absent"
//! would be a guess.
use super::OwnedValues;
use crate::slot::node_state::SlotContext;
use orbweb_members::quorum::DIALERS_WAIT_MS;
use orbweb_protocol::time::OWNER_TIMEOUT_MS;
use orbweb_replication::Recovery;

/// For this long after a failover, requests wait for the replicas. They have waited for the failover, too, and a
/// refusal must come before their timeout, whose outcome is unknown.
const PARK_MS: u64 = OWNER_TIMEOUT_MS / 2;
/// For this long, requests wait for a quorum. A new node founds its cluster sooner.
const QUORUM_WAIT_MS: u64 = DIALERS_WAIT_MS + 500;
const _: () = assert!(QUORUM_WAIT_MS < OWNER_TIMEOUT_MS, "a refusal comes before the timeout");

impl OwnedValues<'_, '_> {
    /// Whether the owner doesn't know enough to answer for any key.
    pub(super) fn may_be_stale(&self, cx: &SlotContext<'_>) -> bool {
        self.0.owner.may_miss_registered_data(cx.node, cx.now)
    }

    /// Whether a request that the owner can't answer is refused at once, and no longer waits.
    pub(super) fn is_refusing(&mut self, cx: &mut SlotContext<'_>) -> bool {
        cx.node.use_replica_sets();
        let unchanged_ms = cx.node.ms_since_quorum_change(cx.now);
        if !cx.node.cluster.has_quorum {
            self.0.protocol().wait_for_quorum(cx.node);
            return unchanged_ms >= QUORUM_WAIT_MS;
        }

        let waited_ms = cx.now.since(self.0.owner.won_at()).min(unchanged_ms);
        self.0.owner.recovery() != Recovery::Missing || waited_ms >= PARK_MS
    }
}
