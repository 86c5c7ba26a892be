//! A crowd logs in at once and subscribes to its rooms, while work takes time: each engine produces only so many bytes
//! per second. That is far more work than the nodes can do before a request times out.
//!
//! I31: the backend's publications and the connected clients keep working, and the whole crowd gets in.
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::logins::visitor::{Connection, Visitor};
use crate::checkers::ephemeral::Protocol;
use crate::harness::http;
use crate::harness::websocket::Frame;
use crate::whole_nodes::{Cluster, STABLE_AFTER};

const CLIENTS: usize = 1_000;
const ROOMS_PER_CLIENT: usize = 20;
const CLIENTS_PER_ROOM: usize = 8;
/// The speed of each node.
const WORK_BYTES_PER_MS: u64 = 250;
/// Several times as long as the work takes.
const CROWD_TIMEOUT: Duration = Duration::from_secs(120);
const PUBLISH_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(cluster: &mut Cluster) -> anyhow::Result<()> {
    sleep(STABLE_AFTER).await;
    cluster.slow_down(WORK_BYTES_PER_MS);
    let nodes = cluster.running();

    let mut crowd = JoinSet::new();
    for client in 0..CLIENTS {
        let node = nodes[client % nodes.len()];
        let visitor = Visitor::new(cluster, node, Protocol::Centrifuge, format!("guest{client}"));
        let rng = StdRng::seed_from_u64(cluster.rng.random());
        crowd.spawn_local(enter(visitor, client / CLIENTS_PER_ROOM, rng));
    }

    let (started_at, mut entered, mut calls) = (Instant::now(), Vec::new(), JoinSet::new());
    while !crowd.is_empty() && started_at.elapsed() < CROWD_TIMEOUT {
        let (endpoints, node) = (cluster.endpoints.clone(), nodes[calls.len() % nodes.len()]);
        let params = json!({ "channel": format!("chat:news{}", calls.len()), "data": 1 });
        calls.spawn_local(async move {
            http::post(&endpoints, node, "/api/publish", &params.to_string()).await
        });
        sleep(PUBLISH_INTERVAL).await;
        entered.extend(std::iter::from_fn(|| crowd.try_join_next()));
    }

    let elapsed = started_at.elapsed();
    let results = calls.join_all().await;
    let failed = results.iter().filter(|result| result.is_err()).count();
    let refused = cluster.history.borrow().refused;
    let outcome = format!(
        "{} of {CLIENTS} clients are in after {elapsed:?}; {failed} of {} publications of the backend failed, and \
         {refused} of clients",
        entered.len(),
        results.len()
    );
    cluster.note(&outcome);
    ensure!(crowd.is_empty() && failed == 0 && refused == 0, "I31: {outcome}");

    cluster.heal();
    drop(entered);
    cluster.quiesce().await
}

/// Logs in and subscribes, with retries like an SDK's. The client then stays until the returned task is dropped.
async fn enter(visitor: Visitor, group: usize, mut rng: StdRng) -> JoinSet<()> {
    let mut attempts = 0;
    let mut connection = loop {
        if let Some(mut connection) = visitor.log_in().await
            && subscribe(&mut connection, group, &mut rng).await.is_ok()
        {
            break connection;
        }
        attempts += 1;
        sleep(backoff(attempts, &mut rng)).await;
    };

    let mut stay = JoinSet::new();
    stay.spawn_local(async move { while read_replies(&mut connection).await.is_ok() {} });
    stay
}

/// Subscribes to all rooms of a group, and retries those that are refused.
async fn subscribe(
    connection: &mut Connection,
    group: usize,
    rng: &mut StdRng,
) -> anyhow::Result<()> {
    let command = |room: &usize| {
        let channel = format!("chat:group{group}-{room}");
        json!({ "id": room, "subscribe": { "channel": channel } }).to_string()
    };

    let (mut rooms, mut attempts) = (Vec::from_iter(2..2 + ROOMS_PER_CLIENT), 0);
    loop {
        connection.send(Vec::from_iter(rooms.iter().map(command)).join("\n")).await?;
        let mut replies = Vec::new();
        while replies.len() < rooms.len() {
            replies.extend(read_replies(connection).await?);
        }

        rooms.retain(|room| replies.iter().any(|it| it["id"] == *room && it["error"].is_object()));
        if rooms.is_empty() {
            return Ok(());
        }
        attempts += 1;
        let idle = async { while read_replies(connection).await.is_ok() {} };
        timeout(backoff(attempts, rng), idle).await.err().context("the node has closed")?;
    }
}

/// Reads one frame, answers its ping, and skips its pushes.
async fn read_replies(connection: &mut Connection) -> anyhow::Result<Vec<Value>> {
    let Frame::Text(text) = connection.read().await else { anyhow::bail!("the node has closed") };
    if text.lines().any(|line| line == "{}") {
        connection.send("{}".to_owned()).await?;
    }
    let replies = text.lines().filter(|line| line.starts_with("{\"id\""));
    Ok(replies.map(serde_json::from_str).collect::<Result<_, _>>()?)
}

fn backoff(attempts: u32, rng: &mut StdRng) -> Duration {
    Duration::from_millis(500 + rng.random_range(0..=500 << attempts.min(5)))
}
