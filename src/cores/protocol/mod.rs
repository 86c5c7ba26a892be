//! Identifiers, messages and frames that all other modules use. The code here only parses, compares and encodes.
pub mod backend;
pub mod channel;
pub mod client;
pub mod codes;
#[cfg(test)]
mod golden;
pub mod ids;
pub mod link;
pub mod message;
pub mod msgpack;
pub mod payload;
pub mod peer;
pub mod reachability;
pub mod time;
pub mod user;
pub mod value;
pub mod version;
