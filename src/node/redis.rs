//! Builds the Redis frontend from the components of the node.
use std::sync::Arc;

use prometheus_client::registry::Registry;

use super::ports::PortDependencies;
use orbweb_redis::{RedisContext, RedisService};

pub(super) fn service(deps: &PortDependencies<'_>, registry: &mut Registry) -> Arc<RedisService> {
    let deps = RedisContext {
        store: deps.store.clone(),
        bus: deps.bus.clone(),
        ports: deps.ports.clone(),
        memory: deps.memory.clone(),
        wall_clock: deps.wall,
        addresses: deps.redis.clone(),
        sentinel_name: deps.config.ports.redis.sentinel_name.clone(),
        replication_factor: deps.config.copies.into(),
    };
    Arc::new(RedisService::new(deps, registry))
}
