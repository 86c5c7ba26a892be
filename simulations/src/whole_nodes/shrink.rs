//! Shrinks a failing `swarm` run to the smallest one that fails in the same way. It removes whole fault classes, then
//! single steps, then nodes and clients. Each attempt runs in its own process.
mod minimise;

use std::collections::BTreeSet;
use std::fmt;

use anyhow::{Context as _, bail, ensure};

use super::plan::{FaultClass, Step};
use super::run;
use super::run_spec::RunSpec;
use crate::options::Arguments;
use crate::scenario::Scenario;
use simulator::parallel::{self, FailedRun};

/// Maximum number of runs in a search.
const RUNS_MAX: usize = 400;
/// Node counts to try, smallest first, if the seed has more.
const FEWER_NODES: [usize; 2] = [3, 4];
/// Client counts to try, smallest first, if the seed has more.
const FEWER_CLIENTS: [usize; 7] = [1, 2, 3, 5, 8, 12, 16];

/// Shrinks the seed from the command line, and prints the result.
pub(crate) fn shrink(args: &Arguments) -> anyhow::Result<()> {
    let (Some(Scenario::Swarm), Some(seed)) = (args.scenario, args.run.seed) else {
        bail!("only a seed of {} can be shrunk", Scenario::Swarm);
    };
    let without = args.run.without.as_deref();
    let original = RunSpec::new(Scenario::Swarm, seed, args);
    let decision = run::failure_in_subprocess(&original, without)?;
    let decision = decision
        .with_context(|| format!("the run passes: {}", original.replay_command(without)))?;
    println!("{} steps fail: {decision}", original.plan().steps.len());
    let mut search = Search {
        without,
        threads: args.run.threads(),
        signature: failure_signature(&decision),
        smallest: original,
        runs: 1,
    };
    search.remove_classes()?;
    search.remove_steps()?;
    search.reduce_nodes()?;
    search.reduce_clients()?;
    search.remove_steps()?;
    search.verify_and_print()
}

/// The signature of a failure: the number of the first violated invariant, and the message without numbers and lists.
fn failure_signature(decision: &str) -> String {
    let invariant = decision.match_indices('I').find_map(|(at, _)| {
        let (number, message) = decision[at + 1..].split_once(':')?;
        let is_invariant_id =
            !number.is_empty() && number.bytes().all(|digit| digit.is_ascii_digit());
        is_invariant_id.then_some((number, message))
    });
    let (number, message) = invariant.unwrap_or(("", decision));
    let mut signature = format!("{number}:");
    for character in message.split(['\n', '[', '{', '(', ';']).next().unwrap_or_default().chars() {
        match character.is_ascii_digit() {
            true if signature.ends_with('#') => {}
            true => signature.push('#'),
            false => signature.push(character),
        }
    }
    signature
}

/// The error of a run that fails in the same way as the original.
#[derive(Debug)]
struct SameFailure;

impl fmt::Display for SameFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the run fails in the same way")
    }
}

impl std::error::Error for SameFailure {}

struct Search<'a> {
    /// The number of candidates that run at a time.
    threads: usize,
    without: Option<&'a str>,
    /// The signature of the failure to reproduce.
    signature: String,
    /// The smallest run so far that fails in this way.
    smallest: RunSpec,
    runs: usize,
}

impl Search<'_> {
    fn remove_classes(&mut self) -> anyhow::Result<()> {
        loop {
            let steps = self.smallest.plan().steps;
            let classes: BTreeSet<FaultClass> =
                steps.iter().map(|step| step.fault.class()).collect();
            let others = |class: &FaultClass| {
                let others = steps.iter().filter(|step| step.fault.class() != *class);
                self.smallest.with_only(others.map(|step| step.number))
            };
            let candidates: Vec<RunSpec> = classes.iter().map(others).collect();
            if self.try_candidates(&candidates)?.is_none() {
                return Ok(());
            }
        }
    }

    fn remove_steps(&mut self) -> anyhow::Result<()> {
        let original = self.smallest.clone();
        let steps: Vec<Step> = original.plan().steps;
        let numbers = |steps: &[Step]| steps.iter().map(|step| step.number).collect::<Vec<_>>();
        minimise::minimise(steps, &mut |lists| {
            let candidates = lists.iter().map(|steps| original.with_only(numbers(steps)));
            self.try_candidates(&candidates.collect::<Vec<_>>())
        })?;
        Ok(())
    }

    fn reduce_nodes(&mut self) -> anyhow::Result<()> {
        let current = self.smallest.setup().nodes;
        let fewer = FEWER_NODES.into_iter().filter(|nodes| *nodes < current);
        let candidates = fewer.map(|nodes| RunSpec { nodes: Some(nodes), ..self.smallest.clone() });
        self.try_candidates(&candidates.collect::<Vec<_>>()).map(|_| ())
    }

    fn reduce_clients(&mut self) -> anyhow::Result<()> {
        let current = self.smallest.setup().clients;
        let fewer = FEWER_CLIENTS.into_iter().filter(|clients| *clients < current);
        let candidates =
            fewer.map(|clients| RunSpec { clients: Some(clients), ..self.smallest.clone() });
        self.try_candidates(&candidates.collect::<Vec<_>>()).map(|_| ())
    }

    /// Tries these candidates. The first one that fails in the same way becomes the smallest run, and its index is
    /// returned. Returns `None` if none does, or if the search has used up its runs.
    fn try_candidates(&mut self, candidates: &[RunSpec]) -> anyhow::Result<Option<usize>> {
        if self.runs + candidates.len() > RUNS_MAX {
            return Ok(None);
        }
        self.runs += candidates.len();
        let fails = |_, number: u64| {
            let decision = run::failure_in_subprocess(&candidates[number as usize], self.without)?;
            ensure!(
                decision.is_none_or(|decision| failure_signature(&decision) != self.signature),
                SameFailure
            );
            Ok(())
        };
        let numbers = (0..candidates.len() as u64).map(|number| (number, Scenario::Swarm));
        match parallel::run_all(self.threads, numbers, fails, |()| {}) {
            Ok(()) => Ok(None),
            Err(FailedRun { error, .. }) if !error.is::<SameFailure>() => Err(error),
            Err(FailedRun { seed: number, .. }) => {
                self.smallest = candidates[number as usize].clone();
                println!("{}", self.sizes());
                Ok(Some(number as usize))
            }
        }
    }

    fn sizes(&self) -> String {
        let (setup, steps) = (self.smallest.setup(), self.smallest.plan().steps.len());
        let (nodes, clients) = (setup.nodes, setup.clients);
        format!("{} runs: {steps} steps, {nodes} nodes, {clients} clients", self.runs)
    }

    /// Runs the smallest run twice more to verify that it fails deterministically, and prints it.
    fn verify_and_print(&self) -> anyhow::Result<()> {
        let decision = || run::failure_in_subprocess(&self.smallest, self.without);
        let (first, second) = (decision()?, decision()?);
        ensure!(
            first == second,
            "the failure is not deterministic: first {first:?}, then {second:?}"
        );
        let failed = first.context("the smallest run passes")?;
        println!("\nthe smallest run after {}\n{failed}", self.sizes());
        for step in self.smallest.plan().steps.iter() {
            println!("  step {step}");
        }
        println!("{}", self.smallest.replay_command(self.without));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::failure_signature;

    #[test]
    fn a_failure_signature_ignores_numbers_and_lists() {
        let gossip = "6s after the faults: as n2 sees it: I8: n3 claims 4 slots\nI7: client 3 saw";
        assert_eq!(failure_signature(gossip), "8: n# claims # slots");
        let missed =
            failure_signature("I1: client 12 never saw [4, 60] of chat:3; it began at Some(5) ms");
        assert_eq!(missed, "1: client # never saw ");
        assert_ne!(missed, failure_signature("I1: 4 gaps were announced"));
        assert_ne!(failure_signature("I2: so many"), failure_signature("I3: so many"));
        assert_eq!(failure_signature("the scenario panicked"), ":the scenario panicked");
    }
}
