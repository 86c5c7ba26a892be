//! Clients that would have the node keep more than it has memory for.
use std::time::Duration;

use serde_json::json;

use super::rig::{Client, Rig, config, run, token};
use crate::gateway::GatewayConfig;
use crate::memory::{Memory, MemoryPart};

const MAX: u64 = 64 << 20;
/// The share of unfinished messages of strangers, and that of connected clients.
const SHARE: u64 = MAX / 16;
/// Bytes that a client sends of a message with one more.
const BEGUN: usize = 200_000;

fn limited() -> (GatewayConfig, Memory) {
    let mut config = config();
    config.memory = Memory::new(MAX);
    let chat = config.channels.namespaces.get_mut("chat").expect("it is configured");
    (chat.allow_tags_filter, chat.delta) = (true, true);
    let memory = config.memory.clone();
    (config, memory)
}

async fn begin(client: &Client) {
    let length = (BEGUN as u64 + 1).to_be_bytes();
    client.write(&[&[0x81, 0xff][..], &length, &[0; 4], &[b' '; BEGUN]].concat()).await;
}

/// Strangers who begin a message, and don't finish it.
async fn strangers(rig: &Rig, number: usize) -> Vec<Client> {
    let mut strangers = Vec::new();
    for _ in 0..number {
        let stranger = rig.open("").await;
        begin(&stranger).await;
        strangers.push(stranger);
    }
    strangers
}

#[tokio::test(start_paused = true)]
async fn strangers_who_do_not_finish_make_room_for_others() {
    let (config, memory) = limited();
    run(config, async |rig| {
        let mut known = rig.connect("known").await;
        begin(&known).await;
        let mut strangers = strangers(&rig, 60).await;
        let taken = memory.used_by(MemoryPart::Strangers);
        assert!(taken > SHARE / 2 && taken <= SHARE + BEGUN as u64, "{taken}");
        assert_eq!(strangers[0].closed().await, 3101);
        // The connect command of an honest one may be long and come in parts.
        let mut late = rig.open("").await;
        let token = token(&json!({"sub": "late", "info": "x".repeat(30_000)}));
        let connect = json!({"id": 1, "connect": {"token": token}}).to_string();
        let length = (connect.len() as u16).to_be_bytes();
        let whole = [&[0x81, 0xfe][..], &length, &[0; 4], connect.as_bytes()].concat();
        for part in whole.chunks(10_000) {
            late.write(part).await;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(late.message().await["id"], 1);
        known.write(b" ").await;
        assert_eq!(known.ask(json!({"id": 2, "ping": {}})).await["id"], 2);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_full_node_keeps_nothing_more_for_clients() {
    let (config, memory) = limited();
    run(config, async |rig| {
        let mut client = rig.connect("u").await;
        let subscribe = |id, channel| json!({"id": id, "subscribe": {"channel": channel}});
        assert_eq!(client.ask(subscribe(2, "a")).await["id"], 2);
        let full = memory.taken(MAX as usize / 16 * 12 + 1);
        let refused = client.ask(subscribe(3, "b")).await;
        assert_eq!(
            (&refused["error"]["code"], &refused["error"]["temporary"]),
            (&json!(507), &json!(true))
        );
        assert_eq!(
            client.ask(json!({"id": 4, "publish": {"channel": "a", "data": 1}})).await["id"],
            4
        );
        let (answer, _) = rig.handshake("", "").await;
        assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("retry-after"), "{answer}");
        drop(full);
        assert!(client.ask(subscribe(5, "b")).await["error"].is_null());
        rig.connect("v").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn what_a_node_keeps_for_a_client_counts_until_it_is_gone() {
    let (config, memory) = limited();
    run(config, async |rig| {
        let used = || memory.used_by(MemoryPart::Clients);
        let mut client = rig.open("").await;
        let token =
            token(&json!({"sub": "u", "info": "x".repeat(30_000), "meta": "y".repeat(4_000)}));
        client.ask(json!({"id": 1, "connect": {"token": token}})).await;
        assert!((34_000..35_000).contains(&used()), "{}", used());
        let tags = json!({"key": "a", "cmp": "in", "vals": vec![""; 600]});
        for id in 2..100 {
            let channel = format!("chat:{}{id}", "x".repeat(200));
            let reply =
                client.ask(json!({"id": id, "subscribe": {"channel": channel, "tf": tags}}));
            assert!(reply.await["error"].is_null());
        }
        assert!(used() > 34_000 + 98 * (600 * 24 + 200), "{}", used());
        let subscribe =
            json!({"id": 200, "subscribe": {"channel": "chat:delta", "delta": "fossil"}});
        assert_eq!(client.ask(subscribe).await["subscribe"]["delta"], true);
        let before = used();
        rig.core.publish("chat:delta", "1234567890".repeat(20_000).leak(), false);
        client.message().await;
        assert!(used() >= before + 200_000);
        drop(client);
        tokio::time::sleep(Duration::from_secs(1)).await;
        // Meters round what all clients of a shard have.
        assert!(used() < 64 * 1024, "{}", used());
    })
    .await;
}
