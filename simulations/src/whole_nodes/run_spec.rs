//! Identifies a run: its scenario, its seed and the overrides from the command line.
use std::collections::BTreeSet;

use orbweb_config::Partition;

use super::plan::Plan;
use crate::harness::setup::Setup;
use crate::options::Arguments;
use crate::scenario::Scenario;
use simulator::replay::replay_command;

/// Everything that is needed to reproduce a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RunSpec {
    pub(crate) scenario: Scenario,
    pub(crate) seed: u64,
    /// Overrides the number of nodes that the seed generates.
    pub(crate) nodes: Option<usize>,
    /// Overrides the number of clients that the seed generates.
    pub(crate) clients: Option<usize>,
    /// The numbers of the plan steps to skip.
    pub(crate) skipped_steps: BTreeSet<usize>,
}

impl RunSpec {
    pub(crate) fn new(scenario: Scenario, seed: u64, arguments: &Arguments) -> Self {
        let Arguments { nodes, clients, leave_out: skipped_steps, .. } = arguments;
        let skipped_steps = skipped_steps.iter().copied().collect();
        Self { scenario, seed, nodes: *nodes, clients: *clients, skipped_steps }
    }

    pub(crate) fn setup(&self) -> Setup {
        let mut generated = Setup::generate(self.seed);
        if self.seed % 2 == 1 && !self.scenario.decides_on_disks() {
            generated = generated.with_disks();
        }

        let generated = match self.scenario {
            Scenario::Fifty => generated.resized(Some(50), Some(50)),
            Scenario::CutOffJoin => Setup {
                // The joining nodes are half of the members, or a minority.
                nodes: if self.seed % 4 < 2 { 2 } else { 5 },
                ..self.cut_off_setup(generated)
            },
            Scenario::CutOffQuorum => {
                Setup { nodes: 3, partition: Partition::Majority, ..self.cut_off_setup(generated) }
            }
            Scenario::CutOffLayout => {
                Setup { nodes: 2, ..self.cut_off_setup(generated).with_disks() }
            }
            Scenario::LoneJoiner => Setup { nodes: 2, ..self.cut_off_setup(generated) },
            Scenario::HotChannel => generated.in_one_channel(),
            Scenario::SlowClients => generated.with_large_publications(),
            Scenario::NarrowLinks => generated.with_large_histories(),
            Scenario::Overflow => generated.with_small_histories(),
            Scenario::LostStream => Setup { copies: 2, publish_interval_ms: 500, ..generated },
            Scenario::QuietRooms => {
                Setup { copies: 2, publish_interval_ms: 1_000, ..generated }.resized(None, Some(6))
            }
            Scenario::Crowd => Setup { copies: 2, publish_interval_ms: 1_000, ..generated }
                .resized(Some(3), Some(6)),
            Scenario::ChangingSides => Setup {
                copies: 2,
                // With the longer interval, many channels are idle on one side.
                publish_interval_ms: if self.seed.is_multiple_of(2) { 1_000 } else { 6_000 },
                partition: Partition::Serve,
                ..generated
            },
            Scenario::Aftermath => generated.with_short_history_ttl(),
            Scenario::Records => generated.with_attributes(),
            Scenario::Outage | Scenario::Disks if self.seed.is_multiple_of(3) => {
                generated.with_attributes().with_synced_commits()
            }
            Scenario::Outage | Scenario::Disks => generated.with_attributes().with_disks(),
            Scenario::Orchestrator => Setup {
                nodes: 3,
                spare_machines: super::scenarios::orchestrator::STEPS,
                copies: 2,
                partition: if self.seed.is_multiple_of(2) {
                    Partition::Serve
                } else {
                    Partition::Majority
                },
                data_dir: (self.seed % 4 >= 2).then(|| "data".into()),
                ..generated.with_redis_port()
            },
            Scenario::SlowNode => generated.with_disks(),
            Scenario::Blips | Scenario::Freezes => {
                let nodes = if self.seed.is_multiple_of(2) { 3 } else { 5 };
                Setup { copies: 2, publish_interval_ms: 500, ..generated }
                    .resized(Some(nodes), Some(6))
            }
            Scenario::ZoneLoss => Setup { nodes: 6, copies: 2, ..generated },
            Scenario::Databases
            | Scenario::Conversion
            | Scenario::LateMoves
            | Scenario::MovingKeys => generated.with_redis_port(),
            Scenario::FullTarget => Setup {
                nodes: 5,
                copies: 2,
                slots: 128,
                value_bytes_max: Some(16 << 20),
                ..generated.with_redis_port()
            },
            Scenario::Clocks => generated.with_clock_skew(),
            Scenario::Logins => Setup {
                copies: 2,
                publish_interval_ms: 1_000,
                replica_wait: Some(super::scenarios::logins::REPLICA_WAIT),
                ..generated
            }
            .with_clock_skew()
            .resized(None, Some(6)),
            Scenario::LostRecords => Setup {
                copies: 2,
                publish_interval_ms: 1_000,
                replica_wait: Some(super::scenarios::lost_records::REPLICA_WAIT),
                ..if self.seed.is_multiple_of(2) { generated.with_disks() } else { generated }
            }
            .with_clock_skew()
            .resized(None, Some(6)),
            Scenario::PhpDevices => {
                use orbweb_config::Resume::{Connections, Messages, Sessions};
                let gatewayworker = Some([Messages, Sessions, Connections][self.seed as usize % 3]);
                Setup {
                    gatewayworker,
                    copies: 2,
                    slots: 32,
                    publish_interval_ms: 1_000,
                    ..generated
                }
                .resized(Some(4), Some(4))
            }
            Scenario::Lookalikes => generated.with_disks(),
            Scenario::Strangers => generated.with_foreign_cluster(),
            Scenario::Swarm => match Plan::generate(self.seed, &generated) {
                plan if plan.destroys_disk() => generated.with_synced_commits(),
                plan if plan.needs_disks() => generated.with_disks(),
                _ => generated,
            },
            _ => generated,
        };
        generated.resized(self.nodes, self.clients)
    }

    /// The common setup of the scenarios that interrupt a join.
    fn cut_off_setup(&self, generated: Setup) -> Setup {
        let generated =
            if self.seed.is_multiple_of(2) { generated.with_disks() } else { generated };

        // Two nodes that are cut off must be enough to serve.
        Setup { copies: 2, partition: Partition::Serve, ..generated.with_redis_port() }
    }

    /// The fault plan; empty for a scenario that has none.
    pub(crate) fn plan(&self) -> Plan {
        if self.scenario != Scenario::Swarm {
            return Plan::default();
        }
        let plan =
            Plan::generate(self.seed, &Setup::generate(self.seed)).without(&self.skipped_steps);
        plan.restricted_to(self.setup().nodes)
    }

    /// The same run with only the given steps.
    pub(crate) fn with_only(&self, steps: impl IntoIterator<Item = usize>) -> Self {
        let kept: BTreeSet<usize> = steps.into_iter().collect();
        let generated = Plan::generate(self.seed, &Setup::generate(self.seed)).steps;
        let skipped = generated.iter().map(|step| step.number).filter(|step| !kept.contains(step));
        Self { skipped_steps: skipped.collect(), ..self.clone() }
    }

    /// The command that replays this run without a rule, or with all.
    pub(crate) fn replay_command(&self, without: Option<&str>) -> String {
        replay_command(crate::PROGRAM, &self.arguments().join(" "), without)
    }

    /// The command-line arguments that reproduce this run.
    pub(crate) fn arguments(&self) -> Vec<String> {
        let mut arguments = vec!["--scenario".to_owned(), self.scenario.to_string()];
        let mut add = |option: &str, value: String| arguments.extend([option.to_owned(), value]);
        add("--seed", self.seed.to_string());
        if let Some(nodes) = self.nodes {
            add("--nodes", nodes.to_string());
        }
        if let Some(clients) = self.clients {
            add("--clients", clients.to_string());
        }
        if !self.skipped_steps.is_empty() {
            let numbers: Vec<String> = self.skipped_steps.iter().map(usize::to_string).collect();
            add("--leave-out", numbers.join(","));
        }
        arguments
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn a_run_spec_round_trips_through_its_arguments() {
        let skipped_steps = BTreeSet::from([0, 2]);
        let (nodes, clients) = (Some(3), Some(7));
        let spec = RunSpec { scenario: Scenario::Swarm, seed: 9, nodes, clients, skipped_steps };
        let command_line = ["simulations".to_owned()].into_iter().chain(spec.arguments());
        let arguments = Arguments::parse_from(command_line);
        assert_eq!(spec, RunSpec::new(Scenario::Swarm, 9, &arguments));
        let (setup, generated) = (spec.setup(), Setup::generate(9));
        assert_eq!((setup.nodes, setup.clients, setup.copies), (3, 7, generated.copies));
        assert!(spec.plan().steps.iter().all(|step| step.number != 0 && step.number != 2));
    }
}
