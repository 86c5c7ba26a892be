//! Runs Orbweb in three kinds of worlds and checks its promises.
//!
//! In reading order: [`simulate`] is the program of the first two. `world` runs the cores under a virtual
//! clock, and `cluster` runs whole nodes under one. `client_backup` runs the part that tells applications of
//! GatewayWorker who is gone, and `bus` the part that carries messages between processes. `membership_cost` measures membership.
//! `plans` enumerates short plans of faults for the cores.
//! [`chaos`] is the program of the third: real processes of the shipped binary.
//! `checkers` has one file for each promise.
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
