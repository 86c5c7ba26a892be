//! The cluster as this node knows it: who is in it, who has gone, and which nodes a slot belongs to.
pub(crate) mod departures;
pub mod placement;
pub mod quorum;
pub(crate) mod ranges;
pub mod serving;
pub mod state;
pub mod view;
