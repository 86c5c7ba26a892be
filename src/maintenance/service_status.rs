//! How a node is, for the service manager that started it.
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use crate::api::{NodeContext, NodeState};
use crate::delivery::event::StateMachineStatus;
use crate::membership::Snapshot;

/// How long the start of a service may take while the node sees no other one. Later the node counts as started,
/// because the others may be started only after it.
const STARTUP_TIMEOUT_ALONE: Duration = Duration::from_secs(10);
/// The same, while the node sees others and gets its copies from them.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(70);

/// See the module.
pub(crate) struct ServiceStatus {
    pub(crate) context: Arc<dyn NodeContext>,
    /// The live nodes, if there is a mesh.
    pub(crate) snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
    /// The engine stores a new status here some times a second.
    pub(crate) engine: Arc<ArcSwap<StateMachineStatus>>,
}

impl ServiceStatus {
    /// Whether the node is ready for clients, and a line about it for people.
    pub(crate) async fn check(&self) -> (bool, String) {
        let report = self.context.report();
        let clients = pluralize(report.connections, "client");
        if report.state == NodeState::Leaving {
            let slots = pluralize(report.slots_owned.into(), "slot");
            return (false, format!("leaves, and still has {slots} and {clients}"));
        }
        match self.context.ready().await {
            Ok(()) => (true, format!("{}, {clients}", pluralize(self.node_count(), "node"))),
            Err(reasons) => (false, format!("isn't ready: {}", reasons.join("; "))),
        }
    }

    /// How long a start may take before the node counts as started though it isn't ready.
    pub(crate) fn startup_timeout(&self) -> Duration {
        if self.node_count() > 1 { STARTUP_TIMEOUT } else { STARTUP_TIMEOUT_ALONE }
    }

    fn node_count(&self) -> u64 {
        let seen = self.snapshots.as_ref().map(|snapshots| snapshots.borrow().members.len());
        seen.unwrap_or(1) as u64
    }
}

fn pluralize(number: u64, noun: &str) -> String {
    let suffix = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{suffix}")
}
