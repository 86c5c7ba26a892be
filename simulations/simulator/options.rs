//! The options that both simulation programs have: which seeds to run, and without which rule.
use std::num::NonZeroUsize;
use std::ops::Range;
use std::time::Instant;

use anyhow::ensure;
use clap::builder::TypedValueParser;
use clap::{Parser, value_parser};

/// The cluster sizes that `--scale` can measure.
pub const SCALE_NODES: Range<u64> = 3..1_001;

#[derive(Parser, Debug)]
pub struct RunOptions {
    /// Replay one seed.
    #[arg(long, conflicts_with_all = ["seeds", "minutes"])]
    pub seed: Option<u64>,
    /// The number of seeds to run, starting at `--from`.
    #[arg(long, default_value_t = 200, conflicts_with = "minutes")]
    pub seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    pub from: u64,
    /// Run random seeds for this many minutes. The scenarios take turns.
    #[arg(long)]
    pub minutes: Option<f64>,
    /// The number of runs at a time. The default is one for each CPU core.
    #[arg(long)]
    threads: Option<NonZeroUsize>,
    /// Disable a protocol rule; a check must then fail. Needs a build with `--cfg mutants`.
    #[arg(long)]
    pub without: Option<String>,
    /// Print the timeline: faults, claims, and what clients see. Give it twice to print every frame, too.
    #[arg(long, action = clap::ArgAction::Count)]
    pub trace: u8,
}

impl RunOptions {
    /// The number of runs at a time.
    pub fn threads(&self) -> usize {
        self.threads.or_else(|| std::thread::available_parallelism().ok()).map_or(1, usize::from)
    }

    /// The runs, as seed and scenario: each scenario with the requested seeds, or random seeds until the time is up.
    pub fn runs<'a, S: Copy + Sync>(
        &self,
        scenarios: &'a [S],
    ) -> Box<dyn Iterator<Item = (u64, S)> + Send + 'a> {
        if let Some(minutes) = self.minutes {
            let started_at = Instant::now();
            // The time may not suffice for all scenarios, so any of them may be the first.
            let turns = scenarios.iter().cycle().skip(rand::random_range(0..scenarios.len()));
            let turns =
                turns.take_while(move |_| started_at.elapsed().as_secs_f64() / 60.0 < minutes);
            // Whole-node scenarios with the same seed have the same cluster, so each run gets its own seed.
            return Box::new(turns.map(|scenario| (rand::random::<u32>().into(), *scenario)));
        }
        let (first, count) = self.seed.map_or((self.from, self.seeds), |seed| (seed, 1));
        let seeds = (first..=u64::MAX).take(count as usize);
        Box::new(seeds.flat_map(|seed| scenarios.iter().map(move |scenario| (seed, *scenario))))
    }

    /// Applies `--without`. `rules` has the names of the rules of each crate that the program runs.
    pub fn disable_rule(&self, rules: &[&[&str]]) -> anyhow::Result<()> {
        let Some(name) = self.without.as_deref() else { return Ok(()) };
        let names = rules.concat();
        ensure!(
            names.contains(&name),
            "unknown rule {name:?}; expected one of {}",
            names.join(", ")
        );
        ensure!(cfg!(mutants), "disabling rules needs the build of .ci/sim");

        orbweb_protocol::mutant::disable(name);
        Ok(())
    }
}

pub fn size_parser(within: Range<u64>) -> impl TypedValueParser<Value = usize> {
    value_parser!(u64).range(within).map(|number| number as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_runs_cover_all_scenarios_with_their_own_seeds_until_the_time_is_up() {
        let scenarios = ['a', 'b', 'c', 'd', 'e'];
        let draw = |minutes| -> Vec<_> {
            let options = RunOptions::parse_from(["simulations", "--minutes", minutes]);
            options.runs(&scenarios).take(scenarios.len()).collect()
        };
        let drawn = draw("600");
        assert!(scenarios.iter().all(|it| drawn.iter().any(|(_, drawn)| drawn == it)));
        assert!(drawn.iter().any(|(seed, _)| *seed != drawn[0].0), "{drawn:?}");
        assert_eq!(draw("0"), []);
    }
}
