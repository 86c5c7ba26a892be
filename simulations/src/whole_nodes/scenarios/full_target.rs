//! A database that no node can hold is made whole, as if it had grown after the check of its size. Its keys stay
//! readable. Two nodes then delete the same keys while the conversion goes on, until the rest fits.
use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use orbweb::node::Node;
use orbweb_client::store::Store;
use orbweb_protocol::value::{Layout, Ttl, ValueEdit, ValueKey, ValueStep};
use rand::seq::SliceRandom as _;
use tokio::time::{sleep, timeout};

use super::databases::{CONVERSION_TIMEOUT, POLL_INTERVAL, wait_for_conversion};
use crate::whole_nodes::Cluster;

/// Together they have 21 MB, and a node has 16 MiB for values.
const KEYS: usize = 210;
const VALUE_BYTES: usize = 100_000;
/// A node compares its memory with the limit on each tick. On unlimited links, all keys could arrive between two ticks.
const LINK_BYTES_PER_MS: u64 = 60_000;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let (one, other) = cluster.random_pair();
    let one = cluster.with_node(one, Node::store)?;
    let other = cluster.with_node(other, Node::store)?;
    let sharded = Layout::new(&["0".to_owned()], &[])?;
    one.change_layout(sharded.clone()).await?;
    wait_for_conversion(cluster, &sharded).await?;

    let mut keys: Vec<_> =
        (0..KEYS).flat_map(|number| sharded.key(0, format!("page:{number}").as_bytes())).collect();
    for key in &keys {
        one.run_step(ValueStep::new(
            key.clone(),
            ValueEdit::Set(vec![7; VALUE_BYTES].into(), Ttl::Infinite),
        ))
        .await?;
    }

    cluster.narrow_links(LINK_BYTES_PER_MS);
    one.change_layout(Layout::default()).await?;
    timeout(3 * CONVERSION_TIMEOUT, wait_until_full(&one))
        .await
        .context("the target didn't fill up")??;
    ensure!(count_existing(&other, &keys).await? == KEYS, "I18: keys that can't move are absent");

    keys.shuffle(&mut cluster.rng);
    let (kept, deleted) = keys.split_at(KEYS / 3);
    for key in deleted {
        let delete = |store: &Store| store.run_step(ValueStep::new(key.clone(), ValueEdit::Delete));
        let (first, second) =
            tokio::try_join!(delete(&one), delete(&other)).context("I8: a deletion failed")?;
        ensure!(
            first.previous.is_some() != second.previous.is_some(),
            "I18: not exactly one of two deletions found {key:?}"
        );
    }

    wait_for_conversion(cluster, &Layout::default()).await?;
    ensure!(count_existing(&other, deleted).await? == 0, "I18: deleted keys are back");
    ensure!(count_existing(&other, kept).await? == kept.len(), "I18: the conversion has lost keys");
    cluster.quiesce().await
}

async fn wait_until_full(store: &Store) -> anyhow::Result<()> {
    let layout = store.layout().await?;
    while store
        .conversion_progress(&layout)
        .await?
        .error
        .is_none_or(|error| !error.contains("memory"))
    {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn count_existing(store: &Store, keys: &[ValueKey]) -> anyhow::Result<usize> {
    let reads = keys.iter().map(|key| store.read_after(None, key.clone(), false));
    let states = try_join_all(reads).await.context("I8: a read failed")?;
    Ok(states.iter().filter(|state| state.value.is_some()).count())
}
