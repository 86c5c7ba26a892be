//! Requests with large heads: many cookies, or many channels in the URL.
use std::time::Duration;

use tokio::time::Instant;

use super::harness::{Harness, Received, config, run};
use crate::GatewayConfig;
use crate::request_head::HEAD_BYTES_MAX;
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};

fn cookies(bytes: usize) -> String {
    format!("Cookie: a={}\r\n", "x".repeat(bytes))
}

/// The number of requests that were refused because of their heads.
fn refused(harness: &Harness) -> u64 {
    let stats = harness.gateway.stats();
    stats.refusals.by_cause().find(|(cause, _)| *cause == "head").map_or(0, |(_, count)| count)
}

#[tokio::test(start_paused = true)]
async fn a_browser_with_many_cookies_can_connect() {
    run(config(), async |harness| {
        let (response, _) = harness.handshake("", &cookies(100_000)).await;
        assert!(response.starts_with("HTTP/1.1 101 "), "{response}");
        let (response, _) = harness.get(&format!("/hello?{}", "x".repeat(60_000))).await;
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        assert_eq!(refused(&harness), 0);
        let (response, _) = harness.handshake("", &cookies(HEAD_BYTES_MAX)).await;
        assert!(response.starts_with("HTTP/1.1 431 "), "{response}");
        let (response, _) = harness.get(&format!("/hello?{}", "x".repeat(70_000))).await;
        assert!(response.starts_with("HTTP/1.1 414 "), "{response}");
        assert_eq!(refused(&harness), 2, "both refusals are counted");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn incomplete_heads_are_limited_in_memory_and_time() {
    let memory = MemoryBudget::new(64 << 20);
    run(GatewayConfig { memory: memory.clone(), ..config() }, async |harness| {
        let incomplete = format!("GET /hello HTTP/1.1\r\nHost: a.org\r\n{}", cookies(200_000));
        let mut stalled = Vec::new();
        for _ in 0..40 {
            // This is a keep-alive connection, so the gateway would wait minutes for its next request.
            let (_, mut client) = harness.get("/hello").await;
            client.read_until("hello").await;
            client.write(incomplete.as_bytes()).await;
            stalled.push(client);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        let used = memory.used_by(MemoryCategory::Incoming);
        assert!((2 << 20..=4 << 20).contains(&used), "{used}");
        let (response, _) = harness.handshake("", &cookies(10_000)).await;
        assert!(
            response.starts_with("HTTP/1.1 101 "),
            "other clients can still connect: {response}"
        );
        let started = Instant::now();
        for client in &mut stalled {
            assert_eq!(client.read().await, Received::Eof);
        }
        assert!(started.elapsed() < Duration::from_secs(6), "{:?}", started.elapsed());
        assert_eq!(memory.used_by(MemoryCategory::Incoming), 0);
    })
    .await;
}
