//! Invariant checkers, one guarantee per file. The mutants prove that each check can fail.
pub(crate) mod bounds;
pub(crate) mod connection_events;
pub(crate) mod convergence;
pub(crate) mod disks;
pub(crate) mod durability;
pub(crate) mod epochs;
pub(crate) mod full_replicas;
pub(crate) mod history_removal;
pub(crate) mod jobs;
pub(crate) mod leases;
pub(crate) mod lost_positions;
pub(crate) mod members;
pub(crate) mod online_status;
pub(crate) mod presence;
pub(crate) mod promises;
pub(crate) mod publication_events;
pub(crate) mod reads;
pub(crate) mod replication;
pub(crate) mod retention;
pub(crate) mod user_records;
pub(crate) mod values;
pub(crate) mod webhook_events;

/// Within this time after a status change, each watcher has been notified of it or of a later one.
const NOTIFIED_WITHIN_MS: u64 = 9_000;
