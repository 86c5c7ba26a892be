//! The main failover test: three nodes with a client on each. One node is killed while all clients publish. Every
//! client receives every acknowledged publication, once and in order.
mod client;

use std::collections::BTreeSet;
use std::os::unix::process::ExitStatusExt as _;

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use crate::processes::clients::http;
use crate::processes::harness::{Node, cluster, eventually};
use client::{Client, Publication};

/// Fully acknowledged rounds before the kill, and again after it. In a round, each client publishes to each channel.
const ROUNDS: usize = 10;

#[test]
fn a_killed_node_loses_no_acknowledged_publication() -> Result<()> {
    // With "refuse", a CPU-starved node never acknowledges a publication that has only one replica.
    let nodes: [Node; 3] = cluster("degraded = 'refuse'")?;
    let [n1, n2, victim] = &nodes;
    let channels = eventually(|| channel_of_each_owner(n1))?;
    let mut clients = [
        Client::connect("alice", [n1.address, n1.address], &channels)?,
        Client::connect("bob", [n2.address, n2.address], &channels)?,
        Client::connect("carol", [victim.address, n2.address], &channels)?,
    ];
    publish_rounds(&mut clients)?;

    eventually(|| {
        ensure!(owner(n1, &channels[2])? == "n3", "the victim doesn't own its channel");
        Ok(())
    })?;
    for client in &mut clients {
        client.publish_to_each_channel();
    }
    let status = victim.process.stop_with(Signal::KILL)?;
    assert_eq!(status.signal(), Some(Signal::KILL.as_raw()));
    publish_rounds(&mut clients)?;

    for channel in &channels {
        verify_channel(n1, channel, &mut clients).with_context(|| channel.clone())?;
    }
    assert_ne!(eventually(|| owner(n1, &channels[2]))?, "n3");
    n1.process.ensure_running()?;
    n2.process.ensure_running()
}

/// Finds one channel owned by each of `n1`, `n2` and `n3`.
fn channel_of_each_owner(node: &Node) -> Result<Vec<String>> {
    let owned_by = |name: &&str| {
        let mut candidates = (0..100).map(|number| format!("chat:{number}"));
        let found = candidates.find(|channel| owner(node, channel).is_ok_and(|it| it == *name));
        found.with_context(|| format!("{name} owns no channel"))
    };
    ["n1", "n2", "n3"].iter().map(owned_by).collect()
}

fn owner(node: &Node, channel: &str) -> Result<String> {
    let located = http::api(node.admin, "owner", &json!({ "key": channel }))?;
    Ok(located["owner"]["name"].as_str().context("the channel has no owner")?.to_owned())
}

/// During a failover, some publications get an error or no reply. Their rounds don't count.
fn publish_rounds(clients: &mut [Client]) -> Result<()> {
    for _ in 0..ROUNDS {
        eventually(|| {
            for client in clients.iter_mut() {
                client.publish_to_each_channel();
            }
            let outcomes: Vec<_> = clients.iter_mut().map(Client::await_replies).collect();
            outcomes.into_iter().collect::<Result<()>>()
        })?;
    }
    Ok(())
}

/// Publishes an end marker, and checks what the clients have received before it.
fn verify_channel(node: &Node, channel: &str, clients: &mut [Client]) -> Result<()> {
    let end = Publication { sender: "end".to_owned(), number: 0 };
    let request = json!({ "channel": channel, "data": end, "idempotency_key": "end" });
    eventually(|| http::api(node.admin, "publish", &request))?;
    let streams = clients.iter_mut().map(|client| client.received_before(channel, &end));
    let streams = streams.collect::<Result<Vec<_>>>()?;

    let stream = &streams[0];
    ensure!(streams.iter().all(|it| it == stream), "the clients disagree: {streams:?}");
    let distinct: BTreeSet<_> = stream.iter().collect();
    ensure!(distinct.len() == stream.len(), "a publication was delivered twice: {stream:?}");
    for client in clients {
        // A publication without an acknowledgement may be in the stream or not.
        let acknowledged = client.acknowledged(channel);
        ensure!(acknowledged.len() >= 2 * ROUNDS, "too few acknowledgements: {acknowledged:?}");
        let received: Vec<_> = stream.iter().filter(|it| acknowledged.contains(it)).collect();
        ensure!(
            received.iter().copied().eq(&acknowledged),
            "lost or reordered: acknowledged {acknowledged:?}, received {received:?}"
        );
    }
    Ok(())
}
