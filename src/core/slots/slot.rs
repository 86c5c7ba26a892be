//! One slot: what its owner (`slot/owned.rs`) and its followers (`slot/followed.rs`) do with streams, users and values.
//! Nothing here knows about other slots, and only `slot/replica.rs` can modify the data. `slot/replicated.rs` and
//! `slot/application.rs` connect it to the replication protocol.
//!
//! Each other file has a part of the state, or the methods of `OwnedSlot` or `FollowedSlot` for one topic.
mod acknowledgement;
pub(crate) mod application;
mod changes;
mod channel_members;
mod commit;
mod connections;
pub mod counters;
mod decisions;
pub(crate) mod events;
mod exports;
pub(crate) mod followed;
mod follower;
pub(crate) mod headroom;
pub mod journal;
pub mod memory;
mod missing_streams;
pub(crate) mod node_state;
mod outcomes;
pub mod output;
pub(crate) mod owned;
pub mod parked;
pub(crate) mod pending;
pub(crate) mod pending_changes;
mod presence;
mod receipts;
mod refusals;
pub(crate) mod replica;
pub(crate) mod replicated;
mod requests;
pub(crate) mod results;
mod running_script;
pub mod sessions;
mod stale_requests;
mod step_down;
mod takeover;
mod users;
pub(crate) mod values;
pub(crate) mod waiters;
