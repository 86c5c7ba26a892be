//! Procedures that span many slots.
mod attendance;
pub(crate) mod claim;
pub mod copies;
mod copying;
pub mod disk;
pub(crate) mod learner;
pub(crate) mod leases;
mod promise;
pub mod pull;
pub(crate) mod registration;
pub mod replay;
pub(crate) mod replication;
mod requests;
pub mod restore;
pub(crate) mod slots;
pub(crate) mod stray;
pub mod telling;
