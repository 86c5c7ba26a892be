//! Clients that try to make the node store more than its memory limit allows.
use std::time::Duration;

use serde_json::json;

use super::harness::{Client, Harness, config, run, token};
use crate::GatewayConfig;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};

const MEMORY_MAX: u64 = 64 << 20;
/// The memory budget for partial messages. Unauthenticated and connected clients each have one of this size.
const BUDGET: u64 = MEMORY_MAX / 16;
/// The number of bytes that a client sends of a message that is one byte longer.
const PARTIAL_BYTES: usize = 200_000;

fn with_memory_limit() -> (GatewayConfig, MemoryBudget) {
    let mut config = config();
    config.memory = MemoryBudget::new(MEMORY_MAX);
    let chat = config.channels.namespaces.get_mut("chat").expect("it is configured");
    (chat.allow_tags_filter, chat.delta) = (true, true);
    let memory = config.memory.clone();
    (config, memory)
}

async fn send_partial_message(client: &Client) {
    let length = (PARTIAL_BYTES as u64 + 1).to_be_bytes();
    client.write(&[&[0x81, 0xff][..], &length, &[0; 4], &[b' '; PARTIAL_BYTES]].concat()).await;
}

/// Opens unauthenticated connections that each start a message and never finish it.
async fn stalled_clients(harness: &Harness, count: usize) -> Vec<Client> {
    let mut clients = Vec::new();
    for _ in 0..count {
        let client = harness.open("").await;
        send_partial_message(&client).await;
        clients.push(client);
    }
    clients
}

#[tokio::test(start_paused = true)]
async fn stalled_unauthenticated_connections_are_evicted_for_others() {
    let (config, memory) = with_memory_limit();
    run(config, async |harness| {
        let mut authenticated = harness.connect("known").await;
        send_partial_message(&authenticated).await;
        let mut clients = stalled_clients(&harness, 60).await;
        let used = memory.used_by(MemoryCategory::Unauthenticated);
        assert!(used > BUDGET / 2 && used <= BUDGET + PARTIAL_BYTES as u64, "{used}");
        assert_eq!(clients[0].closed().await, 3101);
        // A legitimate client's connect command may be large and arrive in parts.
        let mut late = harness.open("").await;
        let token = token(&json!({"sub": "late", "info": "x".repeat(30_000)}));
        let connect = json!({"id": 1, "connect": {"token": token}}).to_string();
        let length = (connect.len() as u16).to_be_bytes();
        let frame = [&[0x81, 0xfe][..], &length, &[0; 4], connect.as_bytes()].concat();
        for part in frame.chunks(10_000) {
            late.write(part).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(late.message().await["id"], 1);
        authenticated.write(b" ").await;
        assert_eq!(authenticated.request(json!({"id": 2, "ping": {}})).await["id"], 2);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_at_its_memory_limit_refuses_new_client_state() {
    let (config, memory) = with_memory_limit();
    run(config, async |harness| {
        let mut client = harness.connect("u").await;
        let subscribe = |id, channel| json!({"id": id, "subscribe": {"channel": channel}});
        assert_eq!(client.request(subscribe(2, "a")).await["id"], 2);
        let full = memory.charge_clients(MEMORY_MAX as usize / 16 * 12 + 1);
        let refused = client.request(subscribe(3, "b")).await;
        assert_eq!(
            (&refused["error"]["code"], &refused["error"]["temporary"]),
            (&json!(507), &json!(true))
        );
        assert_eq!(
            client.request(json!({"id": 4, "publish": {"channel": "a", "data": 1}})).await["id"],
            4
        );
        let (response, _) = harness.handshake("", "").await;
        assert!(
            response.starts_with("HTTP/1.1 503 ") && response.contains("retry-after"),
            "{response}"
        );
        drop(full);
        assert!(client.request(subscribe(5, "b")).await["error"].is_null());
        harness.connect("v").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn client_state_counts_as_memory_until_the_client_disconnects() {
    let (config, memory) = with_memory_limit();
    run(config, async |harness| {
        let used = || memory.used_by(MemoryCategory::Clients);
        let mut client = harness.open("").await;
        let token =
            token(&json!({"sub": "u", "info": "x".repeat(30_000), "meta": "y".repeat(4_000)}));
        client.request(json!({"id": 1, "connect": {"token": token}})).await;
        assert_eq!(used(), (32 + 4) << 10, "the size classes of both claims");
        let tags = json!({"key": "a", "cmp": "in", "vals": vec![""; 600]});
        for id in 2..100 {
            let channel = format!("chat:{}{id}", "x".repeat(200));
            let reply =
                client.request(json!({"id": id, "subscribe": {"channel": channel, "tf": tags}}));
            assert!(reply.await["error"].is_null());
        }
        assert!(used() > 34_000 + 98 * (600 * 24 + 200), "{}", used());
        let subscribe =
            json!({"id": 200, "subscribe": {"channel": "chat:delta", "delta": "fossil"}});
        assert_eq!(client.request(subscribe).await["subscribe"]["delta"], true);
        let before = used();
        harness.core.publish("chat:delta", "1234567890".repeat(20_000).leak(), false);
        client.message().await;
        assert!(used() >= before + (224 << 10));
        drop(client);
        tokio::time::sleep(Duration::from_secs(1)).await;
        // Memory trackers round the total of each shard's clients.
        assert!(used() < 64 * 1024, "{}", used());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn delta_bases_leave_memory_for_new_clients() {
    let (mut config, _) = with_memory_limit();
    let memory = MemoryBudget::new(4 << 20);
    config.memory = memory.clone();
    run(config, async |harness| {
        let mut client = harness.connect("u").await;
        let data = &*"1234567890".repeat(5_000).leak();
        // Together, these bases would exceed the node's memory.
        for id in 2..100 {
            let channel = &*format!("chat:{id}").leak();
            let subscribe = json!({"id": id, "subscribe": {"channel": channel, "delta": "fossil"}});
            assert_eq!(client.request(subscribe).await["subscribe"]["delta"], true);
            harness.core.publish(channel, data, false);
            client.message().await;
        }
        assert!(memory.has_client_capacity(1 << 20));
        harness.core.publish("chat:99", data, false);
        assert_eq!(client.message().await["push"]["pub"]["data"], data, "it has no base");
    })
    .await;
}
