//! Configuration reloads with connected clients, and rebalancing clients to other nodes.
use std::time::Duration;

use serde_json::json;

use super::harness::{config, run, token};
use crate::{COMMANDS_BURST, Routes};

#[tokio::test(start_paused = true)]
async fn after_a_reload_clients_stay_subscribed_and_the_new_settings_apply() {
    run(config(), async |harness| {
        let mut alice = harness.connect("alice").await;
        alice.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        alice.request(json!({"id": 3, "subscribe": {"channel": "seen:x"}})).await;
        let mut other = config();
        other.channels.namespaces.remove("seen");
        other.channels.namespaces.get_mut("chat").expect("chat").allow_publish = false;
        other.token_secret = Some(b"another secret".to_vec());
        harness.gateway.reload(other).await.expect("a valid configuration");

        let publish = json!({"id": 4, "publish": {"channel": "chat:x", "data": 1}});
        assert_eq!(alice.request(publish).await["error"]["code"], 103);
        let history = json!({"id": 5, "history": {"channel": "chat:x"}});
        assert!(alice.request(history).await["error"].is_null(), "she is still subscribed");
        let unsubscribed =
            alice.request(json!({"id": 6, "unsubscribe": {"channel": "seen:x"}})).await;
        assert!(unsubscribed["error"].is_null(), "{unsubscribed}");
        let mut late = harness.open("").await;
        let old = token(&json!({ "sub": "bob" }));
        let reply = late.request(json!({"id": 1, "connect": {"token": old}})).await;
        assert_eq!(reply["error"]["code"], 109, "his SDK gets a token with the new secret");

        let empty = crate::GatewayConfig { token_secret: Some(vec![]), ..config() };
        harness.gateway.reload(empty).await.expect_err("an empty secret");
        let publish = json!({"id": 7, "publish": {"channel": "chat:x", "data": 1}});
        assert_eq!(alice.request(publish).await["error"]["code"], 103, "nothing has changed");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_higher_command_rate_applies_to_a_client_that_has_used_its_burst() {
    let mut slow = config();
    slow.client_limits.commands_per_second = 1;
    run(slow, async |harness| {
        let mut client = harness.connect("u").await;
        client.send_text(&"{}\n".repeat(COMMANDS_BURST as usize - 2)).await;
        client.request(json!({"id": 2, "ping": {}})).await;
        harness.gateway.reload(config()).await.expect("a valid configuration");
        let started = tokio::time::Instant::now();
        client.send_text(&"{}\n".repeat(100)).await;
        client.request(json!({"id": 3, "ping": {}})).await;
        assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn new_routes_apply_to_the_next_request_of_a_connection() {
    run(config(), async |harness| {
        let (_, mut caller) = harness.get("/hello").await;
        harness.gateway.set_routes(Routes::default());
        caller.write(b"GET /hello HTTP/1.1\r\nHost: a.org\r\nConnection: close\r\n\r\n").await;
        assert!(caller.read_to_end().await.contains("HTTP/1.1 404 "));
        harness.connect("alice").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rebalancing_reconnects_only_clients_without_pending_requests() {
    run(config(), async |harness| {
        let mut busy = harness.connect("busy").await;
        busy.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        harness.core.stall("chat:a");
        busy.send(json!({"id": 3, "publish": {"channel": "chat:a", "data": 1}})).await;
        let mut idle =
            [harness.connect("a").await, harness.connect("b").await, harness.connect("c").await];
        tokio::time::sleep(Duration::from_secs(2)).await;
        harness.gateway.rebalancer().set_pending(10);
        for client in &mut idle {
            assert_eq!(client.closed().await, 3011);
            client.send_frame(0x88, &3011u16.to_be_bytes()).await;
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_eq!((harness.gateway.connections(), harness.gateway.stats().moved.get()), (1, 3));
        harness.core.resume();
        while busy.message().await["id"] != 3 {}
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_reload_lowers_the_pending_request_limit_of_connected_clients() {
    run(config(), async |harness| {
        let mut busy = harness.connect("busy").await;
        busy.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        let mut other = config();
        (other.client_limits.requests_max, other.client_limits.channels_max) = (16, 16);
        harness.gateway.reload(other).await.expect("a valid configuration");
        harness.core.stall("chat:a");
        for id in 3..30 {
            busy.send(json!({"id": id, "publish": {"channel": "chat:a", "data": 1}})).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(harness.core.stalled_count(), 16);
    })
    .await;
}
