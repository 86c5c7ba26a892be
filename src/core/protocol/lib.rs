//! The types that all other crates share: identifiers, messages, the frames between nodes, and the formats of disks and
//! backups. It also has the logic that needs nothing but these types: the collections with their B-tree, the steps on
//! values, the version vector, channel patterns, and the reliable channel. It re-exports the types of
//! `orbweb-primitives`, so that other crates need only one of the two.
//! Nothing here does I/O or knows a node's state.
#![forbid(unsafe_code)]

pub mod backend;
pub mod backup;
pub mod channel;
pub mod codes;
pub mod collection;
pub mod cow_map;
pub mod disk;
#[cfg(test)]
mod golden;
pub mod headroom;
pub mod identity;
pub mod ids;
pub mod link;
pub mod message;
pub mod msgpack;
pub mod mutant;
mod named_enum;
pub mod pattern;
pub mod payload;
pub mod peer;
pub mod reachability;
pub mod reliable_channel;
pub mod removal;
pub mod repeated_payload;
pub mod status;
pub mod user;
pub mod value;
pub mod version;

use orbweb_primitives::deserialize;
pub use orbweb_primitives::{
    histogram, lazy_free, membership, queue_pool, rules, slot_set, small_map, time,
};
