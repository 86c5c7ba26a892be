//! Quotas per user and per client address.

/// The limits of one user or address on this node; 0 = no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    /// Concurrent connections.
    pub connections_max: u32,
    /// New connections per second.
    pub connects_per_second: u32,
    /// Commands per second, across all connections.
    pub commands_per_second: u32,
    /// Publications per second, across all connections.
    pub publications_per_second: u32,
}

impl Quota {
    /// Whether any limit is set.
    pub fn has_limits(&self) -> bool {
        *self != Self::default()
    }
}
