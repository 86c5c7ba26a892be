//! The status of a node, for the service manager (such as systemd) that started it.
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use orbweb_api::{NodeContext, NodeState};
use orbweb_delivery::event::StateMachineStatus;
use orbweb_membership::Snapshot;

/// The startup timeout while the node sees no other node. After it, the node counts as started, because the others may
/// be started only after this one.
const STARTUP_TIMEOUT_ALONE: Duration = Duration::from_secs(10);
/// The startup timeout while the node sees other nodes and replicates from them.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(70);

/// The sources of the status that is reported to the service manager.
pub(crate) struct ServiceStatus {
    pub(crate) context: Arc<dyn NodeContext>,
    /// The live nodes, unless this node is standalone.
    pub(crate) snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
    /// The engine stores a new status here several times a second.
    pub(crate) engine: Arc<ArcSwap<StateMachineStatus>>,
}

impl ServiceStatus {
    /// Returns whether the node is ready for clients, and a human-readable status line.
    pub(crate) async fn check(&self) -> (bool, String) {
        let report = self.context.report();
        let clients = pluralize(report.connections, "client");
        if report.state == NodeState::Leaving {
            let slots = pluralize(report.slots_owned.into(), "slot");
            return (false, format!("is leaving, and still has {slots} and {clients}"));
        }
        match self.context.ready().await {
            Ok(()) => (true, format!("{}, {clients}", pluralize(self.node_count(), "node"))),
            Err(reasons) => (false, format!("isn't ready: {}", reasons.join("; "))),
        }
    }

    /// Returns the time after which the node counts as started even if it isn't ready.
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
