//! Runs Orbweb under injected faults in three kinds of simulations, and checks its guarantees.
//!
//! The modules, in reading order:
//!
//! - [`simulate`] is the entry point of the two deterministic kinds, which use a virtual clock. `options` is its command
//!   line, `scenario` names the scenarios, `parallel` executes many runs, and `replay` says how to repeat one.
//! - `state_machines` runs the state machines of a cluster.
//! - `whole_nodes` runs whole nodes. Both kinds use the simulated `disk`.
//! - [`processes`] is the third kind, with its own entry point: real processes of the production binary.
//! - `value_clients` has the Redis clients that whole nodes and real processes share.
//! - `checkers` has one file for each guarantee.
//! - `harness` has the records that the checkers read, and the clients and parameters that whole nodes and real
//!   processes share.
#![expect(clippy::print_stdout, reason = "the report of a run goes to the terminal")]

mod checkers;
mod disk;
mod harness;
mod options;
mod parallel;
pub mod processes;
mod replay;
mod scenario;
pub mod simulate;
mod state_machines;
mod value_clients;
mod whole_nodes;
