//! The commands that ask the other nodes about their own state: `CLIENT LIST` and `SCRIPT KILL`.
use std::fmt::Debug;
use std::sync::{Arc, OnceLock, Weak};

use futures_util::future::BoxFuture;

use crate::RedisService;
use crate::session::client::named_clients;

/// Asks the nodes of the cluster. One that doesn't respond within a second is left out.
pub trait RedisPeers: Debug + Send + Sync {
    /// The results of [`LocalRedis::named_clients`] on the other nodes.
    fn named_clients(&self) -> BoxFuture<'_, Vec<String>>;

    /// Calls [`kill_long_scripts`](crate::script::kill_long_scripts) on all nodes. Returns whether any had one.
    fn kill_scripts(&self) -> BoxFuture<'_, bool>;
}

/// Answers for this node, which needn't have a Redis port.
#[derive(Clone, Debug, Default)]
pub struct LocalRedis(Arc<OnceLock<Weak<RedisService>>>);

impl LocalRedis {
    /// Call this when the port opens.
    pub fn set_service(&self, service: &Arc<RedisService>) {
        self.0.get_or_init(|| Arc::downgrade(service));
    }

    /// The lines of `CLIENT LIST` for the connections that have a name, by which workers find each other.
    pub fn named_clients(&self) -> String {
        self.0
            .get()
            .and_then(Weak::upgrade)
            .map(|service| named_clients(&service))
            .unwrap_or_default()
    }
}
