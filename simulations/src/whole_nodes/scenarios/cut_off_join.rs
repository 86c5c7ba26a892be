//! Two nodes join, and a partition cuts them off from the members just after they have seen the first one. With
//! `partition = "serve"` they begin to serve, whichever part of the cluster's state they have got by then.
//!
//! I25: they report no key of the cluster as absent.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use orbweb::node::Node;
use orbweb_client::store::{Store, StoreError};
use orbweb_protocol::value::{Layout, Ttl, ValueEdit, ValueKey, ValueStep};
use rand::Rng as _;
use tokio::time::{Instant, sleep, timeout};

use crate::harness::conditions::Direction;
use crate::whole_nodes::Cluster;

const ROUNDS: usize = 3;
/// Each database has a slot of its own.
const DATABASES: u8 = 16;
/// Longer than the timers of a join and a claim together, and shorter than `values.replica_wait`.
const PARTITION_DURATION: Duration = Duration::from_secs(20);
const READ_INTERVAL: Duration = Duration::from_millis(500);
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let keys = write_keys(&cluster.with_node(0, Node::store)?).await?;
    let newcomers = [cluster.setup.nodes, cluster.setup.nodes + 1];
    let mut refusals = 0;

    for _ in 0..ROUNDS {
        for node in newcomers {
            cluster.start_node(node, true).await?;
        }
        timeout(DISCOVERY_TIMEOUT, wait_for_a_member(cluster, &newcomers))
            .await
            .context("I8: the new nodes found no member")??;

        // Most steps of a join follow each other within a few round trips.
        let delay_ms_max = 1 << cluster.rng.random_range(0..=9);
        cluster.sleep_random_ms(0..=delay_ms_max).await;
        cluster.partition(&newcomers, Direction::Both);

        let end = Instant::now() + PARTITION_DURATION;
        while Instant::now() < end {
            let errors = read_keys(cluster, &newcomers, &keys).await?;
            refusals += errors.iter().filter(|it| matches!(it, StoreError::NoReplica)).count();
            sleep(READ_INTERVAL).await;
        }

        cluster.heal();
        cluster.wait_until_ready().await?;
        let errors = read_keys(cluster, &cluster.running(), &keys).await?;
        ensure!(errors.is_empty(), "I8: reads fail after the partition: {errors:?}");

        for node in newcomers {
            cluster.drain(node).await?;
        }
        cluster.wait_until_ready().await?;
    }

    ensure!(refusals > 0, "vacuous run: no slot waited for the members");
    cluster.quiesce().await
}

async fn write_keys(store: &Store) -> anyhow::Result<Vec<ValueKey>> {
    let mut keys = Vec::new();
    for database in 0..DATABASES {
        let key = Layout::default().key(database, b"counter")?;
        let edit = ValueEdit::Set(b"100".to_vec().into(), Ttl::Infinite);
        store.run_step(ValueStep::new(key.clone(), edit)).await?;
        keys.push(key);
    }
    Ok(keys)
}

/// Waits until each of these nodes counts more members than there are new nodes.
async fn wait_for_a_member(cluster: &Cluster, newcomers: &[usize]) -> anyhow::Result<()> {
    for node in newcomers {
        let context = cluster.node_context(*node)?;
        while context.report().quorum.is_none_or(|it| it.members as usize <= newcomers.len()) {
            sleep(Duration::from_millis(1)).await;
        }
    }
    Ok(())
}

/// Reads all keys on these nodes, and checks that none is absent. Returns the errors of the reads that failed.
async fn read_keys(
    cluster: &Cluster,
    nodes: &[usize],
    keys: &[ValueKey],
) -> anyhow::Result<Vec<StoreError>> {
    let mut reads = Vec::new();
    for node in nodes {
        let store = cluster.with_node(*node, Node::store)?;
        reads.extend(keys.iter().map(|key| store.read_after(None, key.clone(), false)));
    }

    let results = join_all(reads).await;
    let absent = results.iter().flatten().filter(|state| state.value.is_none()).count();
    ensure!(absent == 0, "I25: {absent} of {} reads found no key", results.len());
    Ok(results.into_iter().filter_map(Result::err).collect())
}
