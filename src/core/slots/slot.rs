//! One slot: its state (`slot/state.rs`), and the logic of its owner (`slot/owned.rs`) and its followers. Nothing here
//! knows about other slots, and only `slot/replica.rs` can modify the slot's data. `slot/node_state.rs` has the state
//! that all slots share.
//!
//! Most files here are one type, so they import each other: they have the methods of `SlotState` and of `OwnedSlot`,
//! its view for the owner, by topic. `backoff`, `counters`, `log`, `output`, `parked`, `subscribers` and `transit` use
//! neither type.
pub mod backoff;
mod channel_members;
mod connections;
pub mod counters;
pub(crate) mod events;

mod exports;
pub(crate) mod follower;
mod handoff;
pub mod headroom;
pub mod journal;
pub(crate) mod lease;
pub(crate) mod log;

pub(crate) mod node_lease;
pub(crate) mod node_state;
pub mod output;
pub(crate) mod owned;
pub mod parked;
pub(crate) mod pending;
mod pending_replies;
pub mod presence;
mod receipts;
mod refusals;
pub(crate) mod registry;
mod replica;
mod replication;
mod requests;
pub(crate) mod state;
mod step_down;
mod takeover;
pub(crate) mod transit;
pub(crate) mod unsynced;
mod users;
pub(crate) mod values;
pub(crate) mod votes;
mod zones;
