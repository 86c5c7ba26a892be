//! The Redis-compatible frontend, for applications that use Redis between their processes. Pub/Sub goes over the bus,
//! and strings are values in the store. The ports own the sockets; this module translates commands.
//!
//! - [`resp`]: the wire format.
//! - [`commands`]: the command table.
//! - `connection.rs` runs the I/O loop of one client, `session.rs` dispatches its commands, and `pipeline.rs` tracks
//!   those in flight.
//! - [`values`]: key-value commands. `transaction.rs`: `MULTI` and `WATCH`. `cluster_wide.rs`: commands that query all
//!   nodes.
//! - [`script`]: Lua scripting.
//! - `pubsub.rs`: subscriptions and their messages. [`glob`]: pattern matching.
//! - `connection_commands.rs`, `client.rs`, `info.rs` and `sentinel.rs`: commands about the connection, the node and the cluster.
//! - `refusals.rs` reports unsupported commands to operators. `errors.rs` has the shared error replies.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod client;
mod cluster_wide;
pub mod commands;
mod connection;
mod connection_commands;
mod errors;
pub mod glob;
mod info;
mod pipeline;
mod pubsub;
mod refusals;
pub mod resp;
pub mod script;
mod sentinel;
mod session;
mod transaction;
pub mod values;

use std::sync::Arc;

use prometheus_client::registry::Registry;
use tokio::time::Instant;

use commands::CommandCounts;
pub use commands::is_supported;
use connection::RedisConnection;
use orbweb_client::bus::{Bus, BusSpace};
use orbweb_client::store::Store;
use orbweb_ports::{
    ConnectionError, PortConnection, PortService, Ports, RedisAddresses, RejectReason,
};
use orbweb_protocol::time::WallClock;
use orbweb_runtime::memory::MemoryBudget;
use refusals::UnknownCommands;
use script::Scripts;

/// The Redis version that the node reports. Client libraries infer from it which commands they may send.
const REPORTED_VERSION: &str = "7.2.0";

/// The node components and settings that the Redis frontend uses.
#[derive(Debug)]
pub struct RedisContext {
    /// The key-value store.
    pub store: Store,
    /// The bus for Pub/Sub.
    pub bus: Bus,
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
    /// The number of nodes that store a value.
    pub replication_factor: usize,
}

/// Serves the Redis protocol on a port.
#[derive(Debug)]
pub struct RedisService {
    context: RedisContext,
    started_at: Instant,
    command_counts: CommandCounts,
    unknown_commands: UnknownCommands,
    scripts: Scripts,
}

impl RedisService {
    /// Creates the service and registers its metrics in `registry`.
    pub fn new(context: RedisContext, registry: &mut Registry) -> Self {
        context.bus.set_matcher(BusSpace::Redis, glob::matches);
        let (counts, unknown) = (CommandCounts::default(), UnknownCommands::new(registry));
        let scripts = Scripts::new(
            context.store.clone(),
            context.bus.clone(),
            context.wall_clock,
            context.memory.clone(),
        );
        Self {
            context,
            started_at: Instant::now(),
            command_counts: counts,
            unknown_commands: unknown,
            scripts,
        }
    }
}

impl PortService for RedisService {
    async fn serve(self: Arc<Self>, connection: PortConnection) -> Result<(), ConnectionError> {
        RedisConnection::new(self, connection).serve().await
    }

    fn rejection_reply(&self, reason: RejectReason) -> &'static [u8] {
        match reason {
            RejectReason::TooManyConnections => b"-ERR max number of clients reached\r\n",
            RejectReason::OutOfMemory => b"-OOM the node has no memory for another connection\r\n",
            RejectReason::NotReady => b"-LOADING the node isn't ready yet\r\n",
        }
    }
}
