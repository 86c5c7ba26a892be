//! Requests whose end never comes: they have a time, and they keep nobody out.
use std::time::Duration;

use tokio::time::Instant;

use super::rig::{Rig, config, run};
use crate::memory::{Memory, MemoryPart};

const STRANGER: [u8; 4] = [10, 0, 0, 1];
const OTHER: [u8; 4] = [10, 0, 0, 2];
const PATHS: [&str; 2] = ["/emulation", "/connection/http_stream"];

/// The beginning of a request with a body.
fn beginning(path: &str, headers: &str, body: &str) -> String {
    format!("POST {path} HTTP/1.1\r\nHost: a.org\r\nContent-Length: 500000\r\n{headers}\r\n{body}")
}

async fn hello(rig: &Rig, from: [u8; 4], headers: &str) -> String {
    let request = format!("GET /hello HTTP/1.1\r\nHost: a.org\r\n{headers}\r\n");
    rig.begin(from, &request).await.head().await
}

#[tokio::test(start_paused = true)]
async fn a_request_without_an_end_is_told_that_its_time_is_over() {
    run(config(), async |rig| {
        for path in PATHS {
            let began = Instant::now();
            let answer = rig.begin(STRANGER, &beginning(path, "", "x")).await.head().await;
            assert!(answer.starts_with("HTTP/1.1 408 "), "{path}: {answer}");
            assert_eq!(began.elapsed().as_secs(), 10, "{path}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unfinished_requests_of_one_address_make_room_for_others_at_once() {
    let mut few = config();
    few.limits.http_max = 4;
    run(few, async |rig| {
        for path in PATHS {
            let mut strangers = Vec::new();
            for _ in 0..4 {
                strangers.push(rig.begin(STRANGER, &beginning(path, "", "x")).await);
            }
            let began = Instant::now();
            let answer = hello(&rig, OTHER, "").await;
            assert!(answer.starts_with("HTTP/1.1 200 "), "{path}: {answer}");
            assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
            let told = strangers[0].head().await;
            assert!(told.starts_with("HTTP/1.1 503 ") && told.contains("retry-after: "), "{told}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_address_is_counted_before_its_request_is_read() {
    let mut few = config();
    few.quotas.address.connections_max = 2;
    run(few, async |rig| {
        let request = beginning("/connection/http_stream", "", "x");
        let _unfinished =
            [rig.begin(STRANGER, &request).await, rig.begin(STRANGER, &request).await];
        let began = Instant::now();
        let answer = rig.begin(STRANGER, &request).await.head().await;
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        assert!(began.elapsed() < Duration::from_millis(10), "{:?}", began.elapsed());
        tokio::time::sleep(Duration::from_secs(11)).await;
        let answer = rig.begin(STRANGER, &request).await.head().await;
        assert!(answer.starts_with("HTTP/1.1 408 "), "there is room again: {answer}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn behind_a_proxy_the_address_of_the_client_counts() {
    let mut few = config();
    few.limits.http_max = 4;
    few.proxies = vec!["10.0.0.1".parse().expect("a network")];
    run(few, async |rig| {
        let proxy = STRANGER;
        let honest = beginning("/emulation", "X-Forwarded-For: 1.1.1.1\r\n", "x");
        let mut honest = rig.begin(proxy, &honest).await;
        let greedy = beginning("/emulation", "X-Forwarded-For: 6.6.6.6\r\n", "x");
        let mut crowd = Vec::new();
        for _ in 0..3 {
            crowd.push(rig.begin(proxy, &greedy).await);
        }
        for client in ["2.2.2.2", "3.3.3.3"] {
            let answer = hello(&rig, proxy, &format!("X-Forwarded-For: {client}\r\n")).await;
            assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        }
        assert!(honest.head().await.starts_with("HTTP/1.1 408 "), "it had its time");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unfinished_requests_take_no_more_memory_than_their_share() {
    let memory = Memory::new(64 << 20);
    let mut small = config();
    small.memory = memory.clone();
    run(small, async |rig| {
        let request = beginning("/emulation", "", &"x".repeat(200_000));
        let mut clients = Vec::new();
        for _ in 0..40 {
            clients.push(rig.begin(STRANGER, &request).await);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let used = memory.used_by(MemoryPart::Arriving);
        assert!((2 << 20..=4 << 20).contains(&used), "{used}");
        let last = clients.last_mut().expect("some").head().await;
        assert!(last.starts_with("HTTP/1.1 503 "), "{last}");
        drop(clients);
        while memory.used_by(MemoryPart::Arriving) > 0 {
            tokio::task::yield_now().await;
        }
    })
    .await;
}
