//! The workloads whose instructions `.ci/instructions` counts. They share neither settings nor clients with the
//! scenarios, so a count changes only with the product. Don't change them: add another one.
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{bail, ensure};
use clap::ValueEnum;
use futures_util::future::try_join_all;
use orbweb_config::{Config, MeshListen, Namespace, SecretString};
use orbweb_gateway::socket::memory::{MemoryDialer, MemorySocket};
use serde_json::json;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Cluster, entropy, run};
use crate::harness::conditions::NetworkQuality;
use crate::harness::setup::{SECRET, Setup, client_address, mesh_address, node_name, seed};
use crate::harness::trace::Trace;
use crate::harness::websocket::{Frame, WebSocketClient};

const SEED: u64 = 1;
const NODES: usize = 3;
const CLIENTS: usize = 60;
const PUBLICATIONS_PER_CLIENT: usize = 30;
/// The clients take turns, with this time between two publications.
const TURN: Duration = Duration::from_millis(2);
/// The schedule, from the start of the nodes.
const CONNECT_AT: Duration = Duration::from_secs(4);
const PUBLISH_AT: Duration = Duration::from_secs(5);
const END_AT: Duration = Duration::from_secs(9);
const SOCKET_BUFFER_BYTES: usize = 256 << 10;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Workload {
    /// Ten channels with six clients each.
    Rooms,
    /// One channel, which is a large one on each node.
    Crowd,
}

/// Runs a workload, and prints its size. Fails unless each publication has reached all subscribers.
pub(crate) fn run(workload: Workload) -> anyhow::Result<()> {
    let channels = match workload {
        Workload::Rooms => 10,
        Workload::Crowd => 1,
    };
    entropy::seed(SEED);
    // A new thread hasn't consumed any entropy yet.
    let thread = std::thread::spawn(move || run::block_on(count_deliveries(channels)));
    let Ok(deliveries) = thread.join() else { bail!("the workload panicked") };

    let publications = CLIENTS * PUBLICATIONS_PER_CLIENT;
    let expected = publications * CLIENTS / channels;
    let deliveries = deliveries?;
    ensure!(deliveries == expected, "{deliveries} of {expected} deliveries have arrived");
    println!("{publications} publications, {deliveries} deliveries");
    Ok(())
}

async fn count_deliveries(channels: usize) -> anyhow::Result<usize> {
    let start = Instant::now();
    let network_quality = NetworkQuality { latency_ms: (1, 2), ..NetworkQuality::default() };
    let cluster =
        Cluster::new(SEED, Setup { network_quality, ..Setup::generate(SEED) }, Trace::new(0));
    let mut nodes = Vec::new();
    for node in 0..NODES {
        nodes.push(cluster.launch(node, config(node)).await?);
    }

    sleep_until(start + CONNECT_AT).await;
    let clients = (0..CLIENTS).map(|number| {
        let (_, dialer) = &nodes[number % NODES];
        run_client(number, format!("chat:{}", number % channels), dialer, start)
    });
    Ok(try_join_all(clients).await?.into_iter().sum())
}

fn config(node: usize) -> Config {
    let mut config = Config {
        name: node_name(node).parse().expect("a valid node name"),
        listen: client_address(node),
        mesh_listen: Some(MeshListen(mesh_address(node))),
        join: (0..node).map(|earlier| seed(mesh_address(earlier))).collect(),
        secret: Some(SecretString::new(SECRET)),
        slots: 256,
        copies: 2,
        ..Config::default()
    };
    config.client.allow_anonymous = true;
    config.client.shards = 1;

    let chat = Namespace {
        history_size: 100,
        history_ttl: Duration::from_secs(600),
        recovery: true,
        allow_subscribe: true,
        allow_publish: true,
        ..Namespace::default()
    };
    config.channels.namespaces.insert("chat".to_owned(), chat);
    config
}

/// Subscribes, and publishes in its turns. Returns the number of publications that it has received.
async fn run_client(
    number: usize,
    channel: String,
    dialer: &MemoryDialer,
    start: Instant,
) -> anyhow::Result<usize> {
    let from = SocketAddr::from(([10, 1, 0, number as u8], 10_000));
    let mut socket =
        WebSocketClient::handshake(dialer.dial(from, SOCKET_BUFFER_BYTES).await?).await?;
    socket.send(json!({ "id": 1, "connect": { "name": "js" } }).to_string()).await?;
    socket
        .send(json!({ "id": 2, "subscribe": { "channel": channel, "flag": 1 } }).to_string())
        .await?;

    let mut received = 0;
    for round in 0..PUBLICATIONS_PER_CLIENT {
        let turn = (round * CLIENTS + number) as u32;
        received += read_until(&mut socket, start + PUBLISH_AT + TURN * turn).await?;
        let publish = json!({ "channel": channel, "data": format!("{turn:064}") });
        socket.send(json!({ "id": 3 + round, "publish": publish }).to_string()).await?;
    }
    Ok(received + read_until(&mut socket, start + END_AT).await?)
}

/// Counts the publications that arrive before the deadline.
async fn read_until(
    socket: &mut WebSocketClient<MemorySocket>,
    deadline: Instant,
) -> anyhow::Result<usize> {
    let mut received = 0;
    while let Ok(frame) = timeout_at(deadline, socket.read()).await {
        let Frame::Text(text) = frame else { bail!("a client was disconnected") };
        ensure!(!text.contains(r#""error":"#), "a command has failed: {text}");
        received += text.matches(r#""pub":"#).count();
    }
    Ok(received)
}
