//! Injects the faults of one round, and waits until the nodes have recovered.
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster::ProcessCluster;
use super::fault::{ConcurrentFault, DelayedFault, Fault, RoundFaults};
use crate::checkers::ephemeral::Partition;
use crate::harness::clock::now_ms;
use crate::harness::conditions::Direction;

/// The period of a starved node's pause and resume cycle. The scheduler of an overloaded machine would switch more
/// often. This period is short enough that the pauses alone never get the node declared dead.
const STARVATION_PERIOD: Duration = Duration::from_millis(100);

impl ProcessCluster {
    /// Injects the faults. Returns the time from the end of the fault until all nodes agreed.
    pub(super) async fn inject(&mut self, faults: &RoundFaults) -> anyhow::Result<Duration> {
        let concurrent = faults.concurrent;
        match &faults.fault {
            Fault::Kill { nodes, restart_immediately } => {
                return self.kill_and_restart(nodes, *restart_immediately).await;
            }
            Fault::Pause { node, duration_ms } => {
                self.pause(*node)?;
                self.hold_fault(*duration_ms, concurrent).await?;
                self.node(*node)?.resume()?;
            }
            Fault::FullPartition { side, duration_ms } => {
                self.partition(side, Direction::Both, *duration_ms, concurrent).await?
            }
            Fault::PartialPartition { one, other, duration_ms } => {
                self.hosts.block_link(*one, *other).await?;
                self.hold_fault(*duration_ms, concurrent).await?;
                self.hosts.heal().await?;
            }
            Fault::OneWayPartition { node, direction, duration_ms } => {
                self.partition(&[*node], *direction, *duration_ms, concurrent).await?
            }
            Fault::Loss { percent, duration_ms } => {
                self.hosts.set_packet_loss(*percent).await?;
                self.hold_fault(*duration_ms, concurrent).await?;
                self.hosts.heal().await?;
            }
            Fault::Starvation { node, percent, duration_ms } => {
                self.starve(*node, *percent, *duration_ms, concurrent).await?
            }
            Fault::Overload(overload) => {
                let set_paused = |node, is_paused| {
                    if is_paused { self.pause(node) } else { self.node(node)?.resume() }
                };
                overload.run(self.running(), set_paused).await?;
            }
            Fault::FileExhaustion { node, duration_ms } => {
                self.exhaust_file_descriptors(*node, *duration_ms, concurrent).await?
            }
            Fault::Reconnects => self.endpoints.sever_connections(),
        }
        let cleared_at = Instant::now();
        self.wait_for_agreement(false).await?;
        let recovery_time = cleared_at.elapsed();
        if let Some(DelayedFault { fault: ConcurrentFault::Kill { node }, .. }) = concurrent {
            self.start_node(node, true)?;
        }
        // Wait for the nodes that were down. Otherwise the next fault could hit a cluster that is smaller than it
        // seems.
        self.wait_until_ready().await?;
        Ok(recovery_time)
    }

    /// Returns the time from the kill until the other nodes had re-replicated the data. With an immediate restart,
    /// returns the time until all nodes agreed, including the restarted ones.
    async fn kill_and_restart(
        &mut self,
        nodes: &[usize],
        restart_immediately: bool,
    ) -> anyhow::Result<Duration> {
        let killed_at = Instant::now();
        for node in nodes {
            self.kill(*node).await?;
        }
        if !restart_immediately {
            self.wait_for_agreement(false).await?;
        }
        let repair_time = killed_at.elapsed();
        for node in nodes {
            self.start_node(*node, true)?;
        }
        self.wait_until_ready().await?;
        Ok(if restart_immediately { killed_at.elapsed() } else { repair_time })
    }

    async fn starve(
        &mut self,
        node: usize,
        percent: u64,
        duration_ms: u64,
        concurrent: Option<DelayedFault>,
    ) -> anyhow::Result<()> {
        let (started_at, mut concurrent) = (Instant::now(), concurrent);
        let running_time = STARVATION_PERIOD * percent as u32 / 100;
        while started_at.elapsed() < Duration::from_millis(duration_ms) {
            self.pause(node)?;
            sleep(STARVATION_PERIOD - running_time).await;
            self.node(node)?.resume()?;
            sleep(running_time).await;
            let due = |DelayedFault { delay_ms, .. }: &mut DelayedFault| {
                started_at.elapsed() >= Duration::from_millis(*delay_ms)
            };
            if let Some(DelayedFault { fault: concurrent, .. }) = concurrent.take_if(due) {
                self.inject_concurrent(concurrent).await?;
            }
        }
        match concurrent {
            Some(DelayedFault { fault: concurrent, .. }) => {
                self.inject_concurrent(concurrent).await
            }
            None => Ok(()),
        }
    }

    /// Keeps a node from opening more file descriptors, and makes all clients reconnect.
    async fn exhaust_file_descriptors(
        &mut self,
        node: usize,
        duration_ms: u64,
        concurrent: Option<DelayedFault>,
    ) -> anyhow::Result<()> {
        let previous_limit = self.node(node)?.exhaust_files()?;
        self.endpoints.sever_connections();
        self.hold_fault(duration_ms, concurrent).await?;
        self.node(node)?.set_file_limit(previous_limit)
    }

    async fn partition(
        &mut self,
        side: &[usize],
        direction: Direction,
        duration_ms: u64,
        concurrent: Option<DelayedFault>,
    ) -> anyhow::Result<()> {
        let start_ms = now_ms();
        self.hosts.partition(side, direction).await?;
        self.hold_fault(duration_ms, concurrent).await?;
        self.hosts.heal().await?;

        let partition = Partition { side: side.to_vec(), time_ms: start_ms..now_ms() };
        self.ephemeral_log.borrow_mut().partitions.push(partition);
        Ok(())
    }

    /// Waits for the duration of a fault, injecting the concurrent fault if there is one. The duration depends only on
    /// the seed.
    async fn hold_fault(
        &mut self,
        duration_ms: u64,
        concurrent: Option<DelayedFault>,
    ) -> anyhow::Result<()> {
        let Some(DelayedFault { delay_ms, fault: concurrent }) = concurrent else {
            sleep(Duration::from_millis(duration_ms)).await;
            return Ok(());
        };
        sleep(Duration::from_millis(delay_ms)).await;
        self.inject_concurrent(concurrent).await?;
        sleep(Duration::from_millis(duration_ms - delay_ms)).await;
        Ok(())
    }

    async fn inject_concurrent(&mut self, concurrent: ConcurrentFault) -> anyhow::Result<()> {
        match concurrent {
            ConcurrentFault::Kill { node } => self.kill(node).await?,
            ConcurrentFault::Reconnects => self.endpoints.sever_connections(),
        }
        Ok(())
    }
}
