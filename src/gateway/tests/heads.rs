//! Requests with long heads: many cookies, and channels in the address.
use std::time::Duration;

use tokio::time::Instant;

use super::rig::{Read, Rig, config, run};
use crate::gateway::GatewayConfig;
use crate::gateway::heads::HEAD_BYTES_MAX;
use crate::memory::{Memory, MemoryPart};

fn cookies(bytes: usize) -> String {
    format!("Cookie: a={}\r\n", "x".repeat(bytes))
}

/// How often requests were refused over their heads.
fn refused(rig: &Rig) -> u64 {
    let stats = rig.gateway.stats();
    stats.refusals.by_cause().find(|(cause, _)| *cause == "head").map_or(0, |(_, count)| count)
}

#[tokio::test(start_paused = true)]
async fn a_browser_with_many_cookies_gets_in() {
    run(config(), async |rig| {
        let (answer, _) = rig.handshake("", &cookies(100_000)).await;
        assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
        let (answer, _) = rig.get(&format!("/hello?{}", "x".repeat(60_000))).await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert_eq!(refused(&rig), 0);
        let (answer, _) = rig.handshake("", &cookies(HEAD_BYTES_MAX)).await;
        assert!(answer.starts_with("HTTP/1.1 431 "), "{answer}");
        let (answer, _) = rig.get(&format!("/hello?{}", "x".repeat(70_000))).await;
        assert!(answer.starts_with("HTTP/1.1 414 "), "{answer}");
        assert_eq!(refused(&rig), 2, "the log and a metric tell it");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn heads_without_an_end_have_little_memory_and_time() {
    let memory = Memory::new(64 << 20);
    run(GatewayConfig { memory: memory.clone(), ..config() }, async |rig| {
        let endless = format!("GET /hello HTTP/1.1\r\nHost: a.org\r\n{}", cookies(200_000));
        let mut strangers = Vec::new();
        for _ in 0..40 {
            // The gateway knows them already, so it would wait for their next request for minutes.
            let (_, mut client) = rig.get("/hello").await;
            client.until("hello").await;
            client.write(endless.as_bytes()).await;
            strangers.push(client);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
        let used = memory.used_by(MemoryPart::Arriving);
        assert!((2 << 20..=4 << 20).contains(&used), "{used}");
        let (answer, _) = rig.handshake("", &cookies(10_000)).await;
        assert!(answer.starts_with("HTTP/1.1 101 "), "nobody is kept out: {answer}");
        let began = Instant::now();
        for client in &mut strangers {
            assert_eq!(client.read().await, Read::End);
        }
        assert!(began.elapsed() < Duration::from_secs(6), "{:?}", began.elapsed());
        assert_eq!(memory.used_by(MemoryPart::Arriving), 0);
    })
    .await;
}
