//! The limits of a connection, and that a client that reaches them doesn't affect others.
use std::time::Duration;

use serde_json::json;

use super::harness::{Received, config, run, run_with_admin_listener, token};
use crate::ws::MESSAGE_BYTES_MAX;
use crate::{
    CHANNELS_MAX, COMMAND_BYTES_MAX, COMMANDS_BURST, GatewayConfig, HISTORY_BYTES_MAX, REQUESTS_MAX,
};
use orbweb_config::ClientLimits;
use orbweb_config::quota::Quota;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};

const USER_BYTES_MAX: usize = ClientLimits::DEFAULT.user_bytes_max as usize;

#[tokio::test(start_paused = true)]
async fn an_oversize_message_closes_one_connection_only() {
    run(config(), async |harness| {
        let mut healthy = harness.connect("good").await;
        let mut bad = harness.connect("bad").await;
        bad.send_frame(0x81, &vec![b' '; MESSAGE_BYTES_MAX + 1]).await;
        assert_eq!(bad.closed().await, 3100);
        let within_limit =
            format!("{}{}", json!({"id": 9, "ping": {}}), " ".repeat(MESSAGE_BYTES_MAX - 20));
        healthy.send_text(&within_limit).await;
        assert_eq!(healthy.message().await, json!({"id": 9, "ping": {}}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_command_that_is_too_long_is_refused_alone() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        client.request(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        let photo = "x".repeat(COMMAND_BYTES_MAX);
        client.send(json!({"id": 3, "publish": {"channel": "a", "data": photo}})).await;
        client.send(json!({"id": 4, "ping": {}})).await;
        let refused = client.message().await;
        assert_eq!((&refused["id"], &refused["error"]["code"]), (&json!(3), &json!(106)));
        assert_eq!(client.message().await, json!({"id": 4, "ping": {}}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_consumer_is_closed_and_the_others_get_everything() {
    run(config(), async |harness| {
        let mut slow = harness.connect("slow").await;
        let mut healthy = harness.connect("good").await;
        for client in [&mut slow, &mut healthy] {
            client.request(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        }
        let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        for _ in 0..30 {
            harness.core.publish("a", payload, false);
            assert_eq!(healthy.message().await["push"]["pub"]["data"], payload[1..60_001]);
        }
        assert_eq!(harness.gateway.stats().closed_slow.get(), 1);
        assert_eq!(harness.core.subscribers("a"), 1);
        assert_eq!(slow.closed().await, 3008, "partly written frames are completed first");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_small_channel_does_not_wait_for_a_large_fanout() {
    run(config(), async |harness| {
        let mut clients = Vec::new();
        for n in 0..200 {
            let mut client = harness.connect(&format!("u{n}")).await;
            client.request(json!({"id": 2, "subscribe": {"channel": "large"}})).await;
            clients.push(client);
        }
        // The last subscriber of the large channel subscribes to both channels.
        let mut other = harness.connect("other").await;
        for client in [clients.last_mut().expect("some"), &mut other] {
            client.request(json!({"id": 3, "subscribe": {"channel": "small"}})).await;
        }
        harness.core.publish("large", "1", false);
        harness.core.publish("small", "2", false);
        harness.core.publish("large", "3", false);
        assert_eq!(other.message().await["push"]["pub"]["data"], 2);
        let waiting = clients.iter().filter(|client| !client.has_unread()).count();
        assert!(waiting > 100, "{waiting} subscribers of the large channel still wait");
        for (n, client) in clients.iter_mut().enumerate() {
            for data in if n == 199 { &[1, 2, 3][..] } else { &[1, 3] } {
                assert_eq!(client.message().await["push"]["pub"]["data"], *data, "client {n}");
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_medium_channel_waits_only_briefly_for_a_large_fanout() {
    run(config(), async |harness| {
        let mut clients = Vec::new();
        for n in 0..400 {
            let mut client = harness.connect(&format!("u{n}")).await;
            client.request(json!({"id": 2, "subscribe": {"channel": "large"}})).await;
            if n >= 370 {
                client.request(json!({"id": 3, "subscribe": {"channel": "medium"}})).await;
            }
            clients.push(client);
        }
        harness.core.publish("large", "1", false);
        harness.core.publish("medium", "2", false);
        for client in &mut clients[370..] {
            for data in [1, 2] {
                assert_eq!(client.message().await["push"]["pub"]["data"], data);
            }
        }
        let waiting = clients[..370].iter().filter(|client| !client.has_unread()).count();
        assert!(waiting > 200, "{waiting} of the rest still wait");
        for client in &mut clients[..370] {
            assert_eq!(client.message().await["push"]["pub"]["data"], 1);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_nothing_is_closed_as_stale() {
    run(config(), async |harness| {
        let started = tokio::time::Instant::now();
        let mut client = harness.open("").await;
        assert_eq!(client.closed().await, 3101);
        let waited = started.elapsed();
        assert!((9..12).contains(&waited.as_secs()), "{waited:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn pings_are_sent_on_time_and_a_missing_pong_closes_the_connection() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        let started = tokio::time::Instant::now();
        assert_eq!(client.read().await, Received::Messages(vec![json!({})]));
        let first = started.elapsed();
        assert!((12..=25).contains(&first.as_secs()), "{first:?}");
        client.send_text("{}").await;
        assert_eq!(client.read().await, Received::Messages(vec![json!({})]));
        let second = started.elapsed() - first;
        assert!((24..=26).contains(&second.as_secs()), "{second:?}");
        assert_eq!(client.closed().await, 3012);
        let pong_wait = started.elapsed() - first - second;
        assert!((8..=9).contains(&pong_wait.as_secs()), "{pong_wait:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn commands_buffered_while_offline_are_all_processed_in_order() {
    run(config(), async |harness| {
        let (mut client, mut other) = (harness.connect("u").await, harness.connect("other").await);
        for client in [&mut client, &mut other] {
            client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        }
        let started = tokio::time::Instant::now();
        let publish = |id: usize| json!({"id": id, "publish": {"channel": "chat:a", "data": id}});
        // Some commands are sent in separate frames, and the rest in one large frame.
        for id in 10..1_010 {
            client.send(publish(id)).await;
        }
        let rest: Vec<String> = (1_010..5_010).map(|id| publish(id).to_string()).collect();
        client.send_text(&rest.join("\n")).await;
        let mut replies = Vec::new();
        while replies.len() < 5_000 {
            let message = client.message().await;
            assert!(message.get("error").is_none(), "{message}");
            replies.extend(message["id"].as_u64());
        }
        assert_eq!(replies, (10..5_010).collect::<Vec<_>>());
        // The rate limit for commands still applies.
        assert!((2..5).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
        for id in 10..5_010 {
            assert_eq!(other.message().await["push"]["pub"]["data"], id);
        }
        let ping_started = tokio::time::Instant::now();
        assert_eq!(client.request(json!({"id": 3, "ping": {}})).await["id"], 3);
        assert!(
            ping_started.elapsed() < Duration::from_millis(500),
            "{:?}",
            ping_started.elapsed()
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn queued_commands_count_as_memory() {
    let memory = MemoryBudget::new(64 << 20);
    run(GatewayConfig { memory: memory.clone(), ..config() }, async |harness| {
        let mut client = harness.connect("u").await;
        client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        harness.core.stall("chat:a");
        let publish = json!({"id": 3, "publish": {"channel": "chat:a", "data": "x".repeat(100)}});
        client.send_text(&vec![publish.to_string(); 1_500].join("\n")).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let waiting = memory.used_by(MemoryCategory::Messages);
        assert!((100_000..600_000).contains(&waiting), "{waiting}");
        harness.core.resume();
        for _ in 0..1_500 {
            while client.message().await["id"] != 3 {}
        }
        assert_eq!(memory.used_by(MemoryCategory::Messages), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn channels_of_a_connection_are_limited() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        for n in 1..CHANNELS_MAX {
            let channel = format!("c{n}");
            let reply = client.request(json!({"id": n, "subscribe": {"channel": channel}})).await;
            assert_eq!(reply["subscribe"], json!({}), "channel {n} in addition to the inbox");
        }
        let reply = client.request(json!({"id": 200, "subscribe": {"channel": "one more"}})).await;
        assert_eq!(reply["error"]["code"], 106);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn pending_requests_are_limited_and_replies_free_capacity() {
    run(config(), async |harness| {
        let (mut busy, mut other) = (harness.connect("busy").await, harness.connect("other").await);
        for client in [&mut busy, &mut other] {
            client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        }
        harness.core.stall("chat:a");
        let publish = |id: usize| json!({"id": id, "publish": {"channel": "chat:a", "data": 1}});
        for id in 0..=REQUESTS_MAX {
            busy.send(publish(1000 + id)).await;
        }
        // Each connection has its own count.
        other.send(publish(4)).await;
        assert_eq!(other.request(json!({"id": 5, "ping": {}})).await, json!({"id": 5, "ping": {}}));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(
            harness.core.stalled_count(),
            REQUESTS_MAX + 1,
            "one of them is the other client's"
        );
        harness.core.resume();
        for id in (0..=REQUESTS_MAX).map(|id| 1000 + id) {
            let reply = loop {
                let message = busy.message().await;
                if message["id"].is_u64() {
                    break message;
                }
            };
            assert_eq!(reply, json!({"id": id, "publish": {}}));
        }
        assert_eq!(busy.request(publish(6)).await, json!({"id": 6, "publish": {}}));
        while other.message().await != json!({"id": 4, "publish": {}}) {}
        assert_eq!(harness.core.published("chat:a"), REQUESTS_MAX + 3);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn history_is_paginated_by_size() {
    run(config(), async |harness| {
        let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        let (count, page) = (20, HISTORY_BYTES_MAX / payload.len());
        let mut client = harness.connect("u").await;
        client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        for _ in 0..count {
            harness.core.publish("chat:a", payload, true);
            client.message().await;
        }
        let (mut since, mut pages) = (json!(null), Vec::new());
        loop {
            let history = json!({"channel": "chat:a", "limit": -1, "since": since});
            let reply = client.request(json!({"id": 3, "history": history})).await;
            let publications = reply["history"]["publications"].as_array().map_or(&[][..], |p| p);
            let offsets = publications.iter().map(|p| p["offset"].as_u64().expect("an offset"));
            let offsets: Vec<u64> = offsets.collect();
            let Some(last) = offsets.last() else { break };
            since = json!({"epoch": reply["history"]["epoch"], "offset": last});
            pages.push(offsets);
        }
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [page, page, count - 2 * page]);
        assert_eq!(pages.concat(), (1..=count as u64).collect::<Vec<_>>());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_whose_id_is_too_long_is_refused() {
    run(config(), async |harness| {
        harness.connect(&"u".repeat(USER_BYTES_MAX)).await;
        let mut client = harness.open("").await;
        let token = token(&json!({ "sub": "u".repeat(USER_BYTES_MAX + 1) }));
        client.send(json!({"id": 1, "connect": {"token": token}})).await;
        assert_eq!(client.closed().await, 3500);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn connections_are_limited() {
    let mut limited = config();
    limited.quotas.address.connections_max = 2;
    run(limited, async |harness| {
        let first = harness.connect("a").await;
        let _second = harness.connect("b").await;
        let (response, _) = harness.handshake("", "").await;
        assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
        drop(first);
        while harness.gateway.connections() > 1 {
            tokio::task::yield_now().await;
        }
        harness.connect("c").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_over_the_connection_quota_is_refused() {
    let mut limited = config();
    limited.quotas.user = Quota { connections_max: 1, connects_per_second: 1, ..Quota::default() };
    run(limited, async |harness| {
        let _first = harness.connect("a").await;
        let connect = json!({"id": 1, "connect": {"token": token(&json!({"sub": "a"}))}});
        for code in [3504, 3013] {
            let mut client = harness.open("").await;
            client.send(connect.clone()).await;
            assert_eq!(
                client.closed().await,
                code,
                "the second is one too many, the third too early"
            );
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn cross_origin_and_malformed_handshakes_are_refused() {
    run(config(), async |harness| {
        for (query, headers, status) in
            [("", "Origin: https://evil.org\r\n", "403"), ("", "X: \u{7f}\r\n", "400")]
        {
            let (response, _) = harness.handshake(query, headers).await;
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status} ")),
                "{headers:?}: {response}"
            );
        }
        let json = "Sec-WebSocket-Protocol: centrifuge-json\r\nOrigin: http://a.org\r\n";
        let (response, _) = harness.handshake("", json).await;
        assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
        assert!(response.contains("centrifuge-json"), "{response}");
        assert!(response.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{response}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn routes_passed_to_the_gateway_are_served() {
    run(config(), async |harness| {
        let (response, _) = harness.get("/hello").await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        let (response, _) = harness.get(crate::PATH).await;
        assert!(response.starts_with("HTTP/1.1 426 "), "{response}");
        assert!(response.contains("upgrade: websocket\r\n"), "{response}");
        assert!(response.contains("sec-websocket-version: 13\r\n"), "{response}");
        let head = "HEAD /connection/uni_sse HTTP/1.1\r\nHost: a.org\r\n\r\n";
        let (response, mut client) = harness.http_request(head).await;
        assert!(response.contains("content-type: text/event-stream\r\n"), "{response}");
        assert_eq!((client.read_to_end().await.as_str(), harness.gateway.connections()), ("", 0));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_full_node_sends_retry_after_and_serves_other_requests() {
    let mut limited = config();
    limited.limits.connections_max = 1;
    run(limited, async |harness| {
        let _first = harness.connect("a").await;
        let (response, mut refused) = harness.handshake("", "").await;
        assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
        assert!(
            response.contains("retry-after: ") && response.contains("connection: close"),
            "{response}"
        );
        assert!(refused.read_to_end().await.contains("client.connections_max"));
        assert!(harness.get("/hello").await.0.starts_with("HTTP/1.1 200 "));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn idle_or_silent_http_connections_are_evicted_for_others() {
    let mut limited = config();
    limited.limits.http_max = 2;
    run(limited, async |harness| {
        let mut idle = [harness.get("/hello").await.1, harness.get("/hello").await.1];
        let (response, _third) = harness.get("/hello").await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        for client in &mut idle {
            client.read_to_end().await;
        }
        let _silent = [harness.raw().await, harness.raw().await];
        let (response, mut early) = harness.get("/hello").await;
        assert!(
            response.starts_with("HTTP/1.1 503 ") && response.contains("retry-after: "),
            "{response}"
        );
        assert!(early.read_to_end().await.contains("too many connections"));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (response, _) = harness.get("/hello").await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_admin_listener_is_reachable_on_a_full_node() {
    let mut limited = config();
    limited.limits.connections_max = 1;
    limited.limits.http_max = 2;
    run_with_admin_listener(limited, async |harness| {
        let _client = harness.connect("a").await;
        let _silent = harness.raw().await;
        assert!(harness.get("/hello").await.0.starts_with("HTTP/1.1 503 "), "the node is full");
        assert!(harness.get_admin("/health").await.starts_with("HTTP/1.1 200 "));
        assert!(harness.get_admin("/hello").await.starts_with("HTTP/1.1 404 "));
        assert!(harness.get_admin(crate::PATH).await.starts_with("HTTP/1.1 404 "));
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(harness.get("/health").await.0.starts_with("HTTP/1.1 404 "), "it isn't exposed");
        harness.gateway.drain(Duration::ZERO).await;
        assert!(harness.get_admin("/health").await.starts_with("HTTP/1.1 200 "));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_request_in_flight_when_a_drain_starts_gets_a_response() {
    run(config(), async |harness| {
        let (mut caller, mut silent) = (harness.raw().await, harness.raw().await);
        let call = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            caller.write(b"GET /hello HTTP/1.1\r\nHost: a.org\r\n\r\n").await;
            caller.read_to_end().await
        };
        let started = tokio::time::Instant::now();
        let (response, ()) = tokio::join!(call, harness.gateway.drain(Duration::ZERO));
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert_eq!(silent.read().await, Received::Eof);
        assert!(started.elapsed() < Duration::from_secs(2), "{:?}", started.elapsed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_request_head_times_out() {
    run(config(), async |harness| {
        let started = tokio::time::Instant::now();
        let mut client = harness.raw().await;
        client.write(b"GET / HTTP/1.1\r\nHost: ").await;
        assert_eq!(client.read().await, Received::Eof);
        assert_eq!(started.elapsed().as_secs(), 5);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn keep_alive_connections_may_idle_between_requests() {
    let mut long_keep_alive = config();
    long_keep_alive.timeouts.keep_alive = Duration::from_secs(100);
    run(long_keep_alive, async |harness| {
        let (_, mut caller) = harness.get("/hello").await;
        tokio::time::sleep(Duration::from_secs(99)).await;
        caller.write(b"GET /hello HTTP/1.1\r\nHost: a.org\r\n\r\n").await;
        let sent_at = tokio::time::Instant::now();
        assert!(caller.read_to_end().await.contains("HTTP/1.1 200 OK"));
        assert_eq!(sent_at.elapsed().as_secs(), 100);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_spreads_closes_with_3001_over_its_duration() {
    run(config(), async |harness| {
        let mut clients = Vec::new();
        for n in 0..8 {
            clients.push(harness.connect(&format!("u{n}")).await);
        }
        let started = tokio::time::Instant::now();
        let clients = async {
            let mut times = Vec::new();
            for client in &mut clients {
                assert_eq!(client.closed().await, 3001);
                times.push(started.elapsed());
                client.send_frame(0x88, &3001u16.to_be_bytes()).await;
            }
            times
        };
        let (times, ()) = tokio::join!(clients, harness.gateway.drain(Duration::from_secs(1)));
        assert!(times[7] - times[0] >= Duration::from_millis(500), "{times:?}");
        assert_eq!(harness.gateway.connections(), 0);
        harness.gateway.stop().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_runs_the_commands_that_arrive_before_the_clients_close() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        let clients = async {
            assert_eq!(client.closed().await, 3001);
            client.send(json!({"id": 3, "publish": {"channel": "chat:a", "data": 1}})).await;
            client.send_frame(0x88, &3001u16.to_be_bytes()).await;
        };
        tokio::join!(clients, harness.gateway.drain(Duration::ZERO));
        assert_eq!(harness.core.published("chat:a"), 1);
        harness.gateway.stop().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_a_connections_pending_replies() {
    run(config(), async |harness| {
        let (mut busy, mut idle) = (harness.connect("busy").await, harness.connect("idle").await);
        for (id, channel) in [(2, "chat:a"), (3, "chat:b")] {
            busy.request(json!({"id": id, "subscribe": {"channel": channel}})).await;
        }
        harness.core.stall("chat:a");
        busy.send(json!({"id": 4, "publish": {"channel": "chat:a", "data": 1}})).await;
        let clients = async {
            assert_eq!(idle.closed().await, 3001);
            idle.send_frame(0x88, &3001u16.to_be_bytes()).await;
            // The shard executes requests that the client sends before it is closed.
            let late =
                busy.request(json!({"id": 5, "publish": {"channel": "chat:b", "data": 2}})).await;
            assert!(late["error"].is_null(), "{late}");
            assert_eq!(harness.core.published("chat:b"), 1);
            tokio::time::sleep(Duration::from_secs(2)).await;
            harness.core.resume();
            while busy.message().await["id"] != 4 {}
            assert_eq!(busy.closed().await, 3001);
            busy.send_frame(0x88, &3001u16.to_be_bytes()).await;
        };
        tokio::join!(clients, harness.gateway.drain(Duration::ZERO));
        harness.gateway.stop().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_closes_a_busy_connection_in_time() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        harness.core.stall("chat:a");
        client.send(json!({"id": 3, "publish": {"channel": "chat:a", "data": 1}})).await;
        let started = tokio::time::Instant::now();
        let clients = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            client.send(json!({"id": 4, "publish": {"channel": "chat:a", "data": 2}})).await;
            assert_eq!(client.closed().await, 3001);
            client.send_frame(0x88, &3001u16.to_be_bytes()).await;
        };
        tokio::join!(clients, harness.gateway.drain(Duration::ZERO));
        assert!((5..8).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
        harness.core.resume();
        assert_eq!(harness.core.published("chat:a"), 2);
        harness.gateway.stop().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn frames_without_commands_count_as_commands() {
    run(config(), async |harness| {
        for (first_byte, payload) in [(0x81, &b" "[..]), (0x8a, b""), (0x89, b"")] {
            let mut client = harness.connect("u").await;
            let started = tokio::time::Instant::now();
            for _ in 0..2 * COMMANDS_BURST {
                client.send_frame(first_byte, payload).await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            client.send(json!({"id": 2, "ping": {}})).await;
            while client.read().await != Received::Messages(vec![json!({"id": 2, "ping": {}})]) {}
            let waited = started.elapsed();
            assert!((1_900..2_600).contains(&waited.as_millis()), "{first_byte:x}: {waited:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_burst_does_not_close_a_client_whose_socket_accepts_it() {
    run(config(), async |harness| {
        let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        let mut client = harness.connect("u").await;
        client.request(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        // The shard writes nothing in between, and the total exceeds a client's backlog limit.
        let count = crate::backlog::BACKLOG_BYTES_MAX / payload.len() + 2;
        for _ in 0..count {
            harness.core.publish("a", payload, false);
        }
        for _ in 0..count {
            assert_eq!(client.message().await["push"]["channel"], "a");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_pongs_but_reads_nothing_is_closed_as_slow() {
    run(config(), async |harness| {
        let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        let mut client = harness.connect("u").await;
        client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        for _ in 0..8 {
            harness.core.publish("chat:a", payload, true);
            client.message().await;
        }
        while client.read().await != Received::Messages(vec![json!({})]) {}
        client.send_text("{}").await;
        // More than the socket buffer holds.
        client.send(json!({"id": 3, "history": {"channel": "chat:a", "limit": -1}})).await;
        for _ in 0..2 {
            tokio::time::sleep(Duration::from_secs(25)).await;
            client.send_text("{}").await;
        }
        assert_eq!(client.closed().await, 3008);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn commands_that_wait_for_the_connect_reply_do_not_postpone_it() {
    run(config(), async |harness| {
        harness.core.stall("chat:a");
        let mut client = harness.open("").await;
        let token = token(&json!({"sub": "u", "channels": ["chat:a"]}));
        client.send(json!({"id": 1, "connect": {"token": token}})).await;
        let started = tokio::time::Instant::now();
        for id in 2..4 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            client.send(json!({"id": id, "subscribe": {"channel": "chat:b"}})).await;
        }
        assert_eq!(client.message().await["id"], 1);
        assert_eq!(started.elapsed().as_secs(), 4);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn lost_messages_close_every_connection_of_the_shard() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        // Nothing else runs meanwhile, so the mailbox overflows.
        for _ in 0..=orbweb_client::mailbox::SHARD_MAILBOX_LEN {
            harness.core.publish("unheard", "1", false);
        }
        assert_eq!(client.closed().await, 3010);
    })
    .await;
}
