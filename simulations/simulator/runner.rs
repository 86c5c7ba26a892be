//! Runs the seeds of a simulation that needs only one thread, and reports the result. A run of one seed first prints the
//! configuration that it derived from the seed. A failure has the timeline and the command that replays it.
use std::fmt::Display;
use std::panic::{self, AssertUnwindSafe};

use anyhow::{anyhow, bail, ensure};

use crate::options::RunOptions;
use crate::outcome::Outcome;
use crate::parallel::{self, FailedRun};
use crate::replay::replay_command;
use crate::timeline::Timeline;

/// A simulation with the scenarios `S`.
pub struct Runner<S: 'static> {
    /// The name of the program, for the command that replays a failure.
    pub program: &'static str,
    /// These run unless the command line names one.
    pub scenarios: &'static [S],
    /// The coverage marks that a set of runs of all scenarios must hit.
    pub required_marks: &'static [&'static str],
    /// Returns the sizes and fault rates of a seed.
    pub describe: fn(S, u64) -> String,
    pub simulate: fn(S, u64, Timeline) -> anyhow::Result<Outcome>,
}

impl<S: Copy + Display + Send + Sync> Runner<S> {
    /// Runs the seeds that `options` select, of `only` one scenario or of all, and prints their statistics.
    pub fn run_all(&self, only: Option<S>, options: &RunOptions) -> anyhow::Result<()> {
        let scenarios = if only.is_some() { only.as_slice() } else { self.scenarios };
        let is_replay = options.seed.is_some();
        let threads = if is_replay { 1 } else { options.threads() };
        let run = |scenario, seed| {
            if is_replay {
                println!("{}", self.title(scenario, seed));
            }
            self.run(scenario, seed, options.trace)
        };

        let mut totals = Outcome::default();
        let result = parallel::run_all(threads, options.runs(scenarios), run, |outcome| {
            totals.add(&outcome)
        });
        if let Err(FailedRun { scenario, seed, error }) = result {
            let args = format!("--scenario {scenario} --seed {seed} --trace");
            let replay = replay_command(self.program, &args, options.without.as_deref());
            bail!("{error}\nreplay: {replay}");
        }
        println!("{totals}");

        let mut missing = self.required_marks.to_vec();
        missing.retain(|mark| !totals.marks.contains_key(mark));
        if !missing.is_empty() && only.is_none() && !is_replay {
            println!("not covered by any run: {}", missing.join(", "));
            // Some faults are rare, and a busy machine completes few runs in a given time.
            ensure!(options.minutes.is_some(), "fixed seeds must cover all marks");
        }
        Ok(())
    }

    /// Runs one seed. `trace` is the verbosity of its [`Timeline`].
    pub fn run(&self, scenario: S, seed: u64, trace: u8) -> anyhow::Result<Outcome> {
        let timeline = Timeline::new(trace);
        let simulate = AssertUnwindSafe(|| (self.simulate)(scenario, seed, timeline.clone()));
        let result = panic::catch_unwind(simulate).unwrap_or_else(|_| bail!("the run panicked"));
        result.map_err(|error| {
            anyhow!("{}{}\n{error:#}", timeline.tail(), self.title(scenario, seed))
        })
    }

    /// Asserts that the seed, and nothing else, determines a run.
    pub fn assert_deterministic(&self, scenario: S) {
        let [first, again, other] =
            [7, 7, 8].map(|seed| self.run(scenario, seed, 0).expect("the seed passes").fingerprint);
        assert_eq!(first, again, "{scenario}");
        assert_ne!(first, other, "{scenario}");
    }

    fn title(&self, scenario: S, seed: u64) -> String {
        format!("{scenario}, seed {seed}: {}", (self.describe)(scenario, seed))
    }
}
