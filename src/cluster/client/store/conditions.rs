//! Tracks which key groups the cluster uses, and whether this node has been unable to serve for long. The store then fails
//! fast, so that callers know that their requests didn't run. A request that was sent would time out with an unknown
//! outcome.
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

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
    unavailable_since: Mutex<Option<Millis>>,
    has_long_outage: AtomicBool,
    /// `usize::MAX` if this node lacks an active group.
    pending_groups: AtomicUsize,
}

impl ClusterConditions {
    /// Updates the conditions from the cluster state of the node `me`. Call this several times a second.
    pub fn observe(&self, me: Incarnation, cluster_state: &ClusterState, now: Millis) {
        // A node outside the view is joining or draining, and forwards its requests to the owners.
        let is_unavailable = !cluster_state.serving.is_allowed() && cluster_state.view.contains(me);
        let unavailable_since = &mut *lock(&self.unavailable_since);
        *unavailable_since = is_unavailable.then(|| unavailable_since.unwrap_or(now));
        let is_long_ago = |time| now.since(time) >= OWNER_TIMEOUT_MS;
        self.has_long_outage.store(unavailable_since.is_some_and(is_long_ago), Ordering::Relaxed);
    }

    /// Sets how many patterns at the end of `values.groups` other nodes still lack. `None` if this node lacks one that
    /// the cluster uses.
    pub fn set_pending_groups(&self, pending: Option<usize>) {
        self.pending_groups.store(pending.unwrap_or(usize::MAX), Ordering::Relaxed);
    }

    pub(super) fn pending_groups(&self) -> Option<usize> {
        Some(self.pending_groups.load(Ordering::Relaxed)).filter(|pending| *pending != usize::MAX)
    }

    /// Whether this node has been unable to serve for longer than the request timeout.
    pub(super) fn has_long_outage(&self) -> bool {
        self.has_long_outage.load(Ordering::Relaxed)
    }
}
