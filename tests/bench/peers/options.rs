//! Command-line options.
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::scenario::{Scenario, Workload};
use crate::systems::SystemKind;

/// Measures Orbweb and other systems under the same workload, in turns.
#[derive(Parser, Debug)]
#[command(name = "cargo bench --bench peers --", args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    /// Systems, in the order in which they take turns
    #[arg(long, value_delimiter = ',', value_enum, default_value = "orbweb,nats")]
    pub(crate) system: Vec<SystemKind>,
    /// Scenarios, by name or by the first part of the name, such as direct; defaults to all except churn and storm
    #[arg(long, value_delimiter = ',', value_parser = parse_scenario)]
    pub(crate) scenario: Vec<String>,
    /// Number of nodes, except in `four`; floor, socketio and mosquitto run only with 2
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(2..))]
    pub(crate) nodes: u8,
    /// Duration of each run
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) seconds: u32,
    /// Number of runs per system
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// Number of connections in `idle`; the open file limit must allow for them
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) connections: u32,
    /// Number of connections that `connect` opens
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) connects: u32,
    /// Number of subscribers in `fanout`, for a quick check; results with different numbers aren't comparable
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) subscribers: u32,
    /// Number of clients in `storm`; the open file limit must allow for them
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) reconnects: u32,
    /// Number of values that the nodes store in `data` [default: 100000]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keys: Option<u32>,
    /// Pins the load generator to the last core and the servers to the others, to approximate separate machines;
    /// results aren't comparable with runs without it
    #[arg(long)]
    pub(crate) apart: bool,
    /// Writes all results to this file
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
    /// The flag that `cargo bench` passes
    #[arg(long, hide = true, global = true)]
    bench: bool,
    #[command(flatten)]
    pub(crate) external: ExternalOptions,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

/// The servers of `--system centrifuge`.
#[derive(Args, Debug)]
#[command(next_help_heading = "Your own servers (--system centrifuge)")]
pub(crate) struct ExternalOptions {
    /// The IP address and port of each node. A scenario uses as many as it has nodes; repeat one to measure a single
    /// server
    #[arg(long, value_delimiter = ',')]
    pub(crate) address: Vec<SocketAddr>,
    /// The processes whose CPU time and memory count, with their descendants: the nodes, and their Redis
    #[arg(long, value_delimiter = ',')]
    pub(crate) pid: Vec<u32>,
    /// The HMAC secret with which the servers verify connection tokens (HS256)
    #[arg(long)]
    pub(crate) token_secret: Option<String>,
    /// The addresses accept TLS, with certificates for their IP addresses that this PEM file verifies. Only the
    /// scenarios `tls` then run
    #[arg(long)]
    pub(crate) tls_ca: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Draws a chart from the result files that --json wrote
    Chart {
        /// The SVG file to write
        svg: PathBuf,
        /// Result files written by --json
        #[arg(required = true)]
        figures: Vec<PathBuf>,
    },
    /// Executes a program that is killed when its parent exits
    #[command(hide = true)]
    Hold {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        words: Vec<OsString>,
    },
    /// Runs one node of the baseline server
    #[command(hide = true)]
    Floor {
        #[arg(long)]
        clients: SocketAddr,
        #[arg(long)]
        mesh: Option<SocketAddr>,
        #[arg(long)]
        join: Option<SocketAddr>,
    },
}

impl Options {
    /// Returns the selected scenarios, with the requested numbers of clients.
    pub(crate) fn scenarios(&self) -> Vec<Scenario> {
        let is_selected = |scenario: &Scenario| {
            let named = |name: &String| scenario.name == name || scenario.family() == name;
            self.scenario.is_empty() && !scenario.is_optional() || self.scenario.iter().any(named)
        };
        let mut selected: Vec<_> = Scenario::all().into_iter().filter(is_selected).collect();
        for scenario in &mut selected {
            match scenario.workload {
                Workload::Traffic { .. } if scenario.name.contains("fanout") => {
                    scenario.set_members(self.subscribers);
                }
                Workload::Traffic { .. } | Workload::Saturate | Workload::Churn { .. } => {}
                Workload::Idle => scenario.set_members(self.connections),
                Workload::Connect => scenario.set_members(self.connects),
                Workload::Storm => scenario.set_members(self.reconnects),
            }
            if scenario.family() != "four" {
                scenario.servers.nodes = self.nodes.into();
            }
            if let Some(keys) = self.keys.filter(|_| scenario.servers.keys > 0) {
                scenario.servers.keys = keys;
            }
        }
        selected
    }
}

fn parse_scenario(name: &str) -> Result<String, String> {
    let all = Scenario::all();
    if all.iter().any(|scenario| scenario.name == name || scenario.family() == name) {
        return Ok(name.to_owned());
    }
    let names: Vec<_> = all.iter().map(|scenario| scenario.name).collect();
    Err(format!("expected one of {}", names.join(", ")))
}
