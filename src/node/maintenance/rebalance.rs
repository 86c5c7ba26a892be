//! Rebalances client connections: moves clients away from a node that has far more than its share. Without this, after
//! a rolling restart the first nodes have all clients and the last one has none. The policy in `policy.rs` decides.
//! This task collects the connection counts of the other nodes, and tells the gateway how many clients to move.
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use self::policy::{Distribution, RebalanceAction, RebalancePolicy, SURPLUS_MIN};
use orbweb_api::NodeContext;
use orbweb_gateway::{GatewayStats, Rebalancer};
use orbweb_membership::Snapshot;

mod policy;

/// How often the task compares the nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The task that rebalances client connections across nodes.
pub struct RebalanceTask {
    context: Arc<dyn NodeContext>,
    gateway: Arc<GatewayStats>,
    rebalancer: Arc<Rebalancer>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
}

impl RebalanceTask {
    /// Creates a task that compares the nodes reported by `context`, and moves clients through `rebalancer`.
    pub fn new(
        context: Arc<dyn NodeContext>,
        gateway: Arc<GatewayStats>,
        rebalancer: Arc<Rebalancer>,
        snapshots: watch::Receiver<Arc<Snapshot>>,
    ) -> Self {
        Self { context, gateway, rebalancer, snapshots }
    }

    /// Runs until it is aborted.
    pub async fn run(mut self) {
        let mut policy = RebalancePolicy::default();
        let mut ticker = interval(CHECK_INTERVAL);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut view = 0;
        loop {
            tokio::select! {
                _ = ticker.tick() => {
                    let action = policy.observe(self.sample().await);
                    self.apply(action);
                }
                changed = self.snapshots.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let current = self.snapshots.borrow_and_update().view.hash();
                    if std::mem::replace(&mut view, current) != current {
                        self.rebalancer.set_pending(0);
                    }
                }
            }
        }
    }

    /// Samples the client counts of all nodes. Returns `None` if no clients should be moved at the moment.
    async fn sample(&self) -> Option<Distribution> {
        let too_few_clients = self.gateway.connections.get() < SURPLUS_MIN;
        let low_memory = !self.snapshots.borrow().headrooms().is_empty();
        // A moved client may reconnect to the impaired node.
        let has_standby = !self.snapshots.borrow().view.standby().is_empty();
        if too_few_clients || low_memory || has_standby || !self.rebalancer.is_enabled() {
            return None;
        }
        Distribution::from_reports(&self.context.cluster().await, self.gateway.moved.get())
    }

    fn apply(&self, action: RebalanceAction) {
        match action {
            RebalanceAction::Idle => self.rebalancer.set_pending(0),
            RebalanceAction::Move { clients, surplus } => {
                tracing::info!(clients, surplus, "clients.moved_on");
                self.rebalancer.set_pending(clients);
            }
            RebalanceAction::BackOff { moved, backoff_ticks: backoff } => {
                self.rebalancer.set_pending(0);
                let backoff = CHECK_INTERVAL * backoff;
                tracing::info!(moved, pause = ?backoff, "clients.not_moved");
            }
        }
    }
}
