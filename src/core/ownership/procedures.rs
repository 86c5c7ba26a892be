//! Procedures that span many slots: claims, snapshot transfers, replication, leases, handoff and recovery from the
//! disk.
pub(crate) mod claim;
pub mod disk;
pub(crate) mod learner;
pub(crate) mod leases;
pub(crate) mod orphans;
mod presence;
mod promise;
pub mod pull;
pub(crate) mod registration;
pub mod replay;
pub(crate) mod replication;
pub mod replication_report;
mod requests;
pub mod restore;
pub(crate) mod slots;
mod snapshot_transfer;
pub mod webhooks;
