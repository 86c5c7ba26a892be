//! Nodes that don't belong to the cluster: misconfigured nodes, and the nodes of another cluster (foreign nodes).
//! Clients never connect to them.
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb::node::Node;
use orbweb_api::NodeReport;
use orbweb_config::Config;
use orbweb_gateway::socket::memory::{MemoryDialer, MemoryListener};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, KILL_TIMEOUT};
use crate::harness::conditions::DirectedLink;
use crate::harness::setup::mesh_address;

/// How long the cluster may take to reject a misconfigured node.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the foreign nodes may take to form one cluster, also after one of them restarts. This is I8 for starting
/// nodes.
const FORMATION_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A node of another cluster. Its client listener stays open, but no client connects.
pub(super) struct ForeignNode {
    node: Node<MemoryListener>,
    _dialer: MemoryDialer,
}

impl Cluster {
    /// Starts a node that can't join this cluster, and waits until it fails. Returns its error message.
    pub(crate) async fn expect_rejection(
        &mut self,
        machine: usize,
        config: Config,
    ) -> anyhow::Result<String> {
        let (mut misconfigured, _dialer) = self.launch(machine, config).await?;
        let reason = timeout(REJECTION_TIMEOUT, misconfigured.wait_for_failure())
            .await
            .context("the node was not rejected")?;
        self.trace.log(format_args!("a rejected node exited: {reason:#}"));
        misconfigured.stop(KILL_TIMEOUT).await;
        self.network.unbind(mesh_address(machine));
        Ok(format!("{reason:#}"))
    }

    /// Starts a node of the other cluster.
    pub(crate) async fn start_foreign_node(&mut self, machine: usize) -> anyhow::Result<()> {
        self.start_foreign_node_with(machine, self.setup.foreign_config(machine)).await
    }

    pub(crate) async fn start_foreign_node_with(
        &mut self,
        machine: usize,
        config: Config,
    ) -> anyhow::Result<()> {
        let (node, dialer) = self.launch(machine, config).await?;
        self.trace.log(format_args!("foreign node on machine {machine} started"));
        self.foreign_nodes.insert(machine, ForeignNode { node, _dialer: dialer });
        Ok(())
    }

    /// Kills a node of the other cluster.
    pub(crate) fn kill_foreign_node(&mut self, machine: usize) -> anyhow::Result<()> {
        let foreign_node = self
            .foreign_nodes
            .remove(&machine)
            .context("no foreign node is running on that machine")?;
        self.network.unbind(mesh_address(machine));
        self.trace.log(format_args!("foreign node on machine {machine} killed"));
        spawn_local(foreign_node.node.stop(KILL_TIMEOUT));
        Ok(())
    }

    /// Waits until the foreign nodes form their own cluster, and no node knows a node of the other cluster.
    pub(crate) async fn wait_for_separate_clusters(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + FORMATION_TIMEOUT;
        while let Err(error) = self.check_clusters_separate().await {
            ensure!(Instant::now() < deadline, "I8: {error:#}, after {FORMATION_TIMEOUT:?}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn check_clusters_separate(&self) -> anyhow::Result<()> {
        let ours = addresses(self.running());
        for node in self.running() {
            check_known_nodes(&ours, &self.node_context(node)?.cluster().await)?;
        }
        let theirs = addresses(self.foreign_nodes.keys().copied());
        for foreign_node in self.foreign_nodes.values() {
            let context = foreign_node.node.context();
            let reports = context.cluster().await;
            check_known_nodes(&theirs, &reports)?;
            let owned: u32 = reports.iter().map(|report| report.slots_owned).sum();
            let slots = self.setup.slots;
            ensure!(owned == u32::from(slots), "the foreign nodes own {owned} of {slots} slots");
            if let Err(reasons) = context.ready().await {
                anyhow::bail!("a foreign node isn't ready: {reasons:?}");
            }
        }
        Ok(())
    }

    /// Whether each foreign node has both sent datagrams to this cluster and received datagrams from it.
    pub(crate) fn clusters_exchanged_datagrams(&self) -> bool {
        let exchanged = |foreign_node: usize| {
            let mut nodes = 0..self.setup.nodes;
            let sent =
                |node| self.network.has_delivered(DirectedLink { from: foreign_node, to: node });
            let received =
                |node| self.network.has_delivered(DirectedLink { from: node, to: foreign_node });
            nodes.clone().any(sent) && nodes.any(received)
        };
        self.setup.foreign_machines().all(exchanged)
    }
}

/// The mesh addresses of these machines.
fn addresses(machines: impl IntoIterator<Item = usize>) -> BTreeSet<String> {
    machines.into_iter().map(|machine| mesh_address(machine).to_string()).collect()
}

fn check_known_nodes(expected: &BTreeSet<String>, reports: &[NodeReport]) -> anyhow::Result<()> {
    let known = reports.iter().filter_map(|report| report.link_address.clone());
    let known: BTreeSet<String> = known.collect();
    ensure!(known == *expected, "{} knows {known:?}, expected {expected:?}", reports[0].name);
    Ok(())
}
