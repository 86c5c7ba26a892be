//! This node's knowledge of the cluster: its members, recent departures, and the placement of slots.
pub(crate) mod departures;
pub(crate) mod names;
pub mod placement;
pub mod quorum;
pub mod restart;
pub mod serving;
pub mod stall;
pub mod state;
pub mod view;
pub mod zones;
