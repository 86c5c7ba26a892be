//! The dependencies that the node passes to this frontend.
use std::sync::Arc;
use std::time::Duration;

use crate::RedisPeers;
use orbweb_client::bus::Bus;
use orbweb_client::store::Store;
use orbweb_ports::{Ports, RedisAddresses};
use orbweb_protocol::time::WallClock;
use orbweb_protocol::value::CacheRule;
use orbweb_runtime::memory::MemoryBudget;

/// The node components and settings that the Redis frontend uses.
#[derive(Debug)]
pub struct RedisContext {
    /// The key-value store.
    pub store: Store,
    /// The cluster's messaging between backend processes, which carries Pub/Sub.
    pub bus: Bus,
    /// The other nodes.
    pub peers: Arc<dyn RedisPeers>,
    /// The connection list.
    pub ports: Ports,
    /// The node's memory budget.
    pub memory: MemoryBudget,
    /// The clock for Unix timestamps.
    pub wall_clock: WallClock,
    /// The addresses at which this node and its peers serve Redis.
    pub addresses: RedisAddresses,
    /// The master name that Sentinel clients ask for.
    pub sentinel_name: String,
    /// How long commands wait while this node can't serve.
    pub outage_wait: Duration,
    /// The number of nodes that store a value.
    pub replication_factor: usize,
    /// The keys that may be evicted.
    pub caches: Vec<CacheRule>,
    /// Whether the names of expired keys are published.
    pub notifies_expired: bool,
}
