//! A node's ability to serve. The state machines decide it, and frontends show it.
pub use orbweb_primitives::serving::Serving;

/// The slots whose latest values are on missing nodes, for status and metrics.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MissingValues {
    /// Owned slots for which requests for values are refused.
    pub waiting: u32,
    /// Slots after an unclean failover: they serve without their latest values. They count until a missing replica
    /// returns, or an operator accepts the loss.
    pub abandoned: u32,
    /// The missing replicas of both kinds of slots, sorted. If a slot's replicas are unknown, the known nodes that this
    /// node has not seen.
    pub nodes: Vec<String>,
}
