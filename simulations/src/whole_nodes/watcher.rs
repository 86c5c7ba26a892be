//! Polls the status of a running node, and records its changes.
use std::sync::Arc;
use std::time::Duration;

use orbweb_api::NodeContext;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Nodes;
use crate::harness::event_log::{EventLog, Health, RunEvent};
use crate::harness::setup::node_name;
use crate::harness::trace::Trace;

/// How often a node's status is polled.
const WATCH_INTERVAL: Duration = Duration::from_millis(50);

/// Logs every change of a node's status and owned slots, until the node stops.
pub(super) async fn watch(
    node: usize,
    nodes: Nodes,
    context: Arc<dyn NodeContext>,
    closed: CancellationToken,
    trace: Trace,
    event_log: EventLog,
) {
    let (mut last_status, mut last_owned) = (String::new(), Vec::new());
    while closed.run_until_cancelled(sleep(WATCH_INTERVAL)).await.is_some() {
        let report = context.report();
        let status = format!(
            "node {} is {}, serving {:?}, owns {}, claiming {}, under-replicated {}, has {} links, view {}",
            node_name(node),
            report.state,
            report.serving,
            report.slots_owned,
            report.slots_claiming,
            report.slots_under_replicated,
            report.links,
            report.view_hash
        );
        if status != last_status {
            trace.log(&status);
            event_log.record(RunEvent::Status(node, Health::from(&report)));
            last_status = status;
        }
        // A draining node is no longer in `nodes`. It owns its slots until others take them over.
        let owned = nodes.borrow().get(&node).map(orbweb::node::Node::owned_slots);
        if let Some(owned) = owned.filter(|owned| *owned != last_owned) {
            event_log.record(RunEvent::Owns(node, owned.clone()));
            last_owned = owned;
        }
    }
}
