//! Backups and scans of keys that nobody changes. They begin before, during and after conversions, and are so slow that
//! a whole conversion can pass between two pages. Each returns every key, or fails.
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::{join_all, try_join_all};
use orbweb::node::Node;
use orbweb_client::store::Store;
use orbweb_protocol::backup::Entry;
use orbweb_protocol::backup::api::{BackupRequest, BackupResponse, decode_response, encode};
use orbweb_protocol::value::{ClusterLayout, KeySpace, Layout, Ttl, ValueEdit, ValueStep};
use rand::Rng as _;
use tokio::time::sleep;

use super::databases::wait_for_conversion;
use crate::harness::http;
use crate::whole_nodes::Cluster;

const KEYS: usize = 600;
/// A backup of such values needs several requests.
const VALUE_BYTES: usize = 6_000;

type Names = BTreeSet<Vec<u8>>;

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    let store = cluster.with_node(0, Node::store)?;
    let first = store.layout().await?;
    let names: Names = (0..KEYS).map(|number| format!("key:{number}").into_bytes()).collect();
    for chunk in Vec::from_iter(&names).chunks(50) {
        let keys = chunk.iter().flat_map(|name| first.current.key(0, name));
        try_join_all(keys.map(|key| {
            store.run_step(ValueStep::new(
                key,
                ValueEdit::Set(vec![7; VALUE_BYTES].into(), Ttl::Infinite),
            ))
        }))
        .await?;
    }

    for wanted in [Layout::new(&["0".to_owned()], &[])?, Layout::default()] {
        let (converter, reader) = cluster.random_pair();
        let late_ms = cluster.rng.random_range(300..1_500);
        let pause = Duration::from_millis(cluster.rng.random_range(500..4_000));
        let cluster = &*cluster;
        let store = cluster.with_node(reader, Node::store)?;

        let readers = [0, late_ms].map(async |delay_ms| {
            sleep(Duration::from_millis(delay_ms)).await;
            let (backup, scan) = tokio::join!(back_up(cluster, reader, pause), scan(&store, pause));
            [("backup", backup), ("scan", scan)]
        });
        let conversion = async {
            sleep(Duration::from_millis(400)).await;
            cluster.with_node(converter, Node::store)?.change_layout(wanted.clone()).await?;
            wait_for_conversion(cluster, &wanted).await
        };
        let (results, converted) = tokio::join!(join_all(readers), conversion);
        converted?;

        for (kind, result) in results.into_iter().flatten() {
            let missing = result.map_or(0, |found| names.difference(&found).count());
            ensure!(missing == 0, "I18: a {kind} beside a conversion lacks {missing} keys");
        }
        let (backup, scan) = tokio::try_join!(
            back_up(cluster, reader, Duration::ZERO),
            scan(&store, Duration::ZERO)
        )
        .context("I8: after the conversion")?;
        ensure!(backup == names && scan == names, "I18: keys are missing after a conversion");
    }
    cluster.quiesce().await
}

/// Takes the steps of `orbweb backup`.
async fn back_up(cluster: &Cluster, node: usize, pause: Duration) -> anyhow::Result<Names> {
    let first = latest_layout(cluster)?;
    let mut names = Names::new();
    let mut next = Some(BackupRequest::default());
    while let Some(request) = next {
        let body =
            http::post_bytes(&cluster.endpoints, node, "/api/backup", &encode(&request)).await?;
        let response: BackupResponse = decode_response(&body)?;
        for entry in response.entries {
            if let Entry::Value { key, .. } = entry
                && key.space() == KeySpace::Database(0)
            {
                names.insert(key.name().to_vec());
            }
        }
        next = response.next;
        sleep(pause).await;
    }

    ensure!(latest_layout(cluster)?.is_still_since(Some(&first)), "keys have moved");
    Ok(names)
}

fn latest_layout(cluster: &Cluster) -> anyhow::Result<Arc<ClusterLayout>> {
    let stores =
        cluster.running().into_iter().flat_map(|node| cluster.with_node(node, Node::store));
    stores
        .filter_map(|store| store.known_layout())
        .max_by_key(|layout| layout.version)
        .context("no layout")
}

async fn scan(store: &Store, pause: Duration) -> anyhow::Result<Names> {
    let mut names = Names::new();
    let mut cursor = Some(0);
    while let Some(from) = cursor {
        let page = store.keys(KeySpace::Database(0), from, KEYS / 2).await?;
        names.extend(page.keys.iter().map(|key| key.name().to_vec()));
        cursor = Some(page.next).filter(|next| *next > 0);
        sleep(pause).await;
    }
    Ok(names)
}
