//! A rolling upgrade to a build that also supports the next peer protocol version. Links between upgraded nodes
//! negotiate the new version, and all others the old one. The cluster's version rises with the last node, and
//! falls when a node is rolled back. No client sees an error, and a hash stays readable on all nodes. While an
//! old node runs, a node that supports only the new version can't join, and reports why.
use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use orbweb::node::Node;
use orbweb_protocol::collection::{CollectionKind, CollectionOp, MemberOp};
use orbweb_protocol::link::{PROTOCOL_MAX, upgrade_advice};
use orbweb_protocol::value::{KeySpace, ValueEdit, ValueKey, ValueStep};
use tokio::time::sleep;

use super::kill_owner::check_positions_recovered;
use crate::whole_nodes::Cluster;

/// The delay between the exit of a node and its restart.
const RESTART_DELAY: Duration = Duration::from_millis(300);
/// The protocol version of the next build.
const NEXT_VERSION: u16 = PROTOCOL_MAX + 1;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let nodes = cluster.running();
    check_next_release_is_refused(cluster).await?;
    add_field(cluster, nodes[0], 0).await?;
    for (number, node) in nodes.iter().copied().enumerate() {
        cluster.setup.versions = PROTOCOL_MAX..=NEXT_VERSION;
        restart(cluster, node).await?;
        let is_last = number + 1 == nodes.len();
        check_cluster_version(cluster, if is_last { NEXT_VERSION } else { PROTOCOL_MAX })?;
        add_field(cluster, node, number + 1).await?;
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
        if number + 2 == nodes.len() {
            // Its seeds accept it, so it learns of the last old node by gossip.
            check_next_release_is_refused(cluster).await?;
        }
    }
    cluster.setup.versions = PROTOCOL_MAX..=PROTOCOL_MAX;
    restart(cluster, nodes[1]).await?;
    check_cluster_version(cluster, PROTOCOL_MAX)?;
    add_field(cluster, nodes[1], nodes.len() + 1).await?;
    cluster.quiesce().await?;
    let refused = cluster.history.borrow().refused;
    ensure!(refused == 0, "{refused} publications were refused");
    check_positions_recovered(cluster)
}

/// A node that supports only the new version must exit, and say why.
async fn check_next_release_is_refused(cluster: &mut Cluster) -> anyhow::Result<()> {
    let node = cluster.setup.nodes;
    cluster.setup.versions = NEXT_VERSION..=NEXT_VERSION;
    let reason = cluster.expect_rejection(node, cluster.setup.config(node, true)).await?;
    ensure!(
        reason.contains(upgrade_advice(PROTOCOL_MAX)),
        "expected advice to upgrade, got: {reason}"
    );
    Ok(())
}

/// Drains a node, and starts it with the versions of the setup.
async fn restart(cluster: &mut Cluster, node: usize) -> anyhow::Result<()> {
    let before = cluster.with_node(node, Node::cluster_state)?.protocol_version;
    cluster.drain(node).await?;
    sleep(RESTART_DELAY).await;
    // A node that is restarting still counts.
    check_cluster_version(cluster, before)?;
    cluster.start_node(node, true).await?;
    cluster.wait_until_ready().await
}

fn check_cluster_version(cluster: &Cluster, expected: u16) -> anyhow::Result<()> {
    for node in cluster.running() {
        let version = cluster.with_node(node, Node::cluster_state)?.protocol_version;
        ensure!(
            version == expected,
            "node {node} has the cluster's version {version}, not {expected}"
        );
    }
    Ok(())
}

/// Adds the field `number` to a hash through a node. All nodes must then read the fields from 0 to `number`.
async fn add_field(cluster: &Cluster, writer: usize, number: usize) -> anyhow::Result<()> {
    let key = ValueKey::new(KeySpace::Database(0), b"hash")?;
    let insert = MemberOp::Insert(vec![(number.to_string().into(), "value".into())]);
    let edit = ValueEdit::Collection(CollectionOp::Any(CollectionKind::Hash, insert).into());
    cluster.with_node(writer, Node::store)?.run_step(ValueStep::new(key.clone(), edit)).await?;
    for node in cluster.running() {
        let state =
            cluster.with_node(node, Node::store)?.read_whole(key.clone(), usize::MAX).await?;
        let fields = state.value.and_then(|value| value.collection).map_or(0, |hash| hash.len());
        ensure!(fields == number + 1, "node {node} reads {fields} of {} fields", number + 1);
    }
    Ok(())
}

/// The protocol versions that the links have negotiated.
fn negotiated_versions(cluster: &Cluster) -> anyhow::Result<BTreeSet<u16>> {
    let mut versions = BTreeSet::new();
    for node in cluster.running() {
        versions.extend(cluster.node_context(node)?.report().link_versions.into_keys());
    }
    Ok(versions)
}
