//! With `session.offline_messages`, messages wait in the inbox until a client has confirmed them.
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::harness::{Client, Received, config, run, token};
use crate::GatewayConfig;

/// Long enough for a node to ping, and to report a receipt. The clock is paused.
const SETTLE: Duration = Duration::from_secs(2);

fn with_offline_messages() -> GatewayConfig {
    GatewayConfig { offline_messages: true, ..config() }
}

/// Reads up to the next ping, without answering it. Returns the offsets of the publications.
async fn offsets_until_ping(client: &mut Client) -> Vec<u64> {
    let mut offsets = Vec::new();
    loop {
        let Received::Messages(messages) = client.read().await else { panic!("not a text frame") };
        offsets.extend(messages.iter().filter_map(|it| it["push"]["pub"]["offset"].as_u64()));
        if messages.contains(&json!({})) {
            return offsets;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_pong_confirms_only_the_messages_before_its_ping() {
    run(with_offline_messages(), async |harness| {
        let mut client = harness.connect("u").await;
        harness.core.publish("#u", "1", true);
        assert_eq!(offsets_until_ping(&mut client).await, [1]);
        harness.core.publish("#u", "2", true);
        sleep(SETTLE).await;
        assert_eq!(harness.core.received("u"), 0);
        for _ in 0..2 {
            client.send(json!({})).await;
        }
        sleep(SETTLE).await;
        assert_eq!(harness.core.received("u"), 1, "an unsolicited pong confirms nothing");
        assert_eq!(offsets_until_ping(&mut client).await, [2]);
        client.send(json!({})).await;
        sleep(SETTLE).await;
        assert_eq!(harness.core.received("u"), 2);
        assert!(!client.has_unread(), "no further ping follows");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn each_new_page_gets_the_messages_until_one_confirms_them() {
    run(with_offline_messages(), async |harness| {
        for data in ["1", "2"] {
            harness.core.publish("#u", data, true);
        }
        for confirms in [false, true] {
            let mut page = harness.connect("u").await;
            assert_eq!(offsets_until_ping(&mut page).await, [1, 2]);
            if confirms {
                page.send(json!({})).await;
            }
        }
        sleep(SETTLE).await;
        harness.core.publish("#u", "3", true);
        assert_eq!(offsets_until_ping(&mut harness.connect("u").await).await, [3]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_answers_no_pings_has_received_what_was_written() {
    run(with_offline_messages(), async |harness| {
        harness.core.publish("#u", "1", true);
        let token = token(&json!({"sub": "u"}));
        let (_, mut stream) = harness
            .get(&format!("/connection/uni_sse?cf_connect=%7B%22token%22:%22{token}%22%7D"))
            .await;
        assert!(stream.read_until("\"offset\":1").await.is_some());
        sleep(SETTLE).await;
        assert_eq!(harness.core.received("u"), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn without_the_setting_a_new_page_gets_nothing_and_no_ping() {
    run(config(), async |harness| {
        harness.core.publish("#u", "1", true);
        let mut client = harness.connect("u").await;
        harness.core.publish("#u", "2", true);
        assert_eq!(
            client.read().await,
            Received::Messages(vec![
                json!({"push": {"channel": "#u", "pub": {"data": 2, "offset": 2}}})
            ])
        );
        sleep(SETTLE).await;
        assert!(!client.has_unread());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_long_history_has_receipts_before_offline_messages_are_turned_on() {
    let mut config = config();
    config.channels.inbox.history_ttl = Duration::from_secs(3_600);
    run(config, async |harness| {
        harness.core.publish("#u", "1", true);
        let mut client = harness.connect("u").await;
        harness.core.publish("#u", "2", true);
        assert_eq!(offsets_until_ping(&mut client).await, [2], "no message has waited");
        client.send(json!({})).await;
        sleep(SETTLE).await;
        assert_eq!(harness.core.received("u"), 2);

        harness.core.publish("#u", "3", true);
        client.read().await;
        sleep(SETTLE).await;
        assert!(!client.has_unread(), "a message causes no ping");
        drop(client);
        sleep(SETTLE).await;
        assert_eq!(harness.core.received("u"), 3);
    })
    .await;
}
