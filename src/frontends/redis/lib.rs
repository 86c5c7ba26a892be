//! The Redis-compatible frontend, for applications that use Redis between their processes. Pub/Sub goes over the bus
//! (the cluster's messaging between backend processes), and keys are values in the store. The ports own the sockets;
//! this module translates commands.
//!
//! - [`resp`]: the wire format.
//! - [`commands`]: the command table.
//! - [`RedisContext`] has the node's components, and [`RedisService`] the state that all connections share.
//! - `connection.rs` runs the I/O loop of one client, `session.rs` dispatches its commands, and `pipeline.rs` sends
//!   them to the owners in batches. `session/` has the commands that operate on the session, including transactions,
//!   and the emulation of Sentinel and Redis Cluster.
//! - `output.rs` writes replies within the node's memory.
//! - [`values`]: key-value commands. `cluster_wide.rs`: commands that query all nodes.
//! - `blocking.rs`: pops that wait. `expired.rs`: notifications about expired keys.
//! - [`script`]: Lua scripting. `remote.rs` runs scripts and complex commands on the node that owns their slot.
//! - `pubsub.rs`: subscriptions and their messages. [`glob`]: pattern matching.
//! - `refusals.rs` reports unsupported commands to operators. `errors.rs` has the shared error replies.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod blocking;
mod cluster_wide;
pub mod commands;
mod connection;
mod context;
mod errors;
mod expired;
pub mod glob;
mod outage;
mod output;
mod peers;
mod pipeline;
mod pubsub;
mod refusals;
mod remote;
pub mod resp;
pub mod script;
mod service;
mod session;
pub mod values;

pub use commands::is_supported;
pub use context::RedisContext;
pub use expired::publish_expired_keys;
pub use peers::{LocalRedis, RedisPeers};
pub use remote::RemoteRunner;
pub use service::RedisService;
