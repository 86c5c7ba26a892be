//! The addresses at which nodes serve Redis. A node returns them to clients that query it as a Sentinel, or as a
//! node of a Redis Cluster.
use std::fmt;
use std::sync::Arc;

use orbweb_config::HostPort;

/// The Redis addresses of this node and of its peers.
#[derive(Clone)]
pub struct RedisAddresses {
    local: Option<HostPort>,
    peers: Arc<dyn Fn() -> Vec<HostPort> + Send + Sync>,
}

impl RedisAddresses {
    /// Creates the address list. The closure is called for each query and must not block.
    pub fn new(
        local: Option<HostPort>,
        peers: impl Fn() -> Vec<HostPort> + Send + Sync + 'static,
    ) -> Self {
        Self { local, peers: Arc::new(peers) }
    }

    /// The address of this node; `None` if it has only a Unix socket.
    pub fn local(&self) -> Option<HostPort> {
        self.local.clone()
    }

    /// The addresses of the other nodes that are up.
    pub fn peers(&self) -> Vec<HostPort> {
        (self.peers)()
    }
}

impl fmt::Debug for RedisAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisAddresses").field("own", &self.local).finish_non_exhaustive()
    }
}
