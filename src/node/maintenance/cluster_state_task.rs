//! Feeds membership changes to the state machines and the links, and logs when the node's serving state changes.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{mpsc, watch};

use super::lost_replicas::LostReplicas;
use super::missing_values::MissingValuesLog;
use super::replication_monitor::{Notice, ReplicationMonitor};
use crate::node::shared::SharedHandles;
use orbweb_client::mailbox::EngineSender;
use orbweb_client::store::ClusterConditions;
use orbweb_delivery::event::{Event, StateMachineStatus};
use orbweb_engine::LinkNotification;
use orbweb_members::state::ClusterState;
use orbweb_membership::{ClusterStateBuilder, Snapshot};
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::status::Serving;
use orbweb_protocol::time::Millis;
use orbweb_runtime::faults::Faults;
use orbweb_runtime::memory::Headroom;
use orbweb_runtime::timer::Timer;
use orbweb_transport::Peers;

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node::copies";
/// How often the task runs its timers.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The task that turns membership snapshots into cluster states.
pub struct ClusterStateTask {
    builder: ClusterStateBuilder,
    engine: EngineSender,
    peers: Peers,
    cluster_state: Arc<ArcSwap<ClusterState>>,
    status: Arc<ArcSwap<StateMachineStatus>>,
    notifications: mpsc::Sender<LinkNotification>,
    clock: fn() -> Millis,
    timer: Timer,
    faults: Faults,
    /// Nodes whose links were closed because their process is gone.
    dead: Vec<NodeId>,
    /// The members with little capacity for more data, as last sent to the state machines.
    headrooms: BTreeMap<Incarnation, Headroom>,
    replication_monitor: ReplicationMonitor,
    /// Whether the cluster's replication factor is below this node's setting, as last logged.
    is_factor_capped: bool,
}

impl ClusterStateTask {
    /// Creates the task. It builds cluster states from snapshots with `builder`, and sends them to the state machines.
    /// It gives the links the nodes to connect to.
    pub(in crate::node) fn new(
        builder: ClusterStateBuilder,
        peers: Peers,
        shared: &SharedHandles,
    ) -> Self {
        let (dead, headrooms, replication_monitor) =
            (Vec::new(), BTreeMap::new(), ReplicationMonitor::default());
        let is_factor_capped = false;
        Self {
            builder,
            engine: shared.engine.clone(),
            peers,
            cluster_state: shared.cluster_state.clone(),
            status: shared.status.clone(),
            notifications: shared.notifications.clone(),
            clock: shared.clocks.monotonic,
            timer: shared.timer,
            faults: shared.faults.clone(),
            dead,
            headrooms,
            replication_monitor,
            is_factor_capped,
        }
    }

    /// Runs until membership or the state machines stop. Keeps `conditions` up to date for the store.
    pub async fn run(
        mut self,
        mut snapshots: watch::Receiver<Arc<Snapshot>>,
        conditions: Arc<ClusterConditions>,
    ) {
        let mut missing_values = MissingValuesLog::default();
        let mut drop_throttle = orbweb_runtime::log::LogThrottle::<()>::default();
        let mut logged_drops = 0;
        let mut lost_replicas = LostReplicas::default();
        let mut ticker = self.timer.ticker(CHECK_INTERVAL);
        snapshots.mark_changed(); // the first snapshot has the seeds
        loop {
            let is_new = tokio::select! {
                changed = snapshots.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let snapshot = snapshots.borrow_and_update().clone();
                    self.update_links(&snapshot).await;
                    true
                }
                _ = ticker.tick() => snapshots.has_changed().unwrap_or(false),
            };
            let snapshot = snapshots.borrow().clone();
            let status = self.status.load();
            let now = (self.clock)();
            // The same snapshot gives the same state, unless the wait for unknown members or seeds has ended.
            let is_joining = snapshot.me().is_some_and(|me| !me.has_joined());
            if (is_new || is_joining)
                && let Some(cluster_state) = self.builder.observe(&snapshot, now)
            {
                self.log_replication_factor(&snapshot);
                self.cluster_state.store(cluster_state.clone());
                if self.engine.push(Event::ClusterState(cluster_state)).await.is_err() {
                    return;
                }
            }
            let headrooms = snapshot.headrooms();
            if headrooms != self.headrooms {
                self.headrooms.clone_from(&headrooms);
                if self.engine.push(Event::Headroom(headrooms)).await.is_err() {
                    return;
                }
            }
            let cluster_state = self.cluster_state.load();
            conditions.observe(snapshot.me.incarnation, &cluster_state, now);
            let notices =
                self.replication_monitor.observe(cluster_state.serving, status.replication, now);
            for notice in notices {
                notice.log();
            }
            lost_replicas.observe(&cluster_state, &snapshot, &self.faults, now);
            missing_values.observe(&status.missing_values, now);
            missing_values.observe_merges(status.counters.values_merged, now);
            if status.publications_dropped > logged_drops && drop_throttle.record(&()).is_some() {
                let count = status.publications_dropped - logged_drops;
                logged_drops += count;
                tracing::warn!(target: LOG_TARGET, count, "publications.dropped");
            }
        }
    }

    /// Logs when other nodes start or stop capping the replication factor below this node's setting.
    fn log_replication_factor(&mut self, snapshot: &Snapshot) {
        let effective = snapshot.replication_factor();
        let configured = snapshot.me().map_or(effective, |me| me.metadata.copies);
        let is_factor_capped = effective < configured;
        if std::mem::replace(&mut self.is_factor_capped, is_factor_capped) == is_factor_capped {
            return;
        }
        if is_factor_capped {
            let lowest =
                snapshot.members.iter().filter(|member| member.metadata.copies == effective);
            let capped_by: Vec<&str> = lowest.map(|member| member.id.name.as_str()).collect();
            tracing::warn!(target: LOG_TARGET, copies = effective, set = configured, by = ?capped_by, "copies.held_back");
        } else {
            tracing::info!(target: LOG_TARGET, copies = effective, "copies.as_set");
        }
    }

    async fn update_links(&mut self, snapshot: &Snapshot) {
        if let Some(newer) = &snapshot.replaced_by {
            let reason = format!("{} at {} took over this node's name", newer.id, newer.address);
            let _closed = self.notifications.send(LinkNotification::Refused(reason)).await;
        }
        if let Some(problem) = snapshot.join_refusal() {
            let _closed = self.notifications.send(LinkNotification::Refused(problem)).await;
        }
        // Close the links of a dead node only once: if it opens a link afterwards, it is alive.
        let newly_dead = snapshot.dead.iter().filter(|node| !self.dead.contains(node));
        for node in newly_dead {
            self.peers.close_dead_link(node);
        }
        self.dead.clone_from(&snapshot.dead);
        self.peers.set_admission(snapshot.admission());
        self.peers.set_targets(snapshot.dial_targets.clone());
        self.peers.set_relays(snapshot.relays.clone());
    }
}

/// Logs the serving state of a standalone node, which never changes.
pub fn log_serving(serving: Serving) {
    Notice::ServingChanged(serving).log();
}
