//! An orchestrator replaces, renames, scales, reboots and restores nodes. It knows only `/readyz`, and takes each step as
//! soon as all nodes are ready. No operator ever runs a command.
//!
//! I30: after any step, each database serves all its acknowledged writes within a bound. A member that was replaced no
//! longer counts.
mod databases;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb_config::Config;
use rand::Rng as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use tokio::time::{Instant, sleep};

use crate::harness::setup::{mesh_address, node_name, seed};
use crate::whole_nodes::Cluster;
use crate::whole_nodes::disks::DiskDamage;
use databases::Databases;

/// The number of steps in a run. Each takes at most one new machine.
pub(crate) const STEPS: usize = 10;
/// A rollout repeats one action up to this many times: twice for each of three nodes.
const ROLLOUT_STEPS_MAX: usize = 6;
/// The orchestrator keeps the number of nodes in this range.
const NODES_MIN: usize = 3;
const NODES_MAX: usize = 5;
/// The setting `data_wait`.
const DATA_WAIT: Duration = Duration::from_secs(3);
/// How long all nodes may take to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(25);
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// How long it takes until all nodes have heard of a change of the members.
const GOSSIP_LAG: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Action {
    /// A node is killed, and one with a new name and an empty disk starts.
    Replace,
    /// A node is killed, and starts again.
    Reboot,
    /// A node joins, or one drains.
    Scale,
    /// A node drains, and its disk starts under a new name.
    Rename,
    /// All nodes lose power. One stays dead, and is replaced.
    LoseMachine,
    /// All nodes lose power. One disk comes from a snapshot, and another node boots after the rest has begun to serve.
    RestoreSnapshot,
}

const WITHOUT_DISKS: &[Action] = &[Action::Replace, Action::Replace, Action::Reboot, Action::Scale];
const WITH_DISKS: &[Action] = &[
    Action::Replace,
    Action::Reboot,
    Action::Scale,
    Action::Rename,
    Action::LoseMachine,
    Action::RestoreSnapshot,
];

struct Orchestrator<'a> {
    cluster: &'a mut Cluster,
    databases: Databases,
    /// The nodes that should run. They are the seeds of each node that starts.
    wanted: Vec<usize>,
    /// The first machine that no node has used.
    next_machine: usize,
}

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (wanted, next_machine) = (cluster.running(), cluster.setup.nodes);
    let databases = Databases::fill(cluster).await?;
    let mut orchestrator = Orchestrator { cluster, databases, wanted, next_machine };

    let mut steps_left = STEPS;
    while steps_left > 0 {
        steps_left -= orchestrator.roll_out(steps_left).await?;
        orchestrator.databases.check(orchestrator.cluster).await?;
        orchestrator.databases.write(orchestrator.cluster).await?;
    }
    cluster.quiesce().await
}

impl Orchestrator<'_> {
    /// Repeats an action, on the oldest node each time. Returns the number of steps.
    async fn roll_out(&mut self, steps_max: usize) -> anyhow::Result<usize> {
        let actions =
            if self.cluster.setup.data_dir.is_some() { WITH_DISKS } else { WITHOUT_DISKS };
        let action = *actions.choose(&mut self.cluster.rng).expect("there are actions");
        let steps = match action {
            Action::LoseMachine | Action::RestoreSnapshot => 1,
            _ => self.cluster.rng.random_range(1..=ROLLOUT_STEPS_MAX).min(steps_max),
        };

        for _ in 0..steps {
            self.cluster.note(format_args!("the orchestrator's next step: {action:?}"));
            self.take_step(action).await.with_context(|| format!("in the step {action:?}"))?;
            self.wait_until_ready().await.with_context(|| format!("after the step {action:?}"))?;
        }
        self.check_members().await?;
        Ok(steps)
    }

    async fn take_step(&mut self, action: Action) -> anyhow::Result<()> {
        let is_growing = self.wanted.len() == NODES_MIN
            || self.wanted.len() < NODES_MAX && self.cluster.rng.random_bool(0.5);
        match action {
            Action::Replace => {
                self.cluster.kill(self.wanted.remove(0))?;
                self.add_node().await
            }
            Action::Reboot => {
                let node = self.wanted[0];
                self.wanted.rotate_left(1);
                self.cluster.kill(node)?;
                self.start(node).await
            }
            Action::Scale if is_growing => self.add_node().await,
            Action::Scale => self.cluster.drain(self.wanted.remove(0)).await,
            Action::Rename => {
                let node = self.wanted.remove(0);
                self.cluster.drain(node).await?;
                self.cluster.disks.borrow_mut().copy(node, self.next_machine);
                self.add_node().await
            }
            Action::LoseMachine => self.lose_machine().await,
            Action::RestoreSnapshot => self.restore_snapshot().await,
        }
    }

    async fn lose_machine(&mut self) -> anyhow::Result<()> {
        self.cut_power()?;
        self.wanted.pop();
        for node in self.wanted.clone() {
            self.start(node).await?;
        }
        self.add_node().await
    }

    async fn restore_snapshot(&mut self) -> anyhow::Result<()> {
        // The power fails in the moment of the last acknowledgement, or once the disks have had time to learn of it.
        let is_sudden = self.cluster.rng.random_bool(0.5);
        let (quiet, busy) = (Duration::from_secs(2), Duration::ZERO);
        sleep(if is_sudden { quiet } else { busy }).await;
        self.cluster.back_up_disks();
        self.databases.write(self.cluster).await?;
        sleep(if is_sudden { busy } else { quiet }).await;

        self.cut_power()?;
        let (restored, late) = (self.wanted[0], self.wanted[1]);
        self.cluster.damage_disk(restored, DiskDamage::StaleBackup);
        for node in self.wanted.clone().into_iter().filter(|node| *node != late) {
            self.start(node).await?;
        }
        sleep(2 * DATA_WAIT).await;
        self.start(late).await
    }

    /// Kills all nodes, and shuffles them, so that the caller's choice among them is random.
    fn cut_power(&mut self) -> anyhow::Result<()> {
        self.wanted.shuffle(&mut self.cluster.rng);
        self.wanted.iter().try_for_each(|node| self.cluster.kill(*node))
    }

    async fn add_node(&mut self) -> anyhow::Result<()> {
        let node = self.next_machine;
        self.next_machine += 1;
        self.wanted.push(node);
        self.start(node).await
    }

    async fn start(&mut self, node: usize) -> anyhow::Result<()> {
        let others = self.wanted.iter().filter(|other| **other != node);
        let config = Config {
            join: others.map(|other| seed(mesh_address(*other))).collect(),
            data_wait: DATA_WAIT,
            ..self.cluster.setup.config(node, true)
        };
        self.cluster.start_node_with(node, config).await
    }

    /// Probes `/readyz`, and nothing else.
    async fn wait_until_ready(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_TIMEOUT;
        for node in &self.wanted {
            while let Err(reasons) = self.cluster.node_context(*node)?.ready().await {
                let name = node_name(*node);
                ensure!(Instant::now() < deadline, "I30: {name} doesn't get ready: {reasons:?}");
                sleep(PROBE_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// An even number of nodes with disks may count one former member, which doesn't change their majority.
    async fn check_members(&self) -> anyhow::Result<()> {
        sleep(GOSSIP_LAG).await;
        let members_max = self.wanted.len() as u32 | 1;
        for node in &self.wanted {
            let quorum = self.cluster.node_context(*node)?.report().quorum;
            let members = quorum.context("a node with peers reports its quorum")?.members;
            ensure!(
                members <= members_max,
                "I30: {} counts {members} members, but the cluster has {} nodes",
                node_name(*node),
                self.wanted.len()
            );
        }
        Ok(())
    }
}
