//! Misconfigured nodes try to join: with a different `slots` value, a different cluster name, or a node name that is in
//! use. Each is rejected with the reason, and exits. With the correct configuration, the node joins. Clients are
//! unaffected.
use std::time::Duration;

use anyhow::ensure;
use orbweb_config::Config;
use tokio::time::sleep;

use super::smoke::check_clients_unaffected;
use crate::harness::setup::node_name;
use crate::whole_nodes::Cluster;

/// How long clients publish before each attempt.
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
        ensure!(reason.contains(expected), "expected {expected:?} in the rejection, got: {reason}");
    }
    cluster.start_node(machine, true).await?;
    cluster.wait_until_ready().await?;
    ensure!(
        !cluster.owned_slots(machine)?.is_empty(),
        "vacuous run: no slot moved to the new node"
    );
    cluster.quiesce().await?;
    check_clients_unaffected(cluster)
}
