//! Protocol-independent code for the ports that serve an application's own processes (Redis and Workerman clients).
//!
//! Each protocol implements [`PortService`]. Each connection has a [`BufferedSocket`] for I/O and a [`ConnectionEntry`]
//! in the connection list.
//!
//! - `listener.rs` binds an address, and `admission.rs` accepts or rejects connections.
//! - [`Handover`] passes listeners and connections to the node's next process.
//! - `tls.rs` performs TLS handshakes, and `time_slice.rs` keeps a busy connection from occupying its thread.
//! - `registry.rs` has the connection list, and `connection_state.rs` the items of that list.
//! - `settings.rs` has the reloadable settings, and `metrics.rs` the metrics.
//! - `sentinel.rs` has the addresses at which nodes serve Redis.
//!
//! Connections run as tasks on the engine's runtime, because most commands make a round trip to the engine.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod admission;
mod connection_state;
mod entry;
mod error;
mod handover;
mod listener;
mod metrics;
mod registry;
mod sentinel;
mod service;
mod settings;
mod socket;
#[cfg(test)]
mod tests;
mod time_slice;
mod tls;

pub use connection_state::{ConnectionInfo, SocketInfo};
pub use entry::ConnectionEntry;
pub use error::ConnectionError;
pub use handover::{Handover, SavedSession};
pub use listener::PortListener;
pub use orbweb_config::PortProtocol;
pub use registry::Ports;
pub use sentinel::RedisAddresses;
pub use service::{PortConnection, PortService, RejectReason};
pub use settings::{PortRights, PortSettings};
pub use socket::{BufferedSocket, SocketEvent};
pub use time_slice::yield_if_due;
pub use tls::PortTls;
