//! The door for applications that use Redis between their processes: messages go over the bus, and strings are values
//! of the store. The ports have the sockets; this part translates.
//!
//! - [`resp`]: the wire format.
//! - [`commands`]: the one table of all commands.
//! - `connection` moves the bytes of one client, `session` decides about each of its commands, and `pipeline` has those
//!   that are under way together.
//! - [`values`]: commands on values; `transaction`: `MULTI` and `WATCH`; `cluster_wide`: commands that ask all nodes.
//! - [`script`]: scripts in Lua.
//! - `pubsub`: subscriptions and their messages; [`glob`]: their patterns.
//! - `connection_commands`, `client`, `info` and `sentinel` answer about the connection, the node and the cluster.
//! - `refusals` tells operators of commands that the node lacks, and `errors` has what clients are told.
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

use crate::bus::{Bus, BusSpace};
use crate::memory::MemoryBudget;
use crate::ports::{
    ConnectionError, PortConnection, PortService, Ports, RedisAddresses, RejectReason,
};
use crate::protocol::time::WallClock;
use crate::store::Store;
use commands::CommandCounts;
pub use commands::is_supported;
use connection::RedisConnection;
use refusals::UnknownCommands;
use script::Scripts;

/// The version of Redis that the node claims to be. Libraries infer from it what they may send.
const REPORTED_VERSION: &str = "7.2.0";

/// The parts of the node that the door uses.
#[derive(Debug)]
pub struct RedisContext {
    /// The values.
    pub store: Store,
    /// The messages between processes.
    pub bus: Bus,
    /// The list of connections.
    pub ports: Ports,
    /// The node's memory.
    pub memory: MemoryBudget,
    /// For times that count from 1970.
    pub wall_clock: WallClock,
    /// Where this node and the others serve Redis.
    pub addresses: RedisAddresses,
    /// The name under which clients of Sentinel ask for the master.
    pub sentinel_name: String,
    /// How many nodes hold a value.
    pub replication_factor: usize,
}

/// See the module.
#[derive(Debug)]
pub struct RedisService {
    context: RedisContext,
    started_at: Instant,
    command_counts: CommandCounts,
    unknown_commands: UnknownCommands,
    scripts: Scripts,
}

impl RedisService {
    /// A door whose metrics are in `registry`.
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
