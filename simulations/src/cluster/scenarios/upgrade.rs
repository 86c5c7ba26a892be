//! One node after the other leaves and comes back in a build that also speaks the next version of peer
//! frames. Links between new nodes speak the new version, all others the old one. No client is told of an
//! error. A node that speaks only the new version can't join before that, and says so.
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use orbweb::protocol::link::PROTOCOL_MAX;
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::cluster::Cluster;

/// The time between the end of a process and the start of the next of its name.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// The version of the next build.
const NEXT_VERSION: u16 = PROTOCOL_MAX + 1;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (nodes, new_node) = (cluster.running(), cluster.setup.nodes);
    cluster.setup.versions = NEXT_VERSION..=NEXT_VERSION;
    let reason = cluster.expect_rejection(new_node, cluster.setup.config(new_node, true)).await?;
    ensure!(
        reason.contains("protocol versions"),
        "who speaks only the next version is told: {reason}"
    );
    cluster.setup.versions = PROTOCOL_MAX..=NEXT_VERSION;
    for (number, node) in nodes.iter().copied().enumerate() {
        cluster.drain(node).await?;
        sleep(RESTART_DELAY).await;
        cluster.start_node(node, true).await?;
        cluster.wait_until_ready().await?;
        let versions = negotiated_versions(cluster)?;
        let expected = match (number, nodes.len() - 1 - number) {
            // Only the first node is new.
            (0, _) => BTreeSet::from([PROTOCOL_MAX]),
            (_, 0) => BTreeSet::from([NEXT_VERSION]),
            _ => BTreeSet::from([PROTOCOL_MAX, NEXT_VERSION]),
        };
        ensure!(versions == expected, "with {} new nodes links speak {versions:?}", number + 1);
    }
    cluster.quiesce().await?;
    let refused = cluster.history.borrow().refused;
    ensure!(refused == 0, "{refused} publications were refused");
    check_positions_recovered(cluster)
}

/// The versions that links speak.
fn negotiated_versions(cluster: &Cluster) -> anyhow::Result<BTreeSet<u16>> {
    let mut versions = BTreeSet::new();
    for node in cluster.running() {
        versions.extend(cluster.node_context(node)?.report().link_versions.into_keys());
    }
    Ok(versions)
}
