//! Moves clients from a node that has far more than its share to others. After a rolling restart, the node
//! that started last has none otherwise, and the first ones have them all. `policy` decides; this task
//! asks the other nodes for their numbers, and passes on to the gateway how many clients are to go.
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use self::policy::{Distribution, RebalanceAction, RebalancePolicy, SURPLUS_MIN};
use crate::api::NodeContext;
use crate::gateway::{GatewayStats, Rebalancer};
use crate::membership::Snapshot;

mod policy;

/// How often the task compares the nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// See the module.
pub struct RebalanceTask {
    context: Arc<dyn NodeContext>,
    gateway: Arc<GatewayStats>,
    rebalancer: Arc<Rebalancer>,
    snapshots: watch::Receiver<Arc<Snapshot>>,
}

impl RebalanceTask {
    /// Compares the nodes that `context` tells of, and moves clients through `rebalancer`.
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

    /// The clients of all nodes; `None` if this isn't the time to move any.
    async fn sample(&self) -> Option<Distribution> {
        let too_few_clients = self.gateway.connections.get() < SURPLUS_MIN;
        let low_memory = !self.snapshots.borrow().headrooms().is_empty();
        if too_few_clients || low_memory || !self.rebalancer.is_enabled() {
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
