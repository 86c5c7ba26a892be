//! The core on the clients' side: which channels they want, how far each stream was delivered, and where each
//! request goes. Synchronous, without sockets, clock, entropy or tasks: `(event, now)` in, actions out.
#![deny(clippy::disallowed_methods)]

pub mod channel_stats;
pub mod event;
pub mod interest;
pub mod operations;
pub mod pattern;
pub mod router;
pub mod shared;
pub mod state_machine;
