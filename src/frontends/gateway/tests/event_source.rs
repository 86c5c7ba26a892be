//! Recovery for a browser's `EventSource`. It reconnects automatically and always repeats its first request. It never
//! reconnects after a status other than 200.
use serde_json::{Value, json};

use super::harness::{Client, Harness, config, run, token};
use super::http_streams::{next_event, percent_encode};
use crate::sse_cursor::SseCursor;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_runtime::memory::MemoryBudget;

/// Sends the request that a browser would. `id` is the ID of the last event that it received.
async fn open_event_source(harness: &Harness, request: &Value, id: &str) -> (String, Client) {
    let path = format!("/connection/uni_sse?cf_connect={}", percent_encode(&request.to_string()));
    let last = if id.is_empty() { String::new() } else { format!("Last-Event-ID: {id}\r\n") };
    let accept = "Accept: text/event-stream";
    harness
        .http_request(format!("GET {path} HTTP/1.1\r\nHost: a.org\r\n{accept}\r\n{last}\r\n"))
        .await
}

/// Reads up to the next event ID and returns it.
async fn next_id(client: &mut Client) -> String {
    client.read_until("id: ").await.expect("an id");
    let event = client.read_until("\n\n").await.expect("an event");
    event.strip_suffix("\ndata: {}\n\n").expect("an event without data").to_owned()
}

#[tokio::test(start_paused = true)]
async fn a_full_node_tells_an_event_source_to_retry() {
    let mut limited = config();
    limited.limits.connections_max = 1;
    limited.limits.http_max = 2;
    run(limited, async |harness| {
        let first = harness.connect("a").await;
        let request = json!({"token": token(&json!({"sub": "u"}))});
        let (head, mut refused) = open_event_source(&harness, &request, "").await;
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(head.contains("content-type: text/event-stream\r\n"), "{head}");
        let stream = refused.read_to_end().await;
        assert!(stream.contains("client.connections_max"), "{stream}");
        assert!(stream.contains("\nretry: ") && stream.ends_with("000\n\n"), "{stream}");
        let (head, _) = harness.get("/connection/uni_sse").await;
        assert!(head.starts_with("HTTP/1.1 503 "), "not a browser: {head}");
        // This also holds when the limit of HTTP connections is reached.
        let _silent = [harness.raw().await, harness.raw().await];
        let (head, mut refused) = open_event_source(&harness, &request, "").await;
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(refused.read_to_end().await.starts_with("retry: "));
        drop(first);
        while harness.gateway.connections() > 0 {
            tokio::task::yield_now().await;
        }
        tokio::time::sleep(std::time::Duration::from_secs(6)).await;
        let (_, mut client) = open_event_source(&harness, &request, "").await;
        assert!(next_event(&mut client).await["connect"].is_object());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_event_source_recovers_missed_publications_on_reconnect() {
    run(config(), async |harness| {
        harness.core.publish("chat:x", "1", true);
        harness.core.set_subscriptions("u", &["chat:recorded"]);
        let token = token(&json!({"sub": "u", "channels": ["chat:x", "plain"]}));
        // The first request contains a position, and every reconnect repeats it.
        let epoch = "1.1.00000000000000000000000000000007";
        let old = json!({"recover": true, "epoch": epoch, "offset": 0});
        let request = json!({"token": token, "subs": {"chat:x": old, "chat:named": {}}});
        let (_, mut client) = open_event_source(&harness, &request, "").await;
        let subs = next_event(&mut client).await["connect"]["subs"].take();
        assert_eq!(subs["chat:x"]["publications"][0]["data"], 1, "{subs}");
        let first = next_id(&mut client).await;
        harness.core.publish("chat:x", "2", true);
        assert_eq!(next_event(&mut client).await["pub"]["data"], 2);
        let id = next_id(&mut client).await;
        assert_ne!(id, first);
        drop(client);
        harness.core.publish("plain", "0", false);
        let channels = ["chat:x", "#u", "chat:recorded", "chat:named"];
        for channel in channels {
            harness.core.publish(channel, "3", true);
        }
        let (_, mut client) = open_event_source(&harness, &request, &id).await;
        let subs = next_event(&mut client).await["connect"]["subs"].take();
        let mut missed = Vec::new();
        for channel in channels {
            assert_eq!(subs[channel]["recovered"], true, "{channel}: {subs}");
            let event = next_event(&mut client).await;
            assert_eq!(event["pub"]["data"], 3);
            missed.push(event["channel"].as_str().unwrap_or_default().to_owned());
        }
        missed.sort_unstable();
        assert_eq!(missed, ["#u", "chat:named", "chat:recorded", "chat:x"]);
        let id = next_id(&mut client).await;
        drop(client);
        let (_, mut client) = open_event_source(&harness, &request, &id).await;
        next_event(&mut client).await;
        harness.core.publish("plain", "4", false);
        assert_eq!(next_event(&mut client).await["pub"]["data"], 4, "no duplicates");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_draining_node_sends_the_event_id_before_the_disconnect() {
    run(config(), async |harness| {
        let request = json!({"token": token(&json!({"sub": "u"}))});
        let (_, mut client) = open_event_source(&harness, &request, "").await;
        next_id(&mut client).await;
        harness.core.publish("#u", "1", true);
        harness.gateway.drain(std::time::Duration::ZERO).await;
        let rest = client.read_to_end().await;
        let indexes = ["\"pub\"", "id: ", "\"disconnect\""].map(|part| rest.find(part));
        assert!(indexes.is_sorted() && indexes[0].is_some(), "{rest}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_new_subscriber_can_request_the_last_publication() {
    run(config(), async |harness| {
        for song in ["1", "2", "3"] {
            harness.core.publish("chat:radio", song, true);
        }
        let last = json!({"last": true});
        let subs =
            json!({"chat:radio": last, "chat:silent": last, "plain": last, "chat:other": {}});
        let request = json!({"token": token(&json!({"sub": "u"})), "subs": subs});
        let (_, mut client) = open_event_source(&harness, &request, "").await;
        let connect = next_event(&mut client).await["connect"].take();
        assert_eq!(connect["subs"].as_object().map(serde_json::Map::len), Some(5), "{connect}");
        assert_eq!(connect["subs"]["chat:radio"].get("recovered"), None, "{connect}");
        let now = json!({"channel": "chat:radio", "pub": {"data": 3, "offset": 3}});
        assert_eq!(next_event(&mut client).await, now);
        harness.core.publish("chat:radio", "4", true);
        assert_eq!(next_event(&mut client).await["pub"]["data"], 4);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_gap_is_reported_after_a_connect_that_has_failed() {
    run(config(), async |harness| {
        harness.core.publish("chat:x", "1", true);
        let request = json!({"token": token(&json!({"sub": "u", "channels": ["chat:x"]}))});
        let (_, mut client) = open_event_source(&harness, &request, "").await;
        let old = next_id(&mut client).await;
        drop(client);
        harness.core.replace_owner("chat:x");
        harness.core.publish("chat:x", "2", true);
        harness.core.refuse_subscribes(Some(ErrorCode::Internal));
        let (_, mut client) = open_event_source(&harness, &request, &old).await;
        let rest = client.read_to_end().await;
        assert!(rest.contains("\"code\":3004"), "{rest}");
        harness.core.refuse_subscribes(None);
        let last = rest.rsplit_once("id: ").and_then(|(_, last)| last.split_once('\n'));
        let (_, mut client) =
            open_event_source(&harness, &request, last.map_or(&old, |(id, _)| id)).await;
        let subs = next_event(&mut client).await["connect"]["subs"].take();
        assert_eq!(subs["chat:x"]["was_recovering"], true, "{subs}");
        assert_ne!(subs["chat:x"]["recovered"], true, "{subs}");
        assert_eq!(subs["#u"]["recovered"], true, "{subs}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_event_id_is_never_ahead_of_the_delivered_publications() {
    run(config(), async |harness| {
        let request = json!({"token": token(&json!({"sub": "u", "channels": ["chat:x"]}))});
        let (_, mut client) = open_event_source(&harness, &request, "").await;
        next_id(&mut client).await;
        // More than a client's backlog holds, but less than the backlog and the socket buffer together.
        let data: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        for _ in 0..20 {
            harness.core.publish("chat:x", data, true);
        }
        let channel = Channel::parse("chat:x").expect("a channel");
        let (mut received, mut id_offset) = (0, 0);
        while id_offset < 20 {
            let event = client.read_until("\n\n").await.expect("an event");
            received += u64::from(event.contains("\"pub\""));
            if let Some((_, id)) = event.split_once("id: ") {
                let id = id.lines().next().unwrap_or_default();
                let sse_cursor = SseCursor::new(Some(id.as_bytes()), &MemoryBudget::default());
                id_offset = sse_cursor.position(&channel).expect("its position").offset;
                assert!(
                    id_offset <= received,
                    "the ID is at offset {id_offset}, but only {received} were received"
                );
            }
        }
    })
    .await;
}
