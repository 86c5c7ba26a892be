//! What the store knows about the cluster.
//!
//! - Whether this node has been unable to serve for long. The store then fails fast, so that callers know that their
//!   requests didn't run. A request that was sent would time out with an unknown outcome.
//! - Whether the cluster has nodes of release 0.3, which know neither collections nor key groups.
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use orbweb_ownership::serving::DEGRADED_AFTER_MS;
use orbweb_ownership::state::ClusterState;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS};
use orbweb_runtime::tasks::lock;

const _: () =
    assert!(DEGRADED_AFTER_MS < OWNER_TIMEOUT_MS, "a node turns degraded before requests time out");

/// The conditions of the cluster that decide which requests the store sends.
#[derive(Debug, Default)]
pub struct ClusterConditions {
    times: Mutex<Times>,
    has_long_outage: AtomicBool,
    has_older_nodes: AtomicBool,
    has_just_upgraded: AtomicBool,
}

#[derive(Debug, Default)]
struct Times {
    unavailable_since: Option<Millis>,
    older_node_seen_at: Option<Millis>,
}

impl ClusterConditions {
    /// Updates the conditions from the cluster state of the node `me`. Call this several times a second.
    pub fn observe(&self, me: Incarnation, cluster_state: &ClusterState, now: Millis) {
        // A node outside the view is joining or draining, and forwards its requests to the owners.
        let is_unavailable = !cluster_state.serving.is_allowed() && cluster_state.view.contains(me);
        let has_older_nodes = cluster_state.has_older_nodes;
        let Times { unavailable_since, older_node_seen_at } = &mut *lock(&self.times);
        *unavailable_since = is_unavailable.then(|| unavailable_since.unwrap_or(now));
        *older_node_seen_at = has_older_nodes.then_some(now).or(*older_node_seen_at);
        let is_long_ago = |time| now.since(time) >= OWNER_TIMEOUT_MS;
        let has_just_upgraded = !has_older_nodes && !older_node_seen_at.is_none_or(is_long_ago);
        self.has_long_outage.store(unavailable_since.is_some_and(is_long_ago), Ordering::Relaxed);
        self.has_just_upgraded.store(has_just_upgraded, Ordering::Relaxed);
        self.has_older_nodes.store(has_older_nodes, Ordering::Relaxed);
    }

    /// Whether this node has been unable to serve for longer than the request timeout.
    pub(super) fn has_long_outage(&self) -> bool {
        self.has_long_outage.load(Ordering::Relaxed)
    }

    pub(super) fn has_older_nodes(&self) -> bool {
        self.has_older_nodes.load(Ordering::Relaxed)
    }

    /// Whether the last older node has left so recently that other nodes may not know it yet.
    pub(super) fn has_just_upgraded(&self) -> bool {
        self.has_just_upgraded.load(Ordering::Relaxed)
    }
}
