//! Moves all clients away from a node that has been unable to serve for a while. They would otherwise stay connected,
//! receive nothing, and count as offline.
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use orbweb_gateway::Rebalancer;
use orbweb_members::serving::Decision;
use orbweb_membership::Snapshot;

/// A shorter partition closes nobody. By this time, load balancers have seen that the node isn't ready.
const EVACUATE_AFTER: Duration = Duration::from_secs(10);

/// Runs until membership stops.
pub(crate) async fn evacuate_while_cut_off(
    mut snapshots: watch::Receiver<Arc<Snapshot>>,
    rebalancer: Arc<Rebalancer>,
) {
    // A stall doesn't count: reconnects would only add to the load.
    let may_serve =
        |snapshot: &Arc<Snapshot>| !matches!(snapshot.quorum.decision, Decision::Wait(_));

    while snapshots.wait_for(may_serve).await.is_ok() {
        rebalancer.set_evacuating(false);
        if snapshots.wait_for(|snapshot| !may_serve(snapshot)).await.is_err() {
            return;
        }

        if timeout(EVACUATE_AFTER, snapshots.wait_for(may_serve)).await.is_err() {
            tracing::warn!(after = ?EVACUATE_AFTER, "clients.evacuated");
            rebalancer.set_evacuating(true);
        }
    }
}
