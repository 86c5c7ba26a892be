//! A node's ability to serve. `orbweb-members` decides it, and frontends show it.

/// Whether a node may claim slots and acknowledge writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Serving {
    /// The view has at least as many nodes as the replication factor.
    Full,
    /// No seed is configured, and the node has never had a peer. It acknowledges with fewer replicas, and reports that.
    Standalone,
    /// The view has fewer nodes than the replication factor, but enough of the stable membership. The node waits
    /// briefly before it serves, unless all missing nodes announced their departure. It acknowledges with fewer
    /// replicas, and reports that.
    Degraded,
    /// Operations wait, and are then refused with a temporary error.
    #[default]
    No,
}

impl Serving {
    /// Whether the node may claim slots and acknowledge writes.
    pub fn is_allowed(self) -> bool {
        self != Self::No
    }

    /// The number of nodes that must store a write before it is acknowledged, given the replication factor and the size
    /// of the view. Only a standalone or degraded node settles for the nodes in its view.
    pub fn required_replicas(self, copies: u8, view_size: usize) -> usize {
        let copies = usize::from(copies.max(1));
        match self {
            Self::No => 0,
            Self::Full => copies,
            Self::Standalone | Self::Degraded => view_size.clamp(1, copies),
        }
    }
}
