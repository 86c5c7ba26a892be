//! Gives the door for Redis the parts of the node that it needs.
use std::sync::Arc;

use prometheus_client::registry::Registry;

use super::ports::PortParts;
use crate::redis::{RedisDoor, RedisParts};

pub(super) fn service(parts: &PortParts<'_>, registry: &mut Registry) -> Arc<RedisDoor> {
    let parts = RedisParts {
        store: parts.store.clone(),
        bus: parts.bus.clone(),
        ports: parts.ports.clone(),
        memory: parts.memory.clone(),
        wall: parts.wall,
        addresses: parts.redis.clone(),
        sentinel_name: parts.config.ports.redis.sentinel_name.clone(),
        copies: parts.config.copies.into(),
    };
    Arc::new(RedisDoor::new(parts, registry))
}
