//! The options of the command line.
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Parser, Subcommand};

use crate::scenario::{Scenario, Workload};
use crate::systems::SystemKind;

/// Measures Orbweb and its peers on the same work, in turns.
#[derive(Parser, Debug)]
#[command(name = "cargo bench --bench peers --", args_conflicts_with_subcommands = true)]
pub(crate) struct Options {
    /// Systems, in the order in which they take turns
    #[arg(
        long,
        value_delimiter = ',',
        value_enum,
        default_value = "floor,orbweb,nats,socketio,mosquitto"
    )]
    pub(crate) system: Vec<SystemKind>,
    /// Scenarios by name, or by the first part of it, such as direct; all but churn if none is given
    #[arg(long, value_delimiter = ',', value_parser = parse_scenario)]
    pub(crate) scenario: Vec<String>,
    /// How long each run lasts
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) seconds: u32,
    /// How often each system has its turn
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// Connections of `idle`; the limit of open files must allow for them
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) connections: u32,
    /// Connections that `connect` makes
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) connects: u32,
    /// Subscribers of `fanout`, for a quick look; figures of others don't compare
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(2..))]
    pub(crate) subscribers: u32,
    /// Gives the load generator the last core for itself, and the servers the others, as if they were
    /// machines apart; figures of runs without it don't compare
    #[arg(long)]
    pub(crate) apart: bool,
    /// Writes all figures into this file
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,
    /// What `cargo bench` adds
    #[arg(long, hide = true, global = true)]
    bench: bool,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Draws the figures that --json wrote, of one or several runs
    Chart {
        /// The picture to write
        svg: PathBuf,
        /// What --json wrote
        #[arg(required = true)]
        figures: Vec<PathBuf>,
    },
    /// Becomes another program that ends with the one that started it
    #[command(hide = true)]
    Hold {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        words: Vec<OsString>,
    },
    /// One node of the floor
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
    /// The scenarios that are asked for, sized as asked.
    pub(crate) fn scenarios(&self) -> Vec<Scenario> {
        let is_selected = |scenario: &Scenario| {
            let named = |name: &String| scenario.name == name || scenario.family() == name;
            self.scenario.is_empty() && !scenario.is_long_running()
                || self.scenario.iter().any(named)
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
    Err(format!("scenarios are {}", names.join(", ")))
}
