//! Clients whose commands wait for a backend that never answers.
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::time::Duration;

use serde_json::json;

use super::rig::{config, run};
use crate::config::setting::{Raw, Setting as _};
use crate::config::{Config, HookList, HookName};
use crate::gateway::{GatewayConfig, Times};
use crate::hooks::{HookStats, Hooks};
use crate::memory::{Memory, MemoryPart};

/// A node with a hook at the listener. `more`: further fields of the hook.
fn node(silent: &TcpListener, more: &str) -> Config {
    let url = format!("http://{}/", silent.local_addr().expect("its address"));
    let list = format!(r#"[{{ name = "silent", url = "{url}", {more} }}]"#);
    let hooks = HookList::read(Raw::Text(&list)).expect("a hook");
    Config { hooks, ..Config::default() }
}

fn named() -> HookName {
    HookName::read(Raw::Text("silent")).expect("a name")
}

/// A gateway that asks the listener who may subscribe to channels of `chat`.
fn asking(silent: &TcpListener, more: &str) -> GatewayConfig {
    let mut config = config();
    let chat = config.channels.namespaces.get_mut("chat").expect("a namespace");
    chat.subscribe_hook = named();
    config.hooks = Hooks::new(&node(silent, more), &HookStats::default()).expect("no TLS");
    config
}

fn silent() -> TcpListener {
    TcpListener::bind("127.0.0.1:0").expect("a port")
}

#[tokio::test(start_paused = true)]
async fn commands_wait_for_the_one_before_them() {
    let silent = silent();
    run(asking(&silent, r#"on_failure = "skip""#), async |rig| {
        let mut client = rig.connect("u").await;
        // Only subscribers may publish.
        client.say("{\"id\":2,\"subscribe\":{\"channel\":\"chat:a\"}}\n{\"id\":3,\"publish\":{\"channel\":\"chat:a\",\"data\":1}}").await;
        client.send(json!({"id": 4, "ping": {}})).await;
        let mut answers = Vec::new();
        while answers.len() < 3 {
            let message = client.message().await;
            assert_eq!(message["error"], json!(null), "{message}");
            answers.extend(message["id"].as_u64());
        }
        answers.sort_unstable();
        assert_eq!(answers, [2, 3, 4]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_can_still_answer_pings() {
    let silent = silent();
    let times = Times {
        ping_interval: Duration::from_secs(5),
        pong_timeout: Duration::from_secs(2),
        ..Times::default()
    };
    let config = GatewayConfig { times, ..asking(&silent, r#"timeout = "30s""#) };
    run(config, async |rig| {
        let mut client = rig.connect("u").await;
        let refused = client.ask(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        assert_eq!(refused["error"]["code"], 100, "{refused}");
        client.ignore_pings();
        client.send(json!({"id": 3, "subscribe": {"channel": "chat:a"}})).await;
        assert_eq!(client.closed().await, 3012);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_client_is_held_back_when_it_sends_much() {
    let (silent, memory) = (silent(), Memory::new(64 << 20));
    let config = asking(&silent, r#"timeout = "30s""#);
    run(GatewayConfig { memory: memory.clone(), ..config }, async |rig| {
        let client = rig.connect("u").await;
        client.send(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        let data = "x".repeat(60_000);
        let publish = json!({"id": 3, "publish": {"channel": "chat:a", "data": data}});
        let without_end = async {
            for _ in 0..100 {
                client.send(publish.clone()).await;
            }
        };
        let ended = tokio::time::timeout(Duration::from_secs(5), without_end).await;
        ended.expect_err("its socket is full");
        let waiting = memory.used_by(MemoryPart::Messages);
        assert!((100_000..1_500_000).contains(&waiting), "{waiting}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_leaves_answers_what_waits() {
    let silent = silent();
    run(asking(&silent, ""), async |rig| {
        let mut client = rig.connect("u").await;
        client.send(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        client.send(json!({"id": 3, "ping": {}})).await;
        let answers = async {
            let first = client.message().await;
            assert_eq!((&first["id"], &first["error"]["code"]), (&json!(2), &json!(100)));
            assert_eq!(client.message().await["id"], 3);
            assert_eq!(client.closed().await, 3001);
        };
        tokio::join!(rig.gateway.drain(Duration::ZERO), answers);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn however_many_commands_wait_each_is_answered() {
    let silent = silent();
    run(asking(&silent, r#"on_failure = "skip""#), async |rig| {
        let mut client = rig.connect("u").await;
        let command = |id: u64| {
            let command = match id % 50 {
                0 => json!({"id": id, "subscribe": {"channel": format!("chat:{id}")}}),
                _ => json!({"id": id, "ping": {}}),
            };
            format!("{command}{}", " ".repeat(1000))
        };
        for first in (50..350).step_by(100) {
            let frame: Vec<String> = (first..first + 100).map(command).collect();
            client.say(&frame.join("\n")).await;
        }
        let mut answered = BTreeSet::new();
        while answered.len() < 300 {
            let answer = client.message().await;
            assert_eq!(answer["error"], json!(null), "{answer}");
            answered.extend(answer["id"].as_u64());
        }
        assert!(answered.into_iter().eq(50..350));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_is_not_late_while_a_backend_is_asked_who_it_is() {
    let silent = silent();
    let mut node = node(&silent, r#"timeout = "2s""#);
    node.client.connect_hook = named();
    let hooks = Hooks::new(&node, &HookStats::default()).expect("no TLS");
    let times = Times { connect_timeout: Duration::from_millis(500), ..Times::default() };
    run(GatewayConfig { hooks, times, ..config() }, async |rig| {
        let mut client = rig.open("").await;
        let refused = client.ask(json!({"id": 1, "connect": {}})).await;
        assert_eq!(refused["error"]["code"], 100, "{refused}");
        assert_eq!(client.closed().await, 3101, "it tries nothing else");
    })
    .await;
}
