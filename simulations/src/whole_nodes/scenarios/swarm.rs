//! Swarm testing: many overlapping faults, from a plan that is generated from the seed. Each round starts with a
//! healthy cluster, and ends with all its faults undone.
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use rand::Rng;
use tokio::time::{Instant, sleep, sleep_until};

use crate::harness::conditions::Conditions;
use crate::harness::event_log::RunEvent;
use crate::whole_nodes::disks::DamagedDisk;
use crate::whole_nodes::plan::{self, FaultClass, Plan, PlannedFault, Step};
use crate::whole_nodes::{Cluster, DrainingNode, STABLE_AFTER};

/// How often draining nodes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The maximum time between the first and the last restart after a power loss, in milliseconds.
const STAGGER_MS_MAX: u64 = 1_000;

pub(super) async fn run(plan: &Plan, cluster: &mut Cluster) -> anyhow::Result<()> {
    let mut partitions = 0;
    for steps in plan.rounds() {
        if plan.needs_disks() {
            cluster.back_up_disks();
        }
        let may_partition = plan::may_partition(&steps, cluster.setup.nodes);
        // Otherwise, after a power loss, the nodes would wait for a node that left shortly before.
        if may_partition || loses_power(&steps) {
            sleep(STABLE_AFTER).await;
        }
        Round { started_at: Instant::now(), steps: &steps, down: Vec::new(), cluster }
            .run()
            .await?;
        let isolations = steps.iter().filter(|step| step.fault.isolates_nodes()).count();
        partitions += isolations.max(usize::from(may_partition));
        let needs_replication = steps.iter().any(|step| step.fault.needs_replication());
        // A restarted node has to pull snapshots first.
        if !needs_replication {
            cluster.wait_for_agreement().await?;
        }
        // A node that drops out of the view again within a minute is readmitted with a growing delay.
        if needs_replication || (may_partition && partitions > 1) {
            cluster.wait_until_ready().await?;
        }
        drain_extra_nodes(cluster).await?;
    }
    cluster.quiesce().await?;
    if plan.may_partition(cluster.setup.nodes) {
        return Ok(());
    } else if plan.rounds().iter().any(|round| loses_power(round)) {
        return cluster.check_durability().await;
    }

    let gaps = cluster.history.borrow().gaps();
    ensure!(gaps == 0, "I1: {gaps} gaps were announced");
    Ok(())
}

/// Whether a round has a cluster-wide power loss.
fn loses_power(round: &[&Step]) -> bool {
    round.iter().any(|step| step.fault.class() == FaultClass::PowerLoss)
}

/// Drains the extra nodes that a power loss has kept from leaving.
async fn drain_extra_nodes(cluster: &mut Cluster) -> anyhow::Result<()> {
    let extra_nodes = cluster.running().into_iter().filter(|node| *node >= cluster.setup.nodes);
    let extra_nodes: Vec<usize> = extra_nodes.collect();
    for node in &extra_nodes {
        cluster.drain(*node).await?;
    }
    if extra_nodes.is_empty() { Ok(()) } else { cluster.wait_until_ready().await }
}

struct Round<'a> {
    cluster: &'a mut Cluster,
    started_at: Instant,
    steps: &'a [&'a Step],
    down: Vec<DownNode>,
}

/// A node that is draining or down.
struct DownNode {
    node: usize,
    draining: Option<DrainingNode>,
    /// When the node restarts, if it does.
    restart_at: Option<Instant>,
}

impl Round<'_> {
    async fn run(mut self) -> anyhow::Result<()> {
        let steps = self.steps;
        for at_ms in self.event_times() {
            self.wait_until(self.at(at_ms)).await?;
            for step in steps.iter().filter(|step| step.at_ms == at_ms) {
                self.cluster.trace.log(format_args!("step {step}"));
                self.cluster
                    .event_log
                    .record(RunEvent::StepStarted(step.number, step.fault.to_string()));
                self.start_step(step).await?;
            }
            for step in steps.iter().filter(|step| step.end_ms() == at_ms) {
                self.cluster.trace.log(format_args!("step {} finished", step.number));
                self.cluster.event_log.record(RunEvent::StepFinished(step.number));
                self.finish_step(step)?;
            }
            self.cluster.set_conditions(self.conditions(at_ms));
        }
        for down in std::mem::take(&mut self.down) {
            if let Some(draining) = down.draining {
                self.cluster.finish_drain(draining).await?;
            }
            if down.restart_at.is_some() {
                self.cluster.start_node(down.node, true).await?;
            }
        }
        Ok(())
    }

    /// The times at which a step starts, toggles or finishes, in milliseconds since the start of the round.
    fn event_times(&self) -> BTreeSet<u64> {
        let steps = self.steps.iter();
        let ends = steps.clone().map(|step| step.end_ms());
        let changes = steps.flat_map(|step| {
            let interval_ms = step.fault.toggle_interval_ms().unwrap_or(step.duration_ms);
            (step.at_ms..step.end_ms()).step_by(interval_ms.max(1) as usize)
        });
        changes.chain(ends).collect()
    }

    fn at(&self, at_ms: u64) -> Instant {
        self.started_at + Duration::from_millis(at_ms)
    }

    async fn wait_until(&mut self, at: Instant) -> anyhow::Result<()> {
        loop {
            self.restart_due_nodes().await?;
            if Instant::now() >= at {
                return Ok(());
            }
            sleep_until(at.min(Instant::now() + POLL_INTERVAL)).await;
        }
    }

    /// Restarts the nodes that are down and due.
    async fn restart_due_nodes(&mut self) -> anyhow::Result<()> {
        for mut down in std::mem::take(&mut self.down) {
            if let Some(draining) = down.draining.take_if(|draining| draining.is_finished()) {
                self.cluster.finish_drain(draining).await?;
            }
            match (&down.draining, down.restart_at) {
                (None, None) => {}
                (None, Some(at)) if at <= Instant::now() => {
                    self.cluster.start_node(down.node, true).await?;
                }
                _ => self.down.push(down),
            }
        }
        Ok(())
    }

    async fn start_step(&mut self, step: &Step) -> anyhow::Result<()> {
        let restart_at = Some(self.at(step.end_ms()));
        match step.fault {
            PlannedFault::Kill(node) | PlannedFault::Drain(node)
                if !self.cluster.running().contains(&node) =>
            {
                self.cluster.note("step skipped: the node is already down");
            }
            PlannedFault::PowerLoss { damaged } => {
                self.lose_power(damaged, self.at(step.end_ms()))?
            }
            PlannedFault::Disk(node, fault) => self.cluster.set_disk_fault(node, Some(fault)),
            PlannedFault::Kill(node) => {
                self.cluster.kill(node)?;
                self.down.push(DownNode { node, draining: None, restart_at });
            }
            PlannedFault::Drain(node) => {
                let draining = Some(self.cluster.begin_drain(node)?);
                self.down.push(DownNode { node, draining, restart_at });
            }
            PlannedFault::Join(node) => self.cluster.start_node(node, true).await?,
            PlannedFault::SeverClients { half_open } => self.cluster.sever_clients(half_open),
            _ => {}
        }
        Ok(())
    }

    /// Cuts the power of all machines until the given time. Then all nodes restart, even those that were about to
    /// leave, because their disks may have data that the others are missing.
    fn lose_power(&mut self, damaged: Option<DamagedDisk>, until: Instant) -> anyhow::Result<()> {
        for down in &mut self.down {
            if let Some(draining) = down.draining.take() {
                self.cluster.kill_draining(&draining);
            }
            down.restart_at = down.restart_at.max(Some(until));
        }
        for node in self.cluster.running() {
            self.cluster.kill(node)?;
            let delay = Duration::from_millis(self.cluster.rng.random_range(0..=STAGGER_MS_MAX));
            self.down.push(DownNode { node, draining: None, restart_at: Some(until + delay) });
        }
        if let Some(DamagedDisk { node, damage }) = damaged {
            self.cluster.damage_disk(node, damage);
        }
        Ok(())
    }

    fn finish_step(&mut self, step: &Step) -> anyhow::Result<()> {
        if let PlannedFault::Disk(node, _) = step.fault {
            self.cluster.set_disk_fault(node, None);
        }
        if let PlannedFault::Join(node) = step.fault
            && !loses_power(self.steps)
        {
            let draining = Some(self.cluster.begin_drain(node)?);
            self.down.push(DownNode { node, draining, restart_at: None });
        }
        Ok(())
    }

    /// The network conditions at a time, combined from all steps that are active then.
    fn conditions(&self, at_ms: u64) -> Conditions {
        let setup = &self.cluster.setup;
        let mut conditions = Conditions::without_faults(setup.network_quality);
        for step in self.steps.iter().filter(|s| s.at_ms <= at_ms && at_ms < s.end_ms()) {
            step.fault.apply(at_ms - step.at_ms, setup.machines(), &mut conditions);
        }
        conditions
    }
}
