//! Procedures that span many slots: claims, snapshot transfers, replication, read leases, handoff and recovery from the
//! disk.
//!
//! These files and `owner.rs` are one type, `Ownership`, so they import each other. Each file has the methods of one
//! procedure, and defines the field with its state.
mod busy;
pub(crate) mod claim;
pub mod disk;
pub(crate) mod eviction;
pub mod fanout;
pub(crate) mod handover;
mod inquiries;
mod key_summary;
pub(crate) mod learner;
pub(crate) mod leases;
mod node_leases;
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
pub(crate) mod snapshot_transfer;
mod stored_votes;
pub mod webhooks;
