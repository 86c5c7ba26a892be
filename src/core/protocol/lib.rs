//! Identifiers, messages and frames that all other modules use. The code here only parses, compares and encodes.
#![forbid(unsafe_code)]

pub mod backend;
pub mod backup;
pub mod channel;
pub mod codes;
pub mod collection;
mod deserialize;
pub mod disk;
#[cfg(test)]
mod golden;
pub mod headroom;
pub mod histogram;
pub mod ids;
pub mod link;
pub mod message;
pub mod msgpack;
pub mod mutant;
mod named_enum;
pub mod pattern;
pub mod payload;
pub mod peer;
pub mod queue_pool;
pub mod reachability;
pub mod slot_set;
pub mod small_map;
pub mod status;
pub mod time;
pub mod user;
pub mod value;
pub mod version;
