//! The cores of a node: they decide, and the shells around them move bytes. Each core takes an event and the
//! time, and returns what is to be done. In [`ownership`] and [`delivery`], lints forbid clocks, random
//! numbers without a seed, and tasks. `.clippy.toml` lists the forbidden functions.
//!
//! The modules in reading order; each uses only those below it:
//!
//! - [`delivery`]: the core on the clients' side: interest, positions, retries.
//! - [`ownership`]: the core on the slots' side: placement, claims, streams.
//! - [`disk`]: what a node keeps while it is down.
//! - [`mutant`]: rules of the cores that a test build can switch off.
//! - [`protocol`]: the types that all parts share: ids, channels, client frames, peer frames, codes.
//! - [`small_map`]: a map that is small while it has few entries.
//! - [`histogram`]: counts how long something took.
//! - `named_enum`: defines enums whose values have a text each.
#![forbid(unsafe_code)]

pub mod delivery;
pub mod disk;
pub mod histogram;
pub mod mutant;
mod named_enum;
pub mod ownership;
pub mod protocol;
pub mod small_map;
