//! Values, collections and jobs, as plain data: nothing here knows how they are replicated.
//!
//! - [`table`]: the values of one slot, with their history, expiry, merges and snapshots.
//! - [`execution`]: runs a request against a table, and returns the change that it makes.
//! - [`large_write`]: prepares a large change on another thread, and divides it into parts.
//! - [`paged_reads`] and [`workers`]: the readers and workers that an owner serves over several requests.
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

pub mod execution;
pub mod large_write;
pub mod mutant;
pub mod paged_reads;
pub mod table;
pub mod workers;
