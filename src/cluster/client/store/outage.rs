//! Tracks how long this node has been unable to serve. After a while the store fails fast, so that callers know that
//! their requests didn't run. A request that was sent would time out with an unknown outcome.
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use orbweb_ownership::serving::DEGRADED_AFTER_MS;
use orbweb_ownership::state::ClusterState;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS};
use orbweb_runtime::tasks::lock;

const _: () =
    assert!(DEGRADED_AFTER_MS < OWNER_TIMEOUT_MS, "a node turns degraded before requests time out");

/// Tracks the current period, if any, in which this node may not serve.
#[derive(Debug, Default)]
pub struct Outage {
    since: Mutex<Option<Millis>>,
    is_prolonged: AtomicBool,
}

impl Outage {
    /// Updates the tracker with the cluster state of the node `me`. Call this several times a second.
    pub fn observe(&self, me: Incarnation, cluster_state: &ClusterState, now: Millis) {
        // A node outside the view is joining or draining, and forwards its requests to the owners.
        let is_unavailable = !cluster_state.serving.is_allowed() && cluster_state.view.contains(me);
        let mut since = lock(&self.since);
        *since = is_unavailable.then(|| since.unwrap_or(now));
        let is_prolonged = since.is_some_and(|since| now.since(since) >= OWNER_TIMEOUT_MS);
        self.is_prolonged.store(is_prolonged, Ordering::Relaxed);
    }

    /// Whether the outage has lasted longer than the request timeout.
    pub(super) fn is_prolonged(&self) -> bool {
        self.is_prolonged.load(Ordering::Relaxed)
    }
}
