//! The histories of channels, as plain data: nothing here knows a slot, a node or how it is replicated.
//!
//! - [`stream`]: the publications of one channel, how a client resumes in them, and how two diverged branches merge.
//! - [`removals`]: the tombstones of publications that the server API has removed.
//! - [`idempotency`]: the keys and versions that make a repeated publication the same message.
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

pub mod idempotency;
pub mod mutant;
pub mod removals;
pub mod stream;
