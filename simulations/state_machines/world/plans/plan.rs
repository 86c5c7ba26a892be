//! A fault plan: a cluster configuration and a few steps with faults. Failures print its text form, and `--plan` parses
//! it:
//!
//! ```text
//! 5 majority disks: cut ab 15s both; +crash a 6s nobody
//! ```
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::ValueEnum;

/// Maximum number of steps. With more, the workload's amounts would overflow.
pub(crate) const STEPS_MAX: usize = 7;
const NODES: RangeInclusive<usize> = 2..=9;

/// A cluster, and the faults to inject into it in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    pub(crate) cluster: ClusterSpec,
    pub(crate) steps: Vec<Step>,
}

/// The nodes and their settings. The replication factor is 2.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ClusterSpec {
    pub(crate) nodes: usize,
    /// Whether `partition` is `majority`.
    pub(crate) majority: bool,
    /// Whether nodes have disks, and acknowledge only what is synced.
    pub(crate) disks: bool,
    /// Whether `join` is one name, which resolves only to the nodes in reach, and `bootstrap_expect` is set. Otherwise
    /// each node has all others as seeds.
    pub(crate) one_seed: bool,
}

/// A fault, the clients that write during it, and the time until the next step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Step {
    /// Whether the earlier faults continue. Otherwise they end when this one starts.
    pub(crate) overlaps: bool,
    pub(crate) fault: Fault,
    /// The faulty nodes, by their index in the slot's preference list: `a` is the first owner, `b` its follower.
    pub(crate) roles: Vec<usize>,
    pub(crate) wait_ms: u64,
    pub(crate) writers: Writers,
}

/// The fault that a step injects into its nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Fault {
    /// They are partitioned from the rest, but still reach each other.
    Cut,
    /// Each is isolated from all others.
    Isolate,
    Pause,
    /// They are killed, and stay down until the fault ends.
    Kill,
    /// They are killed, and restart after a second.
    Crash,
    /// The same, and they lose their disks.
    Wipe,
    /// The same as `Crash`, and their disks lose their last records.
    Damage,
    /// The same as `Crash`, again and again until the step ends. Each of their runs serves a transaction.
    Loop,
    /// The same as `Cut`, and a copy of another node's disk boots on their side, under a new name.
    Clone,
    /// They leave gracefully, and restart.
    Restart,
    /// They drain, and stay down until the fault ends.
    Stop,
    /// They start after `Kill` or `Stop`, while other faults continue.
    Start,
    /// They are killed for good, and nodes with new names and empty disks take their roles.
    Replace,
    /// No new fault: the earlier faults end.
    Heal,
}

/// The nodes whose clients write during a step. Clients of all nodes read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Writers {
    Nobody,
    /// Clients of a faulty node, at the start of the fault and in the following second.
    Inside,
    /// Clients of another node, at those times and later.
    Outside,
    /// Clients of both, at those times and later.
    Both,
    /// Clients of one node, once, when the cluster has had time to adapt. So no later change shows that theirs are
    /// committed.
    Late,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClusterSpec { nodes, majority, disks, one_seed } = self.cluster;
        let partition = if majority { "majority" } else { "serve" };
        let steps: Vec<String> = self.steps.iter().map(Step::to_string).collect();
        let disks = if disks { " disks" } else { "" };
        let one_seed = if one_seed { " one-seed" } else { "" };
        write!(f, "{nodes} {partition}{disks}{one_seed}: {}", steps.join("; "))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let plus = if self.overlaps { "+" } else { "" };
        let roles: String = self.roles.iter().map(|role| char::from(b'a' + *role as u8)).collect();
        let fault = format!("{plus}{:?} {roles}", self.fault);
        let text = format!("{} {}s {:?}", fault.trim_end(), self.wait_ms / 1_000, self.writers);
        f.write_str(&text.to_lowercase())
    }
}

impl FromStr for Plan {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let (cluster, steps) = text.split_once(':').context("expected CLUSTER: STEP; STEP")?;
        let cluster = parse_cluster(cluster)?;
        let steps = steps.split(';').map(|step| parse_step(step, cluster));
        let steps: Vec<Step> = steps.collect::<anyhow::Result<_>>()?;
        ensure!(steps.len() <= STEPS_MAX, "a plan has at most {STEPS_MAX} steps");
        Ok(Self { cluster, steps })
    }
}

fn parse_cluster(text: &str) -> anyhow::Result<ClusterSpec> {
    let tokens: Vec<&str> = text.split_whitespace().collect();
    let [nodes, partition @ ("serve" | "majority"), ref flags @ ..] = tokens[..] else {
        bail!("invalid cluster {text:?}: expected NODES serve|majority [disks] [one-seed]");
    };
    let is_known = |flag: &&str| ["disks", "one-seed"].contains(flag);
    ensure!(
        flags.iter().all(is_known),
        "expected `disks`, `one-seed` or a colon after {partition:?}"
    );
    let nodes = nodes.parse().ok().filter(|nodes| NODES.contains(nodes));
    let nodes = nodes.with_context(|| format!("expected a number of nodes within {NODES:?}"))?;
    let (disks, one_seed) = (flags.contains(&"disks"), flags.contains(&"one-seed"));
    Ok(ClusterSpec { nodes, majority: partition == "majority", disks, one_seed })
}

fn parse_step(text: &str, cluster: ClusterSpec) -> anyhow::Result<Step> {
    let tokens: Vec<&str> = text.split_whitespace().collect();
    let (fault, roles, wait, writers) = match tokens[..] {
        [fault @ "heal", wait, writers] => (fault, "", wait, writers),
        [fault, roles, wait, writers] => (fault, roles, wait, writers),
        _ => bail!("invalid step {text:?}: expected one like \"cut ab 6s both\""),
    };
    let role = |packet: char| {
        let role = ('a'..='z').take(cluster.nodes).position(|known| known == packet);
        role.with_context(|| format!("{} nodes have no role {packet:?}", cluster.nodes))
    };
    let seconds: Option<u16> = wait.strip_suffix('s').and_then(|number| number.parse().ok());
    let seconds = seconds.filter(|seconds| *seconds > 0);
    let seconds =
        seconds.with_context(|| format!("invalid duration {wait:?}: expected one like 6s"))?;
    let step = Step {
        overlaps: fault.starts_with('+'),
        fault: parse_keyword(fault.trim_start_matches('+'))?,
        roles: roles.chars().map(role).collect::<anyhow::Result<_>>()?,
        wait_ms: u64::from(seconds) * 1_000,
        writers: parse_keyword(writers)?,
    };
    let needs_disks = matches!(step.fault, Fault::Wipe | Fault::Damage | Fault::Clone);
    ensure!(!needs_disks || cluster.disks, "only nodes with disks can be wiped, damaged or cloned");
    Ok(step)
}

fn parse_keyword<T: ValueEnum + fmt::Debug>(token: &str) -> anyhow::Result<T> {
    let known = || format!("{:?}", T::value_variants()).to_lowercase();
    T::from_str(token, false)
        .map_err(|_| anyhow!("{token:?} is unknown: expected one of {}", known()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_round_trips_through_its_text() {
        let text = "5 majority disks: cut ab 15s both; +wipe a 300s inside; heal 1s nobody";
        assert_eq!(text.parse::<Plan>().unwrap().to_string(), text);
    }

    #[test]
    fn an_invalid_plan_is_rejected() {
        let steps = ["", "cut d 6s both", "cut a 0s both", "burn a 6s both", "wipe a 6s both"];
        for step in steps {
            assert!(format!("3 serve: {step}").parse::<Plan>().is_err(), "{step}");
        }
        assert!("1 serve: cut a 6s both".parse::<Plan>().is_err());
    }
}
