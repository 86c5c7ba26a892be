//! Runs Orbweb under injected faults in three kinds of environments, and checks its guarantees.
//!
//! The modules, in reading order:
//!
//! - [`simulate`] is the entry point of the two deterministic simulators, which use a virtual clock. `world` runs the
//!   state machines, and `cluster` runs whole nodes.
//! - `client_backup.rs` simulates how GatewayWorker applications learn that the clients of a dead node have closed.
//! - `bus` simulates the message bus between processes.
//! - `membership_cost.rs` measures the CPU cost of membership.
//! - `plans` enumerates short fault plans for the state machines.
//! - [`chaos`] is the entry point of the third kind: real processes of the production binary.
//! - `checkers` has one file for each guarantee.
#![expect(clippy::print_stdout, reason = "the report of a run goes to the terminal")]

mod bus;
pub mod chaos;
mod checkers;
mod client_backup;
mod clients;
mod cluster;
mod disk;
mod entropy;
mod membership;
mod membership_cost;
mod network;
mod options;
mod outcome;
mod parallel;
mod plans;
mod scenario;
mod shrink;
pub mod simulate;
mod whole_nodes;
mod world;
