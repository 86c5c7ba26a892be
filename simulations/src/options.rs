//! The command line of the deterministic simulations.
use std::num::NonZeroUsize;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Instant;

use clap::builder::TypedValueParser;
use clap::{Parser, value_parser};

use crate::scenario::Scenario;
use crate::state_machines::plans::PlanOptions;
use crate::state_machines::plans::plan::{Plan, STEPS_MAX};

/// The allowed numbers of whole nodes. Three is the minimum that has a node between two others.
const NODES: Range<u64> = 3..101;
/// The cluster sizes that `--scale` can measure.
const SCALE_NODES: Range<u64> = 3..1_001;
/// The allowed numbers of clients of whole nodes.
const CLIENTS: Range<u64> = 1..201;

/// The allowed numbers of steps of enumerated plans.
const DEPTHS: Range<u64> = 1..STEPS_MAX as u64 + 1;

/// Deterministic simulations of Orbweb.
#[derive(Parser, Debug)]
pub(crate) struct Arguments {
    /// The scenario to run. The default is all state machine scenarios.
    #[arg(long)]
    pub(crate) scenario: Option<Scenario>,
    /// Run all whole-node scenarios, unless `--scenario` is given.
    #[arg(long, conflicts_with = "scenario")]
    pub(crate) whole: bool,
    /// Check determinism: run one seed of each whole-node scenario twice, and compare.
    #[arg(long)]
    pub(crate) meta: bool,
    /// Replay one seed.
    #[arg(long, conflicts_with_all = ["seeds", "minutes"])]
    pub(crate) seed: Option<u64>,
    /// The number of seeds to run, starting at `--from`.
    #[arg(long, default_value_t = 200, conflicts_with = "minutes")]
    pub(crate) seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    pub(crate) from: u64,
    /// Run random seeds for this many minutes. The scenarios take turns.
    #[arg(long)]
    pub(crate) minutes: Option<f64>,
    /// The number of runs at a time. The default is one for each CPU core.
    #[arg(long)]
    threads: Option<NonZeroUsize>,
    /// Disable a protocol rule; a check must then fail. Needs a build with `--cfg mutants`.
    #[arg(long)]
    pub(crate) without: Option<String>,
    /// Measure the cost of the state machines at these cluster sizes, without random faults: 3,10,30,100.
    #[arg(long, value_delimiter = ',', value_parser = size_parser(SCALE_NODES), value_name = "NODES")]
    pub(crate) scale: Vec<usize>,
    /// Run enumerated fault plans against values, with up to this many steps.
    #[arg(long, value_parser = size_parser(DEPTHS), value_name = "DEPTH", num_args = 0..=1)]
    #[arg(default_missing_value = "3", conflicts_with_all = ["scenario", "whole", "seed", "minutes"])]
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
    #[arg(long, conflicts_with_all = ["scenario", "whole", "plans"])]
    pub(crate) plan: Option<Plan>,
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
    /// Print the timeline: faults, claims, and what clients see. Give it twice to print every frame, too.
    #[arg(long, action = clap::ArgAction::Count)]
    pub(crate) trace: u8,
}

impl Arguments {
    /// The number of runs at a time.
    pub(crate) fn threads(&self) -> usize {
        self.threads.or_else(|| std::thread::available_parallelism().ok()).map_or(1, usize::from)
    }

    pub(crate) fn plan_options(&self) -> PlanOptions {
        let Self { seed, from, sample, lifecycle: only_lifecycle, keep_going, trace, .. } = *self;
        let (threads, without) = (self.threads(), self.without.clone());
        PlanOptions { seed, from, sample, only_lifecycle, keep_going, threads, trace, without }
    }

    /// Whether an option is given that applies only to whole-node runs.
    pub(crate) fn has_whole_node_options(&self) -> bool {
        let has_sizes = self.nodes.is_some() || self.clients.is_some();
        has_sizes || !self.leave_out.is_empty() || self.report.is_some()
    }
}

fn size_parser(within: Range<u64>) -> impl TypedValueParser<Value = usize> {
    value_parser!(u64).range(within).map(|number| number as usize)
}

/// The runs, as seed and scenario: each scenario with the requested seeds, or random seeds until the time is up.
pub(crate) fn runs<'a>(
    args: &Arguments,
    scenarios: &'a [Scenario],
) -> Box<dyn Iterator<Item = (u64, Scenario)> + Send + 'a> {
    if let Some(minutes) = args.minutes {
        let started_at = Instant::now();
        // The time may not suffice for all scenarios, so any of them may be the first.
        let turns = scenarios.iter().cycle().skip(rand::random_range(0..scenarios.len()));
        let turns = turns.take_while(move |_| started_at.elapsed().as_secs_f64() / 60.0 < minutes);
        // Whole-node scenarios with the same seed have the same cluster, so each run gets its own seed.
        return Box::new(turns.map(|scenario| (rand::random::<u32>().into(), *scenario)));
    }
    let (first, count) = args.seed.map_or((args.from, args.seeds), |seed| (seed, 1));
    let seeds = (first..=u64::MAX).take(count as usize);
    Box::new(seeds.flat_map(|seed| scenarios.iter().map(move |scenario| (seed, *scenario))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_runs_cover_all_scenarios_with_their_own_seeds_until_the_time_is_up() {
        let draw = |minutes| -> Vec<_> {
            let args = Arguments::parse_from(["simulations", "--whole", "--minutes", minutes]);
            runs(&args, &Scenario::WHOLE_NODE).take(Scenario::WHOLE_NODE.len()).collect()
        };
        let drawn = draw("600");
        assert!(Scenario::WHOLE_NODE.iter().all(|it| drawn.iter().any(|(_, drawn)| drawn == it)));
        assert!(drawn.iter().any(|(seed, _)| *seed != drawn[0].0), "{drawn:?}");
        assert_eq!(draw("0"), []);
    }
}
