//! The addresses at which nodes serve Redis. A client that asks a node as its Sentinel is told them.
use std::fmt;
use std::sync::Arc;

use crate::config::HostPort;

/// See the module.
#[derive(Clone)]
pub struct RedisAddresses {
    local: Option<HostPort>,
    peers: Arc<dyn Fn() -> Vec<HostPort> + Send + Sync>,
}

impl RedisAddresses {
    /// `peers` is called at each question, and must not wait.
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
