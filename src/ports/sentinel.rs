//! The addresses at which nodes serve Redis. A client that asks a node as its Sentinel is told them.
use std::fmt;
use std::sync::Arc;

use crate::config::HostPort;

/// See the module.
#[derive(Clone)]
pub struct RedisAddresses {
    own: Option<HostPort>,
    others: Arc<dyn Fn() -> Vec<HostPort> + Send + Sync>,
}

impl RedisAddresses {
    /// `others` is called at each question, and must not wait.
    pub fn new(
        own: Option<HostPort>,
        others: impl Fn() -> Vec<HostPort> + Send + Sync + 'static,
    ) -> Self {
        Self { own, others: Arc::new(others) }
    }

    /// The address of this node; `None` if it has only a Unix socket.
    pub fn own(&self) -> Option<HostPort> {
        self.own.clone()
    }

    /// The addresses of the other nodes that are up.
    pub fn others(&self) -> Vec<HostPort> {
        (self.others)()
    }
}

impl fmt::Debug for RedisAddresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisAddresses").field("own", &self.own).finish_non_exhaustive()
    }
}
