//! The types that all other crates share: identifiers, messages, the frames between nodes, and the formats of disks and
//! backups. It also has the logic that needs nothing but these types: the collections with their B-tree, the steps on
//! values, the version vector, channel patterns, the reliable channel, and a few containers.
//! Nothing here does I/O or knows a node's state.
#![forbid(unsafe_code)]

pub mod backend;
pub mod backup;
pub mod channel;
pub mod codes;
pub mod collection;
pub mod cow_map;
mod deserialize;
pub mod disk;
#[cfg(test)]
mod golden;
pub mod headroom;
pub mod histogram;
pub mod identity;
pub mod ids;
pub mod lazy_free;
pub mod link;
pub mod membership;
pub mod message;
pub mod msgpack;
pub mod mutant;
mod named_enum;
pub mod pattern;
pub mod payload;
pub mod peer;
pub mod queue_pool;
pub mod reachability;
pub mod reliable_channel;
pub mod slot_set;
pub mod small_map;
pub mod status;
pub mod time;
pub mod user;
pub mod value;
pub mod version;
