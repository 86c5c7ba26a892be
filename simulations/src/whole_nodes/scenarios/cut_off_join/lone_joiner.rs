//! A cluster has shrunk to one member, which loses power for good while another node joins.
//!
//! I30: that node serves channels after its waits, with no further node, and values once an operator has recovered it.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::sleep;

use super::{Counters, start_until_cut};
use crate::whole_nodes::{Cluster, STABLE_AFTER};

/// A node that can't catch up joins after a minute. It then waits some seconds for missing members.
const JOIN_TIMEOUT: Duration = Duration::from_secs(75);

pub(crate) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let [member, leaver, joiner] = [0, 1, 2];
    cluster.drain(leaver).await?;
    sleep(STABLE_AFTER).await;

    Counters::write(cluster, member, "counter", 1).await?;
    start_until_cut(cluster, &[joiner]).await?;
    cluster.kill(member)?;

    sleep(JOIN_TIMEOUT).await;
    let ready = cluster.node_context(joiner)?.ready().await;
    ensure!(ready.is_ok(), "I30: the remaining node isn't ready: {ready:?}");

    cluster.recover(joiner).await?;
    let written = Counters::write(cluster, joiner, "visits", 2).await;
    written.context("I30: the remaining node doesn't serve")?.expect_everywhere(cluster).await
}
