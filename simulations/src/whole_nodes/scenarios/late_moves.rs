//! Requests that are late in a conversion, which random faults hardly ever cause. In each round, one node has slow
//! links, and writes with the old layout to keys that have moved meanwhile. Another node interrupts its moves at every
//! stage, and continues them after a third one has overwritten their keys. No write may be lost.
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::try_join_all;
use orbweb::node::Node;
use orbweb_client::store::Store;
use orbweb_protocol::value::{ClusterLayout, Layout, Ttl, ValueEdit, ValueKey, ValueStep};
use tokio::time::timeout;

use super::databases::wait_for_conversion;
use crate::whole_nodes::Cluster;

/// Longer than a move over the other links, and short enough that nobody suspects the node.
const LATENCY_MS: u64 = 150;
/// The move of key `n` is interrupted after `2 n` ms, which covers all stages of a move.
const INTERRUPTED_KEYS: u64 = 64;
/// The keys that follow those get their write from the slow node.
const KEYS: u64 = INTERRUPTED_KEYS + 16;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let layouts = [Layout::new(&["0".to_owned()], &[])?, Layout::default()];
    let nodes = cluster.running();
    for (round, slow) in nodes.iter().enumerate() {
        let fast_store = cluster.with_node(nodes[(round + 1) % nodes.len()], Node::store)?;
        let mover = cluster.with_node(nodes[(round + 2) % nodes.len()], Node::store)?;
        let (slow_store, wanted) = (cluster.with_node(*slow, Node::store)?, &layouts[round % 2]);
        let before = slow_store.layout().await?;
        try_join_all((0..KEYS).map(|number| set(&slow_store, &before, number, "old"))).await?;
        for other in nodes.iter().filter(|other| *other != slow) {
            cluster.slow_link(*slow, *other, LATENCY_MS);
        }
        fast_store.change_layout(wanted.clone()).await?;
        cluster.note(format_args!("conversion to the sharded databases {:?}", wanted.sharded()));
        let during = fast_store.layout().await?;
        let interrupted =
            (0..INTERRUPTED_KEYS).map(|it| interrupt_move(&mover, &fast_store, &during, it));
        let late = (INTERRUPTED_KEYS..KEYS).map(|it| set(&slow_store, &before, it, "new"));
        let moved: Vec<_> = (INTERRUPTED_KEYS..KEYS).map(|it| key(&during, it)).collect();
        // A move fails if the conversion ends first. It must only do no harm.
        let (interrupted, late, _may_fail) = tokio::join!(
            try_join_all(interrupted),
            try_join_all(late),
            fast_store.move_keys(&during, &moved)
        );
        interrupted.and(late).context("I8: a write failed during the conversion")?;
        cluster.heal();
        wait_for_conversion(cluster, wanted).await?;
        for number in 0..KEYS {
            let value = fast_store.read(key(&during, number)).await?.value.map(|it| it.bytes);
            let cause = if number < INTERRUPTED_KEYS { "a late move" } else { "a late write" };
            ensure!(
                value.as_deref() == Some(b"new"),
                "I18: after {cause}, key {number} has {value:?} instead of its acknowledged value"
            );
        }
    }
    cluster.quiesce().await
}

async fn interrupt_move(
    mover: &Store,
    store: &Store,
    layout: &ClusterLayout,
    number: u64,
) -> anyhow::Result<()> {
    let keys = [key(layout, number)];
    let mut moving = pin!(mover.move_keys(layout, &keys));
    let result = timeout(Duration::from_millis(2 * number), &mut moving).await;
    set(store, layout, number, "new").await?;
    if result.is_err() {
        let _may_fail = moving.await;
    }
    Ok(())
}

async fn set(
    store: &Store,
    layout: &ClusterLayout,
    number: u64,
    value: &'static str,
) -> anyhow::Result<()> {
    let edit = ValueEdit::Set(value.into(), Ttl::Infinite);
    store.run_step(ValueStep::new(key(layout, number), edit)).await?;
    Ok(())
}

fn key(layout: &ClusterLayout, number: u64) -> ValueKey {
    layout.current.key(0, format!("key:{number}").as_bytes()).expect("a short name")
}
