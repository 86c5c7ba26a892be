//! Reports the state of this node's disk and replicas to membership, which decides whether the node goes on standby.
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use orbweb_delivery::event::StateMachineStatus;
use orbweb_membership::standby::{DiskLatency, LocalHealth};
use orbweb_runtime::timer::Timer;
use orbweb_storage::health::DiskHealth;

/// How often the disk and the status are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Runs until it is aborted.
pub(crate) async fn report(
    disk: Option<Arc<DiskHealth>>,
    status: Arc<ArcSwap<StateMachineStatus>>,
    membership: watch::Sender<LocalHealth>,
    timer: Timer,
) {
    let mut ticker = timer.ticker(CHECK_INTERVAL);
    loop {
        ticker.tick().await;
        let status = status.load();
        let health = LocalHealth {
            is_disk_blocked: disk.as_ref().is_some_and(|disk| disk.blocks_acknowledgements()),
            disk_latency: disk.as_ref().and_then(|disk| disk.latency()).map(DiskLatency::of),
            is_catching_up: status.is_catching_up,
        };
        membership.send_if_modified(|previous| std::mem::replace(previous, health) != health);
    }
}
