//! How a running node looks after itself. These tasks and rules connect what the parts see: membership, the
//! cores, the links, the memory, the disk. The node starts them.
pub mod cluster_state_task;
pub mod event_log;
pub mod join;
pub mod memory_monitor;
pub(crate) mod missing_values;
pub(crate) mod persistence;
pub mod readiness;
pub mod rebalance;
pub mod recovery;
mod replication_monitor;
pub mod restart_quorum;
pub(crate) mod service_status;
pub(crate) mod stats_collector;
pub(crate) mod token_keys;
