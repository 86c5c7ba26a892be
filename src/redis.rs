//! The door for applications that use Redis between their processes: messages go over the bus, and strings are values
//! of the store. The ports have the sockets; this part translates.
//!
//! - [`resp`]: the wire format.
//! - [`commands`]: the one table of all commands.
//! - `connection` moves the bytes of one client, `session` decides about each of its commands, and `pipeline` has those
//!   that are under way together.
//! - [`values`]: commands on values; `transaction`: `MULTI` and `WATCH`; `surveys`: commands that ask all nodes.
//! - [`script`]: scripts in Lua.
//! - `pubsub`: subscriptions and their messages; [`glob`]: their patterns.
//! - `greeting`, `client`, `info` and `sentinel` answer about the connection, the node and the cluster.
//! - `refusals` tells operators of commands that the node lacks, and `errors` has what clients are told.
mod client;
pub mod commands;
mod connection;
mod errors;
pub mod glob;
mod greeting;
mod info;
mod pipeline;
mod pubsub;
mod refusals;
pub mod resp;
pub mod script;
mod sentinel;
mod session;
mod surveys;
mod transaction;
pub mod values;

use std::sync::Arc;

use prometheus_client::registry::Registry;
use tokio::time::Instant;

use crate::bus::{Bus, BusSpace};
use crate::memory::Memory;
use crate::ports::{PortConnection, PortService, Ports, RedisAddresses, Unwelcome, WireError};
use crate::protocol::time::WallClock;
use crate::store::Store;
use commands::CommandCounts;
pub use commands::is_served;
use connection::RedisConnection;
use refusals::UnknownCommands;
use script::Scripts;

/// The version of Redis that the node claims to be. Libraries infer from it what they may send.
const CLAIMED_VERSION: &str = "7.2.0";

/// The parts of the node that the door uses.
#[derive(Debug)]
pub struct RedisParts {
    /// The values.
    pub store: Store,
    /// The messages between processes.
    pub bus: Bus,
    /// The list of connections.
    pub ports: Ports,
    /// The node's memory.
    pub memory: Memory,
    /// For times that count from 1970.
    pub wall: WallClock,
    /// Where this node and the others serve Redis.
    pub addresses: RedisAddresses,
    /// The name under which clients of Sentinel ask for the master.
    pub sentinel_name: String,
    /// How many nodes hold a value.
    pub copies: usize,
}

/// See the module.
#[derive(Debug)]
pub struct RedisDoor {
    parts: RedisParts,
    opened: Instant,
    counts: CommandCounts,
    unknown: UnknownCommands,
    scripts: Scripts,
}

impl RedisDoor {
    /// A door whose metrics are in `registry`.
    pub fn new(parts: RedisParts, registry: &mut Registry) -> Self {
        parts.bus.set_matcher(BusSpace::Redis, glob::fits);
        let (counts, unknown) = (CommandCounts::default(), UnknownCommands::new(registry));
        let scripts =
            Scripts::new(parts.store.clone(), parts.bus.clone(), parts.wall, parts.memory.clone());
        Self { parts, opened: Instant::now(), counts, unknown, scripts }
    }
}

impl PortService for RedisDoor {
    async fn serve(self: Arc<Self>, connection: PortConnection) -> Result<(), WireError> {
        RedisConnection::new(self, connection).serve().await
    }

    fn farewell(&self, why: Unwelcome) -> &'static [u8] {
        match why {
            Unwelcome::TooMany => b"-ERR max number of clients reached\r\n",
            Unwelcome::NoMemory => b"-OOM the node has no memory for another connection\r\n",
            Unwelcome::NotReady => b"-LOADING the node isn't ready yet\r\n",
        }
    }
}
