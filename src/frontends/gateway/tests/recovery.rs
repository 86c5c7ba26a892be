//! Recovery in pages, and of only the last publication.
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::harness::{Client, Harness, config, run, token};
use crate::GatewayConfig;
use orbweb_config::RecoveryMode;

const EPOCH: &str = "1.1.00000000000000000000000000000007";

fn with_recovery_max(max: u32) -> GatewayConfig {
    let mut config = config();
    config.client_limits.recovery_max = max;
    config
}

/// Publishes payloads of 4 kB.
fn publish_large(harness: &Harness, count: usize) {
    let data = format!("\"{}\"", "x".repeat(4_000)).leak();
    for _ in 0..count {
        harness.core.publish("chat:x", data, true);
    }
}

async fn recover(client: &mut Client, offset: u64) -> Value {
    let subscribe = json!({"channel": "chat:x", "recover": true, "epoch": EPOCH, "offset": offset});
    client.request(json!({"id": 2, "subscribe": subscribe})).await["subscribe"].take()
}

async fn expect_offsets(client: &mut Client, offsets: RangeInclusive<u64>) {
    for offset in offsets {
        assert_eq!(client.message().await["push"]["pub"]["offset"], offset);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_client_recovers_more_than_its_backlog_holds_and_then_continues_live() {
    run(with_recovery_max(3_000), async |harness| {
        publish_large(&harness, 3_000);
        let mut client = harness.connect("u").await;
        let reply = recover(&mut client, 0).await;
        assert_eq!((&reply["recovered"], &reply["offset"]), (&json!(true), &Value::Null));
        for first in (1..=3_000).step_by(500) {
            publish_large(&harness, 10);
            sleep(Duration::from_secs(1)).await;
            expect_offsets(&mut client, first..=first + 499).await;
        }
        expect_offsets(&mut client, 3_001..=3_060).await;
        publish_large(&harness, 1);
        expect_offsets(&mut client, 3_061..=3_061).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn beyond_the_limit_nothing_is_recovered_and_the_operator_learns_why() {
    run(with_recovery_max(400), async |harness| {
        publish_large(&harness, 401);
        let reply = recover(&mut harness.connect("u").await, 0).await;
        assert_eq!((&reply["recovered"], &reply["offset"]), (&Value::Null, &json!(401)));
        let incidents = harness.gateway.stats().refusals.channel_incidents("chat:x");
        assert!(incidents[0].text.contains("client.recovery_max"), "{incidents:?}");
        assert_eq!(recover(&mut harness.connect("v").await, 1).await["recovered"], true);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_learns_of_publications_that_expire_during_its_recovery() {
    run(with_recovery_max(3_000), async |harness| {
        publish_large(&harness, 1_000);
        let mut client = harness.connect("u").await;
        recover(&mut client, 0).await;
        sleep(Duration::from_secs(1)).await;
        harness.core.expire("chat:x", 900);
        let mut last = 0;
        let push = loop {
            let push = client.message().await["push"].take();
            if push["pub"]["offset"] != last + 1 {
                break push;
            }
            last += 1;
        };
        assert_eq!(push["unsubscribe"]["code"], 2500, "after {last}");
        assert_eq!(recover(&mut client, last).await["recovered"], Value::Null);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_recovery_ends_with_its_subscription() {
    run(with_recovery_max(3_000), async |harness| {
        publish_large(&harness, 1_000);
        let mut client = harness.connect("u").await;
        recover(&mut client, 0).await;
        client.send(json!({"id": 3, "unsubscribe": {"channel": "chat:x"}})).await;
        while client.message().await["id"] != 3 {}
        sleep(Duration::from_secs(2)).await;
        harness.core.publish("#u", "1", true);
        assert_eq!(client.message().await["push"]["channel"], "#u");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_filter_of_a_token_applies_to_replies_pages_and_deliveries() {
    run(with_recovery_max(3_000), async |harness| {
        let publish = |team| harness.core.publish_tagged("chat:x", "0", "team", team);
        for n in 1..=1_000 {
            publish(if n % 250 == 0 { "red" } else { "blue" });
        }
        let filter = json!({"key": "team", "cmp": "eq", "val": "red"});
        let token = token(&json!({"sub": "u", "channel": "chat:x", "server_tags_filter": filter}));
        let subscribe = |offset| {
            json!({"id": 2, "subscribe": {"channel": "chat:x", "token": token, "recover": true, "epoch": EPOCH, "offset": offset}})
        };
        let reply = harness.connect("u").await.request(subscribe(749)).await;
        let publications = reply["subscribe"]["publications"].as_array().expect("a list");
        assert_eq!(publications.iter().map(|it| &it["offset"]).collect::<Vec<_>>(), [750, 1_000]);

        let mut client = harness.connect("u").await;
        client.request(subscribe(0)).await;
        for offset in [250, 500, 750, 1_000, 1_002] {
            if offset == 1_002 {
                publish("blue");
                publish("red");
            }
            expect_offsets(&mut client, offset..=offset).await;
        }
        let history = client.request(json!({"id": 3, "history": {"channel": "chat:x", "limit": 9}})).await;
        assert_eq!(history["error"]["code"], 103);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_cache_channel_gives_each_subscriber_the_last_publication_once() {
    let mut config = config();
    config.channels.namespaces.get_mut("chat").expect("it is configured").recovery_mode =
        RecoveryMode::Cache;
    run(config, async |harness| {
        for data in ["1", "2", "3"] {
            harness.core.publish("chat:x", data, true);
        }
        let mut page = harness.connect("u").await;
        page.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        expect_offsets(&mut page, 3..=3).await;
        for (offset, missed) in [(1, json!([{"data": 3, "offset": 3}])), (3, Value::Null)] {
            let reply = recover(&mut harness.connect("v").await, offset).await;
            assert_eq!((&reply["recovered"], &reply["publications"]), (&json!(true), &missed));
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_filter_that_drops_the_cached_publication_recovers_nothing() {
    let mut config = config();
    config.channels.namespaces.get_mut("chat").expect("it is configured").recovery_mode =
        RecoveryMode::Cache;
    run(config, async |harness| {
        for symbol in ["gold", "gold", "tin"] {
            harness.core.publish_tagged("chat:x", "0", "symbol", symbol);
        }

        for (symbol, offset, recovered) in [("gold", 1, false), ("gold", 3, true), ("tin", 1, true)] {
            let filter = json!({"key": "symbol", "cmp": "eq", "val": symbol});
            let token = token(&json!({"sub": "u", "channel": "chat:x", "server_tags_filter": filter}));
            let subscribe = json!({"channel": "chat:x", "token": token, "recover": true, "epoch": EPOCH, "offset": offset});
            let reply = harness.connect("u").await.request(json!({"id": 2, "subscribe": subscribe})).await;
            assert_eq!(reply["subscribe"]["recovered"] == true, recovered, "{reply}");
        }
    })
    .await;
}
