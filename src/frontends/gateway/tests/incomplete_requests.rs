//! Requests whose body never completes: they time out, and they don't lock other clients out.
use std::time::Duration;

use tokio::time::Instant;

use super::harness::{Harness, config, run};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};

const ATTACKER: [u8; 4] = [10, 0, 0, 1];
const OTHER: [u8; 4] = [10, 0, 0, 2];
const PATHS: [&str; 2] = ["/emulation", "/connection/http_stream"];

/// The start of a request whose body is incomplete.
fn partial_request(path: &str, headers: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: a.org\r\nContent-Length: 500000\r\n{headers}\r\n{body}")
}

async fn hello(harness: &Harness, from: [u8; 4], headers: &str) -> String {
    let request = format!("GET /hello HTTP/1.1\r\nHost: a.org\r\n{headers}\r\n");
    harness.start_request(from, &request).await.read_head().await
}

#[tokio::test(start_paused = true)]
async fn an_incomplete_request_times_out_with_408() {
    run(config(), async |harness| {
        for path in PATHS {
            let started = Instant::now();
            let response = harness
                .start_request(ATTACKER, &partial_request(path, "", "x"))
                .await
                .read_head()
                .await;
            assert!(response.starts_with("HTTP/1.1 408 "), "{path}: {response}");
            assert_eq!(started.elapsed().as_secs(), 10, "{path}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn incomplete_requests_of_one_address_are_evicted_for_others_at_once() {
    let mut limited = config();
    limited.limits.http_max = 4;
    run(limited, async |harness| {
        for path in PATHS {
            let mut stalled = Vec::new();
            for _ in 0..4 {
                stalled
                    .push(harness.start_request(ATTACKER, &partial_request(path, "", "x")).await);
            }
            let started = Instant::now();
            let response = hello(&harness, OTHER, "").await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{path}: {response}");
            assert!(started.elapsed() < Duration::from_millis(100), "{:?}", started.elapsed());
            let evicted = stalled[0].read_head().await;
            assert!(
                evicted.starts_with("HTTP/1.1 503 ") && evicted.contains("retry-after: "),
                "{evicted}"
            );
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_address_is_counted_before_its_request_is_read() {
    let mut limited = config();
    limited.quotas.address.connections_max = 2;
    run(limited, async |harness| {
        let request = partial_request("/connection/http_stream", "", "x");
        let _incomplete = [
            harness.start_request(ATTACKER, &request).await,
            harness.start_request(ATTACKER, &request).await,
        ];
        let started = Instant::now();
        let response = harness.start_request(ATTACKER, &request).await.read_head().await;
        assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
        assert!(started.elapsed() < Duration::from_millis(10), "{:?}", started.elapsed());
        tokio::time::sleep(Duration::from_secs(11)).await;
        let response = harness.start_request(ATTACKER, &request).await.read_head().await;
        assert!(
            response.starts_with("HTTP/1.1 408 "),
            "the address is below its limit again: {response}"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn behind_a_proxy_the_forwarded_address_is_counted() {
    let mut limited = config();
    limited.limits.http_max = 4;
    limited.proxies = vec!["10.0.0.1".parse().expect("a network")];
    run(limited, async |harness| {
        let proxy = ATTACKER;
        let honest = partial_request("/emulation", "X-Forwarded-For: 1.1.1.1\r\n", "x");
        let mut honest = harness.start_request(proxy, &honest).await;
        let abusive = partial_request("/emulation", "X-Forwarded-For: 6.6.6.6\r\n", "x");
        let mut clients = Vec::new();
        for _ in 0..3 {
            clients.push(harness.start_request(proxy, &abusive).await);
        }
        for client in ["2.2.2.2", "3.3.3.3"] {
            let response = hello(&harness, proxy, &format!("X-Forwarded-For: {client}\r\n")).await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
        }
        assert!(
            honest.read_head().await.starts_with("HTTP/1.1 408 "),
            "it was not evicted before its timeout"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn incomplete_requests_stay_within_their_memory_budget() {
    let memory = MemoryBudget::new(64 << 20);
    let mut small = config();
    small.memory = memory.clone();
    run(small, async |harness| {
        let request = partial_request("/emulation", "", &"x".repeat(200_000));
        let mut clients = Vec::new();
        for _ in 0..40 {
            clients.push(harness.start_request(ATTACKER, &request).await);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let used = memory.used_by(MemoryCategory::Incoming);
        assert!((2 << 20..=4 << 20).contains(&used), "{used}");
        let last = clients.last_mut().expect("some").read_head().await;
        assert!(last.starts_with("HTTP/1.1 503 "), "{last}");
        drop(clients);
        while memory.used_by(MemoryCategory::Incoming) > 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
