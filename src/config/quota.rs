//! The limits of one user or one client address.

/// Limits of one user or address at this node; 0 = no limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    /// Connections at the same time.
    pub connections_max: u32,
    /// New connections a second.
    pub connects_per_second: u32,
    /// Commands a second, of all its connections together.
    pub commands_per_second: u32,
    /// Publications a second, of all its connections together.
    pub publications_per_second: u32,
}

impl Quota {
    /// Whether it limits anything.
    pub fn has_limits(&self) -> bool {
        *self != Self::default()
    }
}
