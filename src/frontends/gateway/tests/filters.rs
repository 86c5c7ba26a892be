//! Subscriptions with tag filters or delta compression.
use serde_json::{Value, json};

use super::harness::{Client, config, run};
use crate::GatewayConfig;
use orbweb_config::channels::SlowConsumerPolicy;

const QUOTES: [&str; 3] = [
    r#"{"name":"a share of a company","price":100,"currency":"EUR"}"#,
    r#"{"name":"a share of a company","price":101,"currency":"EUR"}"#,
    r#"{"name":"a share of a company","price":99,"currency":"EUR"}"#,
];

fn with_filters_and_deltas() -> GatewayConfig {
    let mut config = config();
    let chat = config.channels.namespaces.get_mut("chat").expect("it is configured");
    (chat.allow_tags_filter, chat.delta) = (true, true);
    config
}

async fn publication(client: &mut Client) -> Value {
    client.message().await["push"]["pub"].take()
}

/// The length of a publication's payload, and whether it is a delta.
fn len_and_is_delta(publication: &Value) -> (usize, bool) {
    let text = publication["data"].as_str().expect("a string");
    (text.len(), publication["delta"] == true)
}

#[tokio::test(start_paused = true)]
async fn delta_subscribers_get_deltas_after_a_full_payload() {
    run(with_filters_and_deltas(), async |harness| {
        let subscribe = json!({"id": 5, "subscribe": {"channel": "chat:x", "delta": "fossil"}});
        let (mut first, mut second) = (harness.connect("u").await, harness.connect("v").await);
        assert_eq!(first.request(subscribe.clone()).await["subscribe"]["delta"], true);
        harness.core.publish("chat:x", QUOTES[0], true);
        assert_eq!(publication(&mut first).await["data"], QUOTES[0]);
        // The second client has no base payload yet, so it gets the next payload in full.
        second.request(subscribe).await;
        harness.core.publish("chat:x", QUOTES[1], true);
        assert!(len_and_is_delta(&publication(&mut first).await).1);
        assert_eq!(publication(&mut second).await["data"], QUOTES[1]);
        harness.core.publish("chat:x", QUOTES[2], true);
        let delta = publication(&mut first).await;
        assert!(len_and_is_delta(&delta) < (QUOTES[2].len(), true), "{delta}");
        assert_eq!(publication(&mut second).await, delta);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn recovered_publications_are_sent_as_deltas_too() {
    run(with_filters_and_deltas(), async |harness| {
        for quote in QUOTES {
            harness.core.publish("chat:x", quote, true);
        }
        let mut client = harness.connect("u").await;
        let reply = client.request(json!({"id": 4, "subscribe": {"channel": "chat:x"}})).await;
        client.request(json!({"id": 5, "unsubscribe": {"channel": "chat:x"}})).await;
        let epoch = &reply["subscribe"]["epoch"];
        let subscribe =
            json!({"channel": "chat:x", "delta": "fossil", "recover": true, "epoch": epoch});
        let reply = client.request(json!({"id": 6, "subscribe": subscribe})).await;
        let missed = reply["subscribe"]["publications"].as_array().expect("a list");
        assert_eq!(missed[0]["data"], QUOTES[0]);
        let is_delta: Vec<_> =
            missed.iter().map(|publication| len_and_is_delta(publication).1).collect();
        assert_eq!(is_delta, [false, true, true]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_filter_passes_only_matching_tags() {
    run(with_filters_and_deltas(), async |harness| {
        let mut client = harness.connect_as("u", "js").await;
        let filter = json!({"key": "lang", "cmp": "eq", "val": "en"});
        let subscribe = json!({"channel": "chat:x", "flag": 1, "tf": filter});
        let reply = client.request(json!({"id": 5, "subscribe": subscribe})).await;
        for (data, lang) in [("1", "de"), ("2", "en"), ("3", "fr"), ("4", "en")] {
            harness.core.publish_tagged("chat:x", data, "lang", lang);
        }
        for offset in [2, 4] {
            assert_eq!(publication(&mut client).await["offset"], offset);
        }
        client.request(json!({"id": 6, "unsubscribe": {"channel": "chat:x"}})).await;
        let mut subscribe = subscribe;
        subscribe["recover"] = true.into();
        subscribe["epoch"] = reply["subscribe"]["epoch"].clone();
        let reply = client.request(json!({"id": 7, "subscribe": subscribe})).await;
        let missed = reply["subscribe"]["publications"].as_array().expect("a list");
        let offsets: Vec<_> = missed.iter().map(|publication| &publication["offset"]).collect();
        assert_eq!(offsets, [2, 4]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_last_filter_wins() {
    run(with_filters_and_deltas(), async |harness| {
        let mut client = harness.connect("u").await;
        let subscribe = |id: u32, lang: &str| {
            let filter = json!({"key": "lang", "cmp": "eq", "val": lang});
            json!({"id": id, "subscribe": {"channel": "chat:x", "tf": filter}})
        };
        let unsubscribe = json!({"id": 6, "unsubscribe": {"channel": "chat:x"}});
        // All commands arrive before the first one is answered.
        let commands = [subscribe(5, "en"), unsubscribe, subscribe(7, "de")];
        client.send_text(&commands.map(|command| command.to_string()).join("\n")).await;
        while client.message().await["id"] != 7 {}
        for (data, lang) in [("1", "en"), ("2", "de")] {
            harness.core.publish_tagged("chat:x", data, "lang", lang);
        }
        assert_eq!(publication(&mut client).await["data"], 2);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn delta_subscribers_miss_nothing_after_a_reload_enables_dropping() {
    let config_with = |policy| {
        let mut config = config();
        (config.channels.without_namespace.delta, config.channels.without_namespace.slow_reader) =
            (true, policy);
        config
    };
    run(config_with(SlowConsumerPolicy::Disconnect), async |harness| {
        let (mut slow, mut healthy) =
            (harness.connect("slow").await, harness.connect("good").await);
        slow.request(json!({"id": 5, "subscribe": {"channel": "x", "delta": "fossil"}})).await;
        healthy.request(json!({"id": 5, "subscribe": {"channel": "x"}})).await;
        harness
            .gateway
            .reload(config_with(SlowConsumerPolicy::Latest))
            .await
            .expect("a valid configuration");
        for n in 0..8 {
            // More than the slow client's socket buffer holds. The payloads all differ, so each is sent in full.
            let data = format!("\"{}\"", n.to_string().repeat(60_000));
            harness.core.publish("x", data.leak(), false);
            healthy.message().await;
        }
        for n in 0..8 {
            let publication = publication(&mut slow).await;
            let data = publication["data"].as_str().expect("a string");
            assert!(data.starts_with(&format!("\"{n}")), "{} instead of {n}", &data[..2]);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn filters_and_deltas_require_channel_options() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        let subscribe = json!({"id": 5, "subscribe": {"channel": "chat:x", "delta": "fossil"}});
        assert_eq!(client.request(subscribe).await["subscribe"].get("delta"), None);
        let filter = json!({"key": "lang", "cmp": "ex"});
        let subscribe = json!({"id": 6, "subscribe": {"channel": "chat:y", "tf": filter}});
        let refused = client.request(subscribe).await["error"].take();
        assert_eq!(refused["code"], 108);
        assert!(refused["message"].as_str().expect("a string").contains("allow_tags_filter"));
    })
    .await;
    run(with_filters_and_deltas(), async |harness| {
        let mut client = harness.connect("u").await;
        let subscribe = json!({"channel": "chat:x", "tf": {"key": "lang", "cmp": "like"}});
        let refused = client.request(json!({"id": 5, "subscribe": subscribe})).await;
        assert_eq!(refused["error"]["code"], 107);
    })
    .await;
}
