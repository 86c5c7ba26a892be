//! A rolling upgrade to a build that also supports the next peer protocol version. Links between upgraded nodes
//! negotiate the new version, and all others the old one. No client sees an error. Before the upgrade, a node that
//! supports only the new version can't join, and reports why.
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use orbweb_protocol::link::PROTOCOL_MAX;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

/// The delay between the exit of a node and its restart.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// The protocol version of the next build.
const NEXT_VERSION: u16 = PROTOCOL_MAX + 1;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (nodes, new_node) = (cluster.running(), cluster.setup.nodes);
    cluster.setup.versions = NEXT_VERSION..=NEXT_VERSION;
    let reason = cluster.expect_rejection(new_node, cluster.setup.config(new_node, true)).await?;
    ensure!(
        reason.contains("protocol version"),
        "expected a protocol version mismatch, got: {reason}"
    );
    cluster.setup.versions = PROTOCOL_MAX..=NEXT_VERSION;
    for (number, node) in nodes.iter().copied().enumerate() {
        cluster.drain(node).await?;
        sleep(RESTART_DELAY).await;
        cluster.start_node(node, true).await?;
        cluster.wait_until_ready().await?;
        let versions = negotiated_versions(cluster)?;
        let expected = match (number, nodes.len() - 1 - number) {
            // Only the first node is upgraded.
            (0, _) => BTreeSet::from([PROTOCOL_MAX]),
            (_, 0) => BTreeSet::from([NEXT_VERSION]),
            _ => BTreeSet::from([PROTOCOL_MAX, NEXT_VERSION]),
        };
        ensure!(
            versions == expected,
            "with {} upgraded nodes, links use versions {versions:?}",
            number + 1
        );
    }
    cluster.quiesce().await?;
    let refused = cluster.history.borrow().refused;
    ensure!(refused == 0, "{refused} publications were refused");
    check_positions_recovered(cluster)
}

/// The protocol versions that the links have negotiated.
fn negotiated_versions(cluster: &Cluster) -> anyhow::Result<BTreeSet<u16>> {
    let mut versions = BTreeSet::new();
    for node in cluster.running() {
        versions.extend(cluster.node_context(node)?.report().link_versions.into_keys());
    }
    Ok(versions)
}
