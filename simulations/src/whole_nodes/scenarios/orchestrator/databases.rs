//! An application's keys in the databases of the Redis port, and the check that each database serves them in time.
use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use orbweb::node::Node;
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::value::{Layout, Ttl, ValueEdit, ValueKey, ValueStep};
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep};

use crate::whole_nodes::Cluster;

/// The last of them are never written, and must serve, too.
const DATABASES: u8 = 16;
const WRITTEN_DATABASES: u8 = 12;
/// The bound of I30. It covers the wait for nodes that have just failed, and is far below `values.replica_wait`.
const SERVE_TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The state of the databases according to the acknowledged writes.
pub(super) struct Databases {
    /// Whether each key must exist.
    keys: BTreeMap<ValueKey, bool>,
    /// The number of calls of [`Self::write`].
    rounds: usize,
}

impl Databases {
    /// Writes the first keys.
    pub(super) async fn fill(cluster: &mut Cluster) -> anyhow::Result<Self> {
        let keys = (0..DATABASES).map(|database| (key(database, 0), false)).collect();
        let mut databases = Self { keys, rounds: 0 };
        databases.write(cluster).await?;
        Ok(databases)
    }

    /// Makes one change in each database: it sets a new key, or deletes the previous one.
    pub(super) async fn write(&mut self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let store = random_store(cluster)?;
        self.rounds += 1;
        let change =
            |database: u8| match self.rounds > 1 && self.rounds % 2 == usize::from(database % 2) {
                true => (key(database, self.rounds - 1), false),
                false => (key(database, self.rounds), true),
            };
        let changes: Vec<(ValueKey, bool)> = (0..WRITTEN_DATABASES).map(change).collect();

        let writes = changes.iter().map(|(key, exists)| {
            let edit = match exists {
                true => ValueEdit::Set("kept".into(), Ttl::Infinite),
                false => ValueEdit::Delete,
            };
            let step = ValueStep::new(key.clone(), edit);
            let store = &store;
            retry(key, move || store.run_step(step.clone()))
        });
        try_join_all(writes).await?;
        self.keys.extend(changes);
        Ok(())
    }

    /// Reads all keys through a random node.
    pub(super) async fn check(&self, cluster: &mut Cluster) -> anyhow::Result<()> {
        let store = &random_store(cluster)?;
        let reads = self.keys.iter().map(|(key, must_exist)| async move {
            let exists = retry(key, || store.read(key.clone())).await?.value.is_some();
            ensure!(exists || !must_exist, "I14: the acknowledged write of {key:?} is lost");
            ensure!(!exists || *must_exist, "I14: the deleted key {key:?} is back");
            Ok(())
        });
        try_join_all(reads).await.map(drop)
    }
}

fn key(database: u8, round: usize) -> ValueKey {
    let key = Layout::default().key(database, format!("round:{round}").as_bytes());
    key.expect("a short key")
}

fn random_store(cluster: &mut Cluster) -> anyhow::Result<Store> {
    let node = *cluster.running().choose(&mut cluster.rng).context("no node runs")?;
    cluster.with_node(node, Node::store)
}

/// Repeats a request for a key until it succeeds.
async fn retry<T, F>(key: &ValueKey, request: impl Fn() -> F) -> anyhow::Result<T>
where
    F: Future<Output = Result<T, StoreError>>,
{
    let deadline = Instant::now() + SERVE_TIMEOUT;
    loop {
        match request().await {
            Err(_) if Instant::now() < deadline => sleep(RETRY_DELAY).await,
            result => {
                let violation = || format!("I30: {key:?} isn't served within {SERVE_TIMEOUT:?}");
                return result.with_context(violation);
            }
        }
    }
}
