//! One slot: what its owner (`slot/owned.rs`) and its followers (`slot/follower.rs`) do with streams, users and values.
//! Nothing here knows about other slots, and only `slot/replica.rs` can modify the data. `slot/replicated.rs` and
//! `slot/application.rs` connect it to the replication protocol.
//!
//! Most files here are one type, so they import each other: they have the methods of `OwnedSlot`, by topic.
pub(crate) mod application;
mod changes;
mod channel_members;
mod commit;
mod connections;
pub mod counters;
pub(crate) mod events;
mod exports;
pub(crate) mod follower;
pub mod headroom;
pub mod journal;
pub(crate) mod node_state;
mod outcomes;
pub mod output;
pub(crate) mod owned;
pub mod parked;
pub(crate) mod pending;
pub mod presence;
mod receipts;
pub(crate) mod replica;
mod replicated;
mod requests;
mod stale_requests;
mod step_down;
mod takeover;
mod users;
pub(crate) mod values;
pub(crate) mod waiters;
