//! Orbweb: N copies of one binary form a cluster for realtime messaging.
//!
//! The modules in reading order. Apart from `config`, which shells use too, a module uses only modules
//! below it:
//!
//! - [`cli`]: the command line, a file for each command.
//! - [`config`]: what an operator can set, and how it is checked.
//! - [`node`]: the composition root. It wires the parts and decides nothing.
//! - [`maintenance`]: how a running node looks after itself: its view, its readiness, its memory.
//! - [`engine`]: the one task that runs the cores: events in, actions out to the shells.
//! - Shells, which move bytes and events and don't know each other:
//!   [`gateway`] (clients over WebSocket and HTTP), [`peers`] (links over QUIC, and TCP beside them), [`membership`] (gossip),
//!   [`api`] (server API, health, metrics). [`gatewayworker`] (PHP applications of GatewayWorker and their clients)
//!   has the WebSocket codec and the limits of the gateway, and the gateway reads certificates with the code of the
//!   links.
//! - [`pusher`]: translates between Pusher's protocol and the gateway and the server API.
//! - [`workerman`]: serves Workerman's clients for Channel and GlobalData from the bus and the store.
//! - [`ports`]: what the ports for an application's own processes share: sockets, limits, passwords, metrics.
//! - [`redis`]: translates between the protocol of Redis and the store and the bus.
//! - [`outbox_table`]: publishes what applications write into a table of PostgreSQL.
//! - [`data_dir`]: the folder in which a node keeps what it holds while all nodes are down.
//! - [`bus`]: messages between the processes of applications, on all nodes.
//! - `reliable_channel`: brings words to another node once and in their order, for the bus and for GatewayWorker.
//! - [`hooks`]: how the gateway asks a backend about clients.
//! - [`store`]: the values and queues of the cluster, for shells.
//! - [`mailbox`]: the queues between shells and cores.
//! - [`log`] and [`nonblocking_writer`]: output that never holds a node up.
//! - `php`: reads and writes values as PHP serializes them.
//! - [`sanitize`]: words of others, so that they can neither command a terminal nor begin a line of the log.
//! - [`tasks`]: starts all tasks and threads, so that none ends unnoticed.
//! - [`traces`]: follows some publications, for a collector of OpenTelemetry.
//! - [`request_body`]: reads the bodies of HTTP requests, bounded in bytes, time and memory.
//! - [`memory`]: how much memory a node may use, and how much its parts take.
//! - [`allocator`]: gives memory back to the system.
//! - [`latency`]: how long messages take, for metrics.
//! - [`read`]: reads files that an operator names.
//! - [`root_cas`]: the authorities that the system trusts.
//! - [`linger`]: lets a busy thread wait a moment, so that it handles together what comes meanwhile.
//! - The cores, which decide, and neither wait nor touch a socket: [`delivery`] on the clients' side,
//!   [`ownership`] on the slots' side. Below them are [`protocol`], the types that all parts share, [`disk`], the data
//!   that a node keeps while it is down, and [`mutant`], the rules that a test build switches off to check the tests.
//!   [`histogram`] and [`small_map`] are helpers.
//!
//! Crates of their own are the cores, the links, the tasks and the reader of files, in `cores/`, `peers/`, `tasks/` and
//! `reading/`, and `import/`, which knows the configuration of Centrifugo.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

pub mod allocator;
pub mod api;
pub mod bus;
pub mod cli;
pub mod config;
pub mod data_dir;
pub mod engine;
pub mod gateway;
pub mod gatewayworker;
pub mod hooks;
pub mod latency;
pub mod linger;
pub mod log;
pub mod mailbox;
pub mod maintenance;
pub mod membership;
pub mod memory;
pub mod node;
pub mod nonblocking_writer;
pub mod outbox_table;
mod php;
pub mod ports;
pub mod pusher;
pub mod redis;
mod reliable_channel;
pub mod request_body;
pub mod root_cas;
pub mod sanitize;
pub mod store;
pub mod traces;
pub mod workerman;

#[cfg(test)]
#[path = "../tests/support/log_capture.rs"]
mod log_capture;
#[cfg(test)]
#[path = "../tests/support/stepped_clock.rs"]
mod stepped_clock;
#[cfg(test)]
#[path = "../tests/support/timing.rs"]
mod timing;

pub use orbweb_cores::{delivery, disk, histogram, mutant, ownership, protocol, small_map};
pub use orbweb_peers as peers;
pub use orbweb_reading as reading;
pub use orbweb_tasks as tasks;
