//! Clients whose commands wait for a backend that never responds.
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

use serde_json::json;

use super::harness::{config, run};
use crate::{GatewayConfig, Timeouts};
use orbweb_config::value::{Raw, SettingValue as _};
use orbweb_config::{Config, HookList, HookName};
use orbweb_hooks::{HookStats, Hooks};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};

/// A node configuration with a hook that points to the listener. `extra` has further fields of the hook.
fn node_config(backend: &TcpListener, extra: &str) -> Config {
    let url = format!("http://{}/", backend.local_addr().expect("its address"));
    let list = format!(r#"[{{ name = "silent", url = "{url}", {extra} }}]"#);
    let hooks = HookList::read(Raw::Text(&list)).expect("a hook");
    Config { hooks, ..Config::default() }
}

fn hook_name() -> HookName {
    HookName::read(Raw::Text("silent")).expect("a name")
}

/// A gateway configuration in which the listener is the subscribe hook of `chat`.
fn with_subscribe_hook(backend: &TcpListener, extra: &str) -> GatewayConfig {
    let mut config = config();
    let chat = config.channels.namespaces.get_mut("chat").expect("a namespace");
    chat.subscribe_hook = hook_name();
    config.hooks = Hooks::new(&node_config(backend, extra), &HookStats::default()).expect("no TLS");
    config
}

fn unresponsive_backend() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("a port")
}

#[tokio::test(start_paused = true)]
async fn commands_wait_for_the_previous_one() {
    let backend = unresponsive_backend();
    run(with_subscribe_hook(&backend, r#"on_failure = "skip""#), async |harness| {
        let mut client = harness.connect("u").await;
        // Only subscribers may publish.
        client.send_text("{\"id\":2,\"subscribe\":{\"channel\":\"chat:a\"}}\n{\"id\":3,\"publish\":{\"channel\":\"chat:a\",\"data\":1}}").await;
        client.send(json!({"id": 4, "ping": {}})).await;
        let mut replies = Vec::new();
        while replies.len() < 3 {
            let message = client.message().await;
            assert_eq!(message["error"], json!(null), "{message}");
            replies.extend(message["id"].as_u64());
        }
        replies.sort_unstable();
        assert_eq!(replies, [2, 3, 4]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_can_still_answer_pings() {
    let backend = unresponsive_backend();
    let timeouts = Timeouts {
        ping_interval: Duration::from_secs(5),
        pong_timeout: Duration::from_secs(2),
        ..Timeouts::default()
    };
    let config = GatewayConfig { timeouts, ..with_subscribe_hook(&backend, r#"timeout = "30s""#) };
    run(config, async |harness| {
        let mut client = harness.connect("u").await;
        let refused = client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        assert_eq!(refused["error"]["code"], 100, "{refused}");
        client.ignore_pings();
        client.send(json!({"id": 3, "subscribe": {"channel": "chat:a"}})).await;
        assert_eq!(client.closed().await, 3012);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_that_sends_too_much_gets_backpressure() {
    let (backend, memory) = (unresponsive_backend(), MemoryBudget::new(64 << 20));
    let config = with_subscribe_hook(&backend, r#"timeout = "30s""#);
    run(GatewayConfig { memory: memory.clone(), ..config }, async |harness| {
        let client = harness.connect("u").await;
        client.send(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        let data = "x".repeat(60_000);
        let publish = json!({"id": 3, "publish": {"channel": "chat:a", "data": data}});
        let flood = async {
            for _ in 0..100 {
                client.send(publish.clone()).await;
            }
        };
        let result = tokio::time::timeout(Duration::from_secs(5), flood).await;
        result.expect_err("its socket is full");
        let waiting = memory.used_by(MemoryCategory::Messages);
        assert!((100_000..1_500_000).contains(&waiting), "{waiting}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_draining_node_replies_to_queued_commands() {
    let backend = unresponsive_backend();
    run(with_subscribe_hook(&backend, ""), async |harness| {
        let mut client = harness.connect("u").await;
        client.send(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        client.send(json!({"id": 3, "ping": {}})).await;
        let replies = async {
            let first = client.message().await;
            assert_eq!((&first["id"], &first["error"]["code"]), (&json!(2), &json!(100)));
            assert_eq!(client.message().await["id"], 3);
            assert_eq!(client.closed().await, 3001);
        };
        tokio::join!(harness.gateway.drain(Duration::ZERO), replies);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn every_queued_command_gets_a_reply() {
    let backend = unresponsive_backend();
    run(with_subscribe_hook(&backend, r#"on_failure = "skip""#), async |harness| {
        let mut client = harness.connect("u").await;
        let command = |id: u64| {
            let command = match id % 50 {
                0 => json!({"id": id, "subscribe": {"channel": format!("chat:{id}")}}),
                _ => json!({"id": id, "ping": {}}),
            };
            format!("{command}{}", " ".repeat(1000))
        };
        for first in (50..350).step_by(100) {
            let frame: Vec<String> = (first..first + 100).map(command).collect();
            client.send_text(&frame.join("\n")).await;
        }
        let mut answered = BTreeSet::new();
        while answered.len() < 300 {
            let reply = client.message().await;
            assert_eq!(reply["error"], json!(null), "{reply}");
            answered.extend(reply["id"].as_u64());
        }
        assert!(answered.into_iter().eq(50..350));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_connect_timeout_does_not_fire_during_the_connect_hook() {
    let backend = unresponsive_backend();
    let mut node = node_config(&backend, r#"timeout = "2s""#);
    node.client.connect_hook = hook_name();
    let hooks = Hooks::new(&node, &HookStats::default()).expect("no TLS");
    let timeouts = Timeouts { connect_timeout: Duration::from_millis(500), ..Timeouts::default() };
    run(GatewayConfig { hooks, timeouts, ..config() }, async |harness| {
        let mut client = harness.open("").await;
        let refused = client.request(json!({"id": 1, "connect": {}})).await;
        assert_eq!(refused["error"]["code"], 100, "{refused}");
        assert_eq!(client.closed().await, 3101, "the client sends no other connect command");
    })
    .await;
}
