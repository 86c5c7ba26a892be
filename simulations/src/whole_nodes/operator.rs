//! The steps with which an operator recovers a cluster that has lost nodes for good.
use std::time::Duration;

use orbweb_api::RecoverResult;
use orbweb_api::cluster_query::{ClusterQuery, QueryTarget};
use tokio::time::sleep;

use super::Cluster;

/// The nodes have changed their membership, and have claimed their slots, after this time.
const SETTLE_TIME: Duration = Duration::from_secs(8);

impl Cluster {
    /// Takes the steps of `orbweb recover` at a node: its side becomes the cluster, and gives up the missing values.
    pub(crate) async fn recover(&self, node: usize) -> anyhow::Result<()> {
        self.note("an operator recovers the cluster");
        let context = self.node_context(node)?;
        if RecoverResult::is_needed(&context.cluster().await) {
            context.query(ClusterQuery::Recover, QueryTarget::All).await;
        }

        sleep(SETTLE_TIME).await;
        context.query(ClusterQuery::GiveUpOnlyValues, QueryTarget::All).await;
        sleep(SETTLE_TIME).await;
        Ok(())
    }
}
