//! Background maintenance of a running node. These tasks and policies connect membership, the state machines, the
//! links, memory and the disk. The node starts them.
pub(crate) mod backup_record;
pub mod cluster_state_task;
pub(crate) mod engine_load;
pub(crate) mod evacuation;
pub mod event_log;
pub(crate) mod fault_monitor;
pub mod join;
pub(super) mod layout_gossip;
pub(crate) mod local_health;
mod lost_replicas;
pub mod memory_monitor;
pub(crate) mod missing_values;
pub(crate) mod persistence;
pub mod readiness;
pub mod rebalance;
pub mod recovery;
mod replication_monitor;
pub(crate) mod service_status;
pub(crate) mod stats_collector;
pub(crate) mod token_keys;
