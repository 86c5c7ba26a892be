//! Nodes come that can't be part of the cluster: with other `slots`, with the name of another cluster, or with a
//! node's name that is taken. Each is told why, and ends. With the right configuration, the node joins. No client notices.
use std::time::Duration;

use anyhow::ensure;
use orbweb::config::Config;
use tokio::time::sleep;

use super::smoke::check_clients_unaffected;
use crate::cluster::Cluster;
use crate::cluster::setup::node_name;

/// How long clients publish before each node comes.
const TRAFFIC_DURATION: Duration = Duration::from_secs(1);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let machine = cluster.setup.nodes;
    let correct = cluster.setup.config(machine, true);
    let used_name = node_name(0).parse()?;
    let cases = [
        ("has slots", Config { slots: correct.slots * 2, ..correct.clone() }),
        ("is named", Config { cluster: "another".to_owned(), ..correct.clone() }),
        ("is taken", Config { name: used_name, ..correct }),
    ];
    for (expected, config) in cases {
        sleep(TRAFFIC_DURATION).await;
        let reason = cluster.expect_rejection(machine, config).await?;
        ensure!(reason.contains(expected), "for {expected:?} a node is told: {reason}");
    }
    cluster.start_node(machine, true).await?;
    cluster.wait_until_ready().await?;
    ensure!(!cluster.owned_slots(machine)?.is_empty(), "nothing moved: nothing was shown of it");
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
