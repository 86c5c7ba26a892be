//! The command line.
use std::ops::Range;

use clap::Parser;
use simulator::options::{RunOptions, SCALE_NODES, size_parser};

use crate::scenario::Scenario;
use crate::world::plans::PlanOptions;
use crate::world::plans::plan::{Plan, STEPS_MAX};

/// The allowed numbers of steps of enumerated plans.
const DEPTHS: Range<u64> = 1..STEPS_MAX as u64 + 1;

/// Simulations of Orbweb's state machines. The program `simulations` runs whole nodes.
#[derive(Parser, Debug)]
pub(crate) struct Arguments {
    /// The scenario to run. The default is all.
    #[arg(long)]
    pub(crate) scenario: Option<Scenario>,
    #[command(flatten)]
    pub(crate) run: RunOptions,
    /// Measure the cost of the state machines at these cluster sizes, without random faults: 3,10,30,100.
    #[arg(long, value_delimiter = ',', value_parser = size_parser(SCALE_NODES), value_name = "NODES")]
    pub(crate) scale: Vec<usize>,
    /// Run the seeds and plans that have shown a bug, and check determinism.
    #[arg(long)]
    pub(crate) regressions: bool,
    /// List the rules that `--without` can disable.
    #[arg(long)]
    pub(crate) rules: bool,
    /// Run enumerated fault plans against values, with up to this many steps.
    #[arg(long, value_parser = size_parser(DEPTHS), value_name = "DEPTH", num_args = 0..=1)]
    #[arg(default_missing_value = "3", conflicts_with_all = ["scenario", "seed", "minutes"])]
    pub(crate) plans: Option<usize>,
    /// The maximum number of plans per length and cluster. `--from 1` runs the next sample.
    #[arg(long, default_value_t = 60, requires = "plans", value_name = "PLANS")]
    pub(crate) sample: u64,
    /// Run only the plans in which two or three nodes crash, drain, start and are replaced.
    #[arg(long, requires = "plans")]
    pub(crate) lifecycle: bool,
    /// Continue after failing plans, and print how many plans show each anomaly.
    #[arg(long, requires = "plans")]
    pub(crate) keep_going: bool,
    /// Run one plan: '3 majority: cut a 6s inside; +pause b 15s both'.
    #[arg(long, conflicts_with_all = ["scenario", "plans"])]
    pub(crate) plan: Option<Plan>,
}

impl Arguments {
    pub(crate) fn plan_options(&self) -> PlanOptions {
        PlanOptions {
            seed: self.run.seed,
            from: self.run.from,
            sample: self.sample,
            only_lifecycle: self.lifecycle,
            keep_going: self.keep_going,
            threads: self.run.threads(),
            trace: self.run.trace,
            without: self.run.without.clone(),
        }
    }
}
