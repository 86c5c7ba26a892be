//! The command line.
use std::ops::Range;
use std::path::PathBuf;

use clap::{Parser, Subcommand};
use simulator::options::{RunOptions, SCALE_NODES, size_parser};

use crate::processes;
use crate::scenario::Scenario;
use crate::whole_nodes::frozen::Workload;

/// The allowed numbers of whole nodes. Three is the minimum that has a node between two others.
const NODES: Range<u64> = 3..101;
/// The allowed numbers of clients of whole nodes.
const CLIENTS: Range<u64> = 1..201;

/// Simulations of Orbweb's nodes. The program `state-machines` simulates only their core.
#[derive(Parser, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
    #[command(flatten)]
    pub(crate) run: RunOptions,
    /// The scenario to run. The default is `closings` and `bus`.
    #[arg(long)]
    pub(crate) scenario: Option<Scenario>,
    /// Run all whole-node scenarios, unless `--scenario` is given.
    #[arg(long, conflicts_with = "scenario")]
    pub(crate) whole: bool,
    /// Check determinism: run one seed of each whole-node scenario twice, and compare.
    #[arg(long)]
    pub(crate) meta: bool,
    /// Measure the cost of membership at these cluster sizes: 3,10,30,100.
    #[arg(long, value_delimiter = ',', value_parser = size_parser(SCALE_NODES), value_name = "NODES")]
    pub(crate) scale: Vec<usize>,
    /// List the rules that `--without` can disable.
    #[arg(long)]
    pub(crate) rules: bool,
    /// Override the initial number of whole nodes.
    #[arg(long, value_parser = size_parser(NODES))]
    pub(crate) nodes: Option<usize>,
    /// Override the number of clients of whole nodes.
    #[arg(long, value_parser = size_parser(CLIENTS))]
    pub(crate) clients: Option<usize>,
    /// Steps of a `swarm` plan to skip, by number: 3,5.
    #[arg(long, value_delimiter = ',')]
    pub(crate) leave_out: Vec<usize>,
    /// Shrink a failing `swarm` seed to the smallest run that fails in the same way.
    #[arg(long, requires = "seed", requires = "scenario")]
    pub(crate) shrink: bool,
    /// Write an HTML report of one whole-node run.
    #[arg(long, requires = "seed", value_name = "FILE.html")]
    pub(crate) report: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    Chaos(processes::Arguments),
    /// Runs a workload of `.ci/instructions`.
    Frozen {
        workload: Workload,
    },
}

impl Arguments {
    /// Whether an option is given that applies only to whole-node runs.
    pub(crate) fn has_whole_node_options(&self) -> bool {
        let has_sizes = self.nodes.is_some() || self.clients.is_some();
        has_sizes || !self.leave_out.is_empty() || self.report.is_some()
    }
}
