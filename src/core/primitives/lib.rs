//! The types below the replication protocol: identifiers, time, a few containers, and the payloads of its frames.
//! None of them names a channel, a user or a key, so a crate that depends only on this one can't either.
//! Nothing here does I/O or knows a node's state.
#![forbid(unsafe_code)]

pub mod deserialize;
pub mod frames;
pub mod histogram;
pub mod ids;
pub mod lazy_box;
pub mod lazy_free;
pub mod membership;
pub mod memory_size;
pub mod mutant;
pub mod queue_pool;
pub mod serving;
pub mod slot_set;
pub mod small_map;
pub mod time;
