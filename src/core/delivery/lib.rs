//! Delivery: the client-facing state machine. It tracks which channels local clients subscribe to and how far each
//! stream has been delivered, and routes each request. It is sans-I/O (no sockets, clock, entropy or tasks): it takes
//! `(event, now)` and returns actions.
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

pub mod channel_stats;
pub mod event;
mod fanout;
pub mod interest;
mod member_list;
pub mod mesh;
pub mod mutant;
pub mod operations;
pub mod peer_table;
pub mod router;
pub mod shared;
pub mod state_machine;
