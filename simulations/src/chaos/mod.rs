//! Real processes: five nodes of the shipped binary, each on a host of its own made of network
//! namespaces, under faults of processes, of the network and of resources. The clients are those of
//! whole nodes, over TCP, and the real SDK; the checkers are the same.
//!
//! In reading order: `options` is the command line, `unshare` gives the run processes and a network of its own,
//! `schedule` draws `fault`s from the seed, and `setup` the sizes. `hosts` is the network, `node` is a
//! process, and `status_client` asks it. `endpoints` and `balancer` lead clients to nodes, and `sdk` is a real
//! client. `values` uses and checks values, through the client in `redis`. `processes` holds all of them
//! together, `inject` carries out faults, and `rest` waits until all is well.
//! `run` plays the schedule, and `summary` reports the result.
mod balancer;
mod convergence;
mod endpoints;
mod fault;
mod hosts;
mod inject;
mod node;
mod options;
mod processes;
mod redis;
mod run;
mod schedule;
mod sdk;
mod setup;
mod status_client;
mod summary;
mod unshare;
mod values;

use std::process::ExitCode;

use clap::Parser as _;

use options::Arguments;

/// The program `chaos`.
pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let result = match arguments.inside {
        Some(seed) => run::run(&arguments, seed),
        None => unshare::run(&arguments),
    };
    result.unwrap_or_else(|error| {
        println!("{error:#}");
        ExitCode::FAILURE
    })
}
