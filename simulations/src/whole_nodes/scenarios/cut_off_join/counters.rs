//! One key in each database, and the checks that nodes return its value or refuse.
use std::time::Duration;

use anyhow::ensure;
use futures_util::future::join_all;
use orbweb::node::Node;
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::value::{Ttl, ValueEdit, ValueState, ValueStep};
use tokio::time::{Instant, sleep};

use crate::whole_nodes::Cluster;

/// Each database has a slot of its own.
const DATABASES: u8 = 16;
const READ_INTERVAL: Duration = Duration::from_millis(500);

/// Keys of one name whose writes were acknowledged.
pub(super) struct Counters {
    name: &'static str,
    value: String,
}

impl Counters {
    /// Sets the keys through a node.
    pub(super) async fn write(
        cluster: &Cluster,
        node: usize,
        name: &'static str,
        value: usize,
    ) -> anyhow::Result<Self> {
        let store = cluster.with_node(node, Node::store)?;
        let value = value.to_string();
        for database in 0..DATABASES {
            let key = store.layout().await?.current.key(database, name.as_bytes())?;
            let edit = ValueEdit::Set(value.clone().into(), Ttl::Infinite);
            store.run_step(ValueStep::new(key, edit)).await?;
        }
        Ok(Self { name, value })
    }

    /// Reads the keys on these nodes for some time. Returns how many reads have failed.
    pub(super) async fn watch(
        &self,
        cluster: &Cluster,
        nodes: &[usize],
        duration: Duration,
    ) -> anyhow::Result<usize> {
        let end = Instant::now() + duration;
        let mut refusals = 0;
        while Instant::now() < end {
            refusals += self.read_all(cluster, nodes).await?.len();
            sleep(READ_INTERVAL).await;
        }
        Ok(refusals)
    }

    /// Checks that all running nodes return the value.
    pub(super) async fn expect_everywhere(&self, cluster: &Cluster) -> anyhow::Result<()> {
        self.expect_on(cluster, &cluster.running()).await
    }

    /// Checks that these nodes return the value.
    pub(super) async fn expect_on(&self, cluster: &Cluster, nodes: &[usize]) -> anyhow::Result<()> {
        let errors = self.read_all(cluster, nodes).await?;
        ensure!(errors.is_empty(), "I8: reads of {} fail: {errors:?}", self.name);
        Ok(())
    }

    /// Reads the keys on these nodes, and checks the results. Returns the errors of the reads that failed.
    async fn read_all(
        &self,
        cluster: &Cluster,
        nodes: &[usize],
    ) -> anyhow::Result<Vec<StoreError>> {
        let mut reads = Vec::new();
        for node in nodes {
            let store = cluster.with_node(*node, Node::store)?;
            reads.extend((0..DATABASES).map(|database| self.read(store.clone(), database)));
        }
        let results = join_all(reads).await;

        let values = || results.iter().flatten().map(|state| &state.value);
        let absent = values().filter(|value| value.is_none()).count();
        let stale = values().flatten().filter(|value| value.bytes != self.value).count();
        ensure!(absent == 0, "I25: {absent} of {} reads found no {}", results.len(), self.name);
        ensure!(stale == 0, "I25: {stale} of {} reads found an old {}", results.len(), self.name);
        Ok(results.into_iter().filter_map(Result::err).collect())
    }

    /// Like a frontend, this places the key by the layout that the node knows.
    async fn read(&self, store: Store, database: u8) -> Result<ValueState, StoreError> {
        let layout = store.layout().await?;
        let key = layout.current.key(database, self.name.as_bytes()).expect("a short name");
        store.read(key).await
    }
}
