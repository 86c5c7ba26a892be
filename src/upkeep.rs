//! How a running node looks after itself. These tasks and rules connect what the parts see: membership, the
//! cores, the links, the memory, the disk. The node starts them.
pub mod chronicle;
pub(crate) mod data;
pub mod enough;
pub mod even_out;
pub mod join;
pub mod memory_watch;
pub(crate) mod missing_values;
pub mod outlook_feed;
pub mod readiness;
pub mod recovery;
mod shortage;
pub(crate) mod surveyor;
pub(crate) mod token_keys;
pub(crate) mod vitals;
