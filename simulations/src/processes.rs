//! Chaos tests with real processes. Five nodes of the production binary each run in their own network namespace, under
//! process, network and resource faults. The clients are the virtual clients of the whole-node simulation, over TCP,
//! and the real SDK. The checkers are the same, too.
//!
//! In reading order: `options` is the command line, and `unshare` isolates the run in its own namespaces. `schedule`
//! generates `fault`s from the seed, and `setup` the parameters. `hosts` is the network, `node` is a process, and
//! `status_client` queries it. `endpoints` and `balancer` route clients to nodes, and `sdk` is a real client.
//! `cluster` ties all of these together, `inject` injects faults, and `convergence` waits for recovery.
//! `run` executes the schedule, and `summary` reports the result.
mod balancer;
mod cluster;
mod convergence;
mod endpoints;
mod fault;
mod hosts;
mod inject;
mod node;
mod options;
mod run;
mod schedule;
mod sdk;
mod setup;
mod status_client;
mod summary;
mod unshare;

use std::process::ExitCode;

pub(crate) use options::Arguments;

/// Runs the subcommand `chaos`.
pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    match arguments.inside {
        Some(seed) => run::run(arguments, seed),
        None => unshare::run(arguments),
    }
}
