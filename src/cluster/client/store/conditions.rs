//! Tracks the layout of the cluster, and whether this node has been unable to serve values for long. The store then fails
//! fast, so that callers know that their requests didn't run. A request that was sent would time out with an unknown
//! outcome.
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use orbweb_members::serving::DEGRADED_AFTER_MS;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::link::PROTOCOL_MIN;
use orbweb_protocol::time::{Millis, OWNER_TIMEOUT_MS};
use orbweb_protocol::value::{ClusterLayout, KeySpace};
use orbweb_runtime::metrics::Counter;
use orbweb_runtime::tasks::lock;

const _: () =
    assert!(DEGRADED_AFTER_MS < OWNER_TIMEOUT_MS, "a node turns degraded before requests time out");

/// The conditions of the cluster that decide which requests the store sends.
#[derive(Debug, Default)]
pub struct ClusterConditions {
    unavailable_since: Mutex<Option<Millis>>,
    /// How long this node has been unable to serve; `None` while it can.
    outage: watch::Sender<Option<Duration>>,
    /// Set after a long outage, and while a member has an unsupported protocol version.
    refuses_requests: AtomicBool,
    /// The latest layout that this node knows.
    layout: watch::Sender<Option<Arc<ClusterLayout>>>,
    /// How often it has changed.
    layout_changes: AtomicU64,
    /// One bit for each database whose keys it is moving.
    converting: AtomicU16,
    /// [`StoreStats::cross_slot`] at its last change.
    cross_slot_before: AtomicU64,
    /// The metrics of work over several slots.
    pub stats: Arc<StoreStats>,
}

orbweb_runtime::metrics! {
    /// The metrics of requests that depend on the layout, or that reach a limit.
    #[derive(Debug, Default)]
    pub struct StoreStats {
        /// Scripts and moves over several slots, which aren't atomic. Above 0: see orbweb doctor
        "orbweb_redis_cross_slot" => pub cross_slot: Counter,
        /// Writes to several slots that have failed after the first. Any: see the log event redis.partial_write
        "orbweb_redis_partial_writes" => pub partial_writes: Counter,
        /// Scripts that were aborted at a limit. Any: see the log event redis.script_limit
        "orbweb_redis_script_limits" => pub script_limits: Counter,
    }
}

impl ClusterConditions {
    /// Updates the conditions from the cluster state of the node `me`. Call this several times a second.
    pub fn observe(&self, me: Incarnation, cluster_state: &ClusterState, now: Millis) {
        // A node outside the view is joining or draining, and forwards its requests to the owners.
        let may_serve = cluster_state.serving.is_allowed() && cluster_state.has_quorum;
        let is_unavailable = !may_serve && cluster_state.view.contains(me);
        let unavailable_since = &mut *lock(&self.unavailable_since);
        *unavailable_since = is_unavailable.then(|| unavailable_since.unwrap_or(now));
        let is_long_ago = |time| now.since(time) >= OWNER_TIMEOUT_MS;
        let is_long = unavailable_since.is_some_and(is_long_ago);

        // The owners would accept a layout from this node that the old member doesn't follow. 0 is an unknown version.
        let has_old_member = (1..PROTOCOL_MIN).contains(&cluster_state.protocol_version);
        self.refuses_requests.store(is_long || has_old_member, Ordering::Relaxed);

        // This comes last, so that a request that has waited isn't refused.
        self.outage
            .send_replace(unavailable_since.map(|since| Duration::from_millis(now.since(since))));
    }

    pub(super) fn has_outage(&self, limit: Duration) -> bool {
        self.outage.borrow().is_some_and(|outage| outage < limit)
    }

    pub(super) async fn wait_out_outage(&self, limit: Duration) {
        // The sender lives as long as `self`, so the wait can't fail.
        _ = self
            .outage
            .subscribe()
            .wait_for(|outage| outage.is_none_or(|outage| outage >= limit))
            .await;
    }

    /// Uses a layout from now on, unless a later one is known.
    pub fn adopt_layout(&self, layout: ClusterLayout) {
        self.layout.send_if_modified(|known| {
            let is_later = known.as_ref().is_none_or(|known| layout.supersedes(known));
            if is_later {
                let (sharded, converting) = (layout.current.sharded(), layout.previous.is_some());
                let groups: Vec<_> = layout.current.groups().configured().collect();
                tracing::info!(?sharded, ?groups, converting, "values.layout");
                let databases = (0..KeySpace::DATABASES).filter(|it| layout.is_converting(*it));
                self.converting.store(databases.map(|it| 1 << it).sum(), Ordering::SeqCst);
                self.layout_changes.fetch_add(1, Ordering::SeqCst);
                self.cross_slot_before.store(self.stats.cross_slot.get(), Ordering::Relaxed);
                *known = Some(Arc::new(layout));
            }
            is_later
        });
    }

    /// The scripts and moves over several slots since the layout has last changed.
    pub fn cross_slot_in_layout(&self) -> u64 {
        self.stats.cross_slot.get().saturating_sub(self.cross_slot_before.load(Ordering::Relaxed))
    }

    /// The layout that this node knows, and its changes.
    pub fn watch_layout(&self) -> watch::Receiver<Option<Arc<ClusterLayout>>> {
        self.layout.subscribe()
    }

    /// The latest layout that this node knows.
    pub fn layout(&self) -> Option<Arc<ClusterLayout>> {
        self.layout.borrow().clone()
    }

    pub(super) fn layout_changes(&self) -> u64 {
        self.layout_changes.load(Ordering::SeqCst)
    }

    pub(super) fn converting_databases(&self) -> u16 {
        self.converting.load(Ordering::SeqCst)
    }

    /// Whether this node has been unable to serve for longer than the request timeout, or a member is too old.
    pub(super) fn refuses_requests(&self) -> bool {
        self.refuses_requests.load(Ordering::Relaxed)
    }
}
