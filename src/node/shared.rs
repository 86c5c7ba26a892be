//! The values and handles that `wiring` creates first, and passes to the components that it starts.
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::{Notify, mpsc};

use super::clock::Clocks;
use crate::node::maintenance::backup_record::SharedBackupRecord;
use orbweb_client::bus::Bus;
use orbweb_client::mailbox::EngineSender;
use orbweb_client::store::ClusterConditions;
use orbweb_client::traces::Tracer;
use orbweb_config::Config;
use orbweb_delivery::event::StateMachineStatus;
use orbweb_engine::{BusyTime, EngineHandle, LinkNotification};
use orbweb_gateway::Threads;
use orbweb_gatewayworker::GatewayWorkerStats;
use orbweb_members::state::ClusterState;
use orbweb_protocol::ids::NodeId;
use orbweb_runtime::faults::Faults;
use orbweb_runtime::memory::MemoryBudget;
use orbweb_runtime::timer::Timer;
use orbweb_storage::cluster_clock::ClusterClock;

/// The values and handles that many components of a node share.
pub(super) struct SharedHandles {
    pub(super) config: Config,
    pub(super) id: NodeId,
    /// The client URL that is advertised to others.
    pub(super) client_url: String,
    pub(super) clocks: Clocks,
    pub(super) timer: Timer,
    pub(super) threads: Threads,
    /// The maximum number of file descriptors for all clients together.
    pub(super) client_files_max: usize,
    pub(super) memory: MemoryBudget,
    pub(super) engine: EngineSender,
    pub(super) engine_handle: EngineHandle,
    pub(super) engine_busy_time: Arc<BusyTime>,
    pub(super) gatewayworker_stats: Arc<GatewayWorkerStats>,
    pub(super) local_redis: orbweb_redis::LocalRedis,
    /// Carries messages between backend processes.
    pub(super) bus: Bus,
    /// Receives the link traffic that isn't for the state machines.
    pub(super) notifications: mpsc::Sender<LinkNotification>,
    pub(super) status: Arc<ArcSwap<StateMachineStatus>>,
    pub(super) cluster_state: Arc<ArcSwap<ClusterState>>,
    pub(super) conditions: Arc<ClusterConditions>,
    /// Measures cluster time: the total uptime of the cluster.
    pub(super) cluster_clock: Arc<ClusterClock>,
    /// Wakes the task that writes to the disk.
    pub(super) disk_wakeup: Arc<Notify>,
    pub(super) faults: Faults,
    pub(super) backup: SharedBackupRecord,
    pub(super) tracer: Tracer,
}
