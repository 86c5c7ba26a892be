//! The rules of membership. From what gossip reports, they decide who the members are, whether this node may serve,
//! and which nodes store each slot. They are pure: the crate `orbweb-membership` does the I/O.
//!
//! In reading order:
//!
//! - [`view`]: the members that a node sees, with their [`zones`].
//! - [`placement`]: the ring, which gives each slot a preferred owner and a preference list.
//! - [`quorum`]: which members count, and how they agree on that. [`serving`] turns it into a verdict.
//! - [`state`]: all of that as one value, which the state machines get.
//! - [`roster`]: how long others rely on a node that is missing.
//! - [`departures`]: what recent failures mean for the data that a claim finds.
//! - [`stall`] and [`restart`]: what a node concludes from its own pauses, and from its disk.
#![forbid(unsafe_code)]
#![deny(clippy::disallowed_methods)]

pub mod departures;
pub mod mutant;
pub mod names;
pub mod placement;
pub mod quorum;
pub mod restart;
pub mod roster;
pub mod serving;
pub mod stall;
pub mod state;
pub mod view;
pub mod zones;
