//! Invariant checkers, one guarantee per file. The mutants prove that each check can fail.
pub(crate) mod agreement;
pub(crate) mod attributes;
pub(crate) mod bounds;
pub(crate) mod bus_messages;
pub(crate) mod connection_events;
pub(crate) mod contiguous;
pub(crate) mod convergence;
pub(crate) mod delivery;
pub(crate) mod disks;
pub(crate) mod durability;
pub(crate) mod epochs;
pub(crate) mod full_replicas;
pub(crate) mod history_removal;
pub(crate) mod in_order;
pub(crate) mod jobs;
pub(crate) mod linearizable;
pub(crate) mod lost_positions;
pub(crate) mod members;
pub(crate) mod no_duplicates;
pub(crate) mod on_close;
pub(crate) mod online_status;
pub(crate) mod php_application;
pub(crate) mod positions;
pub(crate) mod presence;
pub(crate) mod presence_queries;
pub(crate) mod promises;
pub(crate) mod publication_events;
pub(crate) mod reads;
pub(crate) mod replication;
pub(crate) mod retention;
pub(crate) mod sessions;
pub(crate) mod split_brain;
pub(crate) mod user_records;
pub(crate) mod values;
pub(crate) mod webhook_events;

/// Within this time after a status change, each watcher has been notified of it or of a later one.
const NOTIFIED_WITHIN_MS: u64 = 9_000;
