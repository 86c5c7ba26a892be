//! The state machines of a node. They make all decisions, and the I/O layers around them move the bytes. Each state
//! machine takes an event and the current time, and returns actions. In [`ownership`] and [`delivery`], lints forbid
//! clocks, unseeded random numbers and tasks. `.clippy.toml` lists the forbidden functions.
//!
//! The modules in reading order; each uses only those below it:
//!
//! - [`delivery`]: the client-facing state machine: interest, positions, retries.
//! - [`ownership`]: the slot state machine: placement, claims, streams.
//! - [`disk`]: the on-disk format.
//! - [`mutant`]: protocol rules that a test build can disable, for mutation testing.
//! - [`protocol`]: the types that all parts share: ids, channels, client frames, peer frames, codes.
//! - [`small_map`]: a sorted map that uses little memory while it has few entries.
//! - [`histogram`]: a histogram of durations.
//! - `named_enum.rs`: a macro that defines enums with a string for each variant.
#![forbid(unsafe_code)]

pub mod delivery;
pub mod disk;
pub mod histogram;
pub mod mutant;
mod named_enum;
pub mod ownership;
pub mod protocol;
pub mod small_map;
