//! Checks that a node serves, as an application behind a load balancer sees it: the node is ready, and acknowledges
//! writes to the slots of all owners.
use std::time::Duration;

use anyhow::{anyhow, bail};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::Cluster;
use crate::harness::http;
use crate::harness::setup::node_name;

/// Enough channels and keys that each node owns some.
const WRITES: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Waits until a node serves. Returns how long that took, or the last refusal if it exceeds `limit`.
    pub(crate) async fn wait_until_serving(
        &self,
        node: usize,
        limit: Duration,
    ) -> anyhow::Result<Duration> {
        let began_at = Instant::now();
        let mut last_error = anyhow!("no reply");
        let attempts = async {
            while let Err(error) = self.probe(node).await {
                last_error = error;
                sleep(RETRY_INTERVAL).await;
            }
        };

        if timeout(limit, attempts).await.is_err() {
            bail!("{} doesn't serve within {limit:?}: {last_error:#}", node_name(node));
        }
        Ok(began_at.elapsed())
    }

    async fn probe(&self, node: usize) -> anyhow::Result<()> {
        let write = async |number: usize| {
            let name = format!("chat:probe-{number}");
            let publication = json!({ "channel": name, "data": 0 }).to_string();
            http::post(&self.endpoints, node, "/api/publish", &publication).await?;

            let increment = json!({ "key": name, "by": 1 }).to_string();
            http::post(&self.endpoints, node, "/api/value_add", &increment).await
        };
        try_join_all((0..WRITES).map(write)).await?;

        // This comes last: a node that has just resumed seems ready until it notices its stall.
        if let Err(reasons) = self.node_context(node)?.ready().await {
            bail!("it isn't ready: {}", reasons.join("; "));
        }
        Ok(())
    }
}
