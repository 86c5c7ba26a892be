//! Positions, recovery, history and epoch changes.
use serde_json::{Value, json};

use super::harness::{Client, config, run, token};
use crate::rules::CHANNELS_MAX;
use orbweb_protocol::codes::ErrorCode;

async fn subscribe(client: &mut Client, fields: Value) -> Value {
    let mut subscribe = json!({"channel": "chat:x", "flag": 1});
    for (key, value) in fields.as_object().expect("an object") {
        subscribe[key] = value.clone();
    }
    client.request(json!({"id": 5, "subscribe": subscribe})).await
}

#[tokio::test(start_paused = true)]
async fn a_subscription_recovers_from_its_position() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        let reply = subscribe(&mut client, json!({})).await;
        let epoch = reply["subscribe"]["epoch"].clone();
        assert_eq!(
            reply["subscribe"],
            json!({"recoverable": true, "positioned": true, "epoch": epoch})
        );
        client.request(json!({"id": 6, "unsubscribe": {"channel": "chat:x"}})).await;
        for data in ["1", "2", "3"] {
            harness.core.publish("chat:x", data, true);
        }
        let from = json!({"recover": true, "epoch": epoch, "offset": 1});
        let reply = subscribe(&mut client, from.clone()).await;
        assert_eq!(
            reply["subscribe"],
            json!({"recoverable": true, "positioned": true, "epoch": epoch, "offset": 1,
                "publications": [{"data": 2, "offset": 2}, {"data": 3, "offset": 3}],
                "recovered": true, "was_recovering": true})
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn positions_with_an_unknown_epoch_are_not_recovered() {
    run(config(), async |harness| {
        harness.core.publish("chat:x", "1", true);
        for epoch in ["_", "", "xyz"] {
            let mut client = harness.connect("u").await;
            let from = json!({"recover": true, "epoch": epoch});
            let reply = subscribe(&mut client, from).await["subscribe"].take();
            assert_eq!(reply["was_recovering"], true);
            assert_eq!(reply.get("recovered"), None);
            assert_eq!(reply["offset"], 1);
            client.request(json!({"id": 6, "unsubscribe": {"channel": "chat:x"}})).await;
            let reject = json!({"recover": true, "epoch": epoch, "flag": 3});
            let reply = subscribe(&mut client, reject).await;
            assert_eq!(reply["error"]["code"], 112);
            assert_eq!(harness.core.subscribers("chat:x"), 0);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn history_is_paginated() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        subscribe(&mut client, json!({})).await;
        for data in ["1", "2", "3"] {
            harness.core.publish("chat:x", data, true);
        }
        let offsets = |reply: &Value| -> Vec<u64> {
            let publications = reply["history"]["publications"].as_array().expect("a list");
            publications.iter().filter_map(|publication| publication["offset"].as_u64()).collect()
        };
        let reply = client.request(json!({"id": 6, "history": {"channel": "chat:x"}})).await;
        assert_eq!(reply["history"]["offset"], 3);
        assert!(offsets(&reply).is_empty());
        let epoch = &reply["history"]["epoch"];
        for (fields, expected) in [
            (json!({"limit": -1}), vec![1, 2, 3]),
            (json!({"limit": 2}), vec![1, 2]),
            (json!({"limit": 9, "reverse": true}), vec![3, 2, 1]),
            (json!({"limit": 9, "since": {"offset": 1, "epoch": epoch}}), vec![2, 3]),
            (json!({"limit": 9, "since": {"offset": 2}}), vec![3]),
        ] {
            let mut history = fields;
            history["channel"] = "chat:x".into();
            let reply = client.request(json!({"id": 7, "history": history})).await;
            assert_eq!(offsets(&reply), expected, "{history}");
        }
        let foreign = json!({"channel": "chat:x", "since": {"offset": 1, "epoch": "zzz"}});
        let reply = client.request(json!({"id": 8, "history": foreign})).await;
        assert_eq!(reply["error"]["code"], 112);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn javascript_takes_a_new_epoch_from_the_publication() {
    run(config(), async |harness| {
        let mut client = harness.connect_as("u", "js").await;
        let old = subscribe(&mut client, json!({})).await["subscribe"]["epoch"].take();
        harness.core.bump_epoch("chat:x");
        harness.core.publish("chat:x", "1", true);
        let publication = client.message().await["push"]["pub"].take();
        assert_eq!(publication["offset"], 1);
        assert!(publication["epoch"].is_string() && publication["epoch"] != old);
        harness.core.publish("chat:x", "2", true);
        let next = client.message().await["push"]["pub"].take();
        assert_eq!(next, json!({"data": 2, "offset": 2}), "the epoch is sent once");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn other_sdks_resubscribe_to_learn_a_new_epoch() {
    run(config(), async |harness| {
        // Without the flag, it is a JavaScript SDK that doesn't understand epochs yet.
        for (sdk, flag) in [("python", 1), ("js", 0)] {
            let mut client = harness.connect_as("u", sdk).await;
            let reply = subscribe(&mut client, json!({"flag": flag})).await["subscribe"].take();
            harness.core.bump_epoch("chat:x");
            harness.core.publish("chat:x", "1", true);
            assert_eq!(
                client.message().await["push"],
                json!({"channel": "chat:x",
                    "unsubscribe": {"code": 2500, "reason": "insufficient state"}})
            );
            let from = json!({"flag": flag, "recover": true, "epoch": reply["epoch"],
                "offset": reply["offset"].as_u64().unwrap_or(0)});
            let again = subscribe(&mut client, from).await["subscribe"].take();
            assert_eq!(again["recovered"], true);
            assert_eq!(again["publications"][0]["data"], 1);
            assert_ne!(again["epoch"], reply["epoch"]);
        }
        assert_eq!(harness.gateway.stats().resubscribes.get(), 2);
    })
    .await;
}

/// Publishes and returns the reply.
async fn publish(client: &mut Client) -> Value {
    client.request(json!({"id": 8, "publish": {"channel": "chat:x", "data": 9}})).await
}

#[tokio::test(start_paused = true)]
async fn a_client_that_must_resubscribe_may_publish_meanwhile() {
    run(config(), async |harness| {
        let mut client = harness.connect_as("u", "python").await;
        subscribe(&mut client, json!({})).await;
        harness.core.bump_epoch("chat:x");
        harness.core.publish("chat:x", "1", true);
        assert_eq!(client.message().await["push"]["unsubscribe"]["code"], 2500);
        assert_eq!(publish(&mut client).await, json!({"id": 8, "publish": {}}));
        client.request(json!({"id": 9, "unsubscribe": {"channel": "chat:x"}})).await;
        assert_eq!(publish(&mut client).await["error"]["code"], 103, "the client has unsubscribed");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_must_retry_its_subscribe_may_publish_meanwhile() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        for (code, publishes) in [(ErrorCode::Internal, true), (ErrorCode::LimitExceeded, false)] {
            harness.core.refuse_subscribes(Some(code));
            let reply = subscribe(&mut client, json!({})).await;
            assert_eq!(reply["error"]["code"], code.code());
            assert_eq!(publish(&mut client).await.get("error").is_none(), publishes, "{code:?}");
            assert_eq!(harness.core.subscribers("chat:x"), 0);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn subscriptions_that_are_never_retried_do_not_count_toward_the_limit() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        for (code, round) in [(Some(ErrorCode::Internal), "a"), (None, "b")] {
            harness.core.refuse_subscribes(code);
            // The inbox counts toward the channel limit.
            for n in 1..CHANNELS_MAX {
                let subscribe = json!({"channel": format!("chat:{round}{n}")});
                let reply = client.request(json!({"id": n, "subscribe": subscribe})).await;
                assert_eq!(reply["error"]["code"].as_u64(), code.map(|_| 100), "{round}{n}");
            }
        }
        let reply = client.request(json!({"id": 999, "subscribe": {"channel": "chat:c"}})).await;
        assert_eq!(reply["error"]["code"], 106);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn server_side_subscriptions_learn_a_new_epoch_by_a_push() {
    run(config(), async |harness| {
        let mut client = harness.connect_as("u", "js").await;
        harness.core.publish("#u", "1", true);
        client.message().await;
        harness.core.bump_epoch("#u");
        harness.core.publish("#u", "2", true);
        let push = client.message().await["push"].take();
        assert_eq!(push["channel"], "#u");
        assert_eq!(push["subscribe"]["offset"], 1);
        assert_eq!(push["subscribe"]["recoverable"], true);
        let publication = client.message().await["push"]["pub"].take();
        assert_eq!(publication, json!({"data": 2, "offset": 2}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_subscription_learns_a_new_position_without_a_publication() {
    run(config(), async |harness| {
        let mut javascript = harness.connect_as("u", "js").await;
        subscribe(&mut javascript, json!({})).await;
        let mut python = harness.connect_as("v", "python").await;
        subscribe(&mut python, json!({})).await;
        harness.core.advance_to("chat:x", 7);
        assert_eq!(python.message().await["push"]["unsubscribe"]["code"], 2500);
        harness.core.advance_to("#u", 5);
        let push = javascript.message().await["push"].take();
        assert_eq!((&push["channel"], &push["subscribe"]["offset"]), (&json!("#u"), &json!(5)));
        assert_eq!(push["subscribe"]["recoverable"], true);
        // A client that has resubscribed knows the epoch, and doesn't have to resubscribe again.
        subscribe(&mut python, json!({})).await;
        harness.core.publish("chat:x", "1", true);
        assert_eq!(python.message().await["push"]["pub"], json!({"data": 1, "offset": 1}));
        let publication = javascript.message().await["push"]["pub"].take();
        assert!(publication["epoch"].is_string(), "{publication}");
        harness.core.publish("chat:x", "2", true);
        assert_eq!(javascript.message().await["push"]["pub"], json!({"data": 2, "offset": 2}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_resubscribes_does_not_get_what_a_catch_up_has_skipped() {
    run(config(), async |harness| {
        let mut client = harness.connect_as("u", "js").await;
        let epoch = subscribe(&mut client, json!({})).await["subscribe"]["epoch"].take();
        harness.core.publish("chat:x", "1", true);
        assert_eq!(client.message().await["push"]["pub"]["offset"], 1);

        harness.core.skip_publication("chat:x");
        harness.core.lose_stream("chat:x");
        assert_eq!(client.message().await["push"]["unsubscribe"]["code"], 2500);
        let position = json!({"recover": true, "epoch": epoch, "offset": 1});
        let result = subscribe(&mut client, position).await["subscribe"].take();
        assert_eq!((&result["recovered"], &result["offset"]), (&json!(true), &json!(2)));
        assert_eq!(result["publications"], Value::Null);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_stream_forces_a_resubscribe() {
    run(config(), async |harness| {
        let mut client = harness.connect_as("u", "js").await;
        subscribe(&mut client, json!({})).await;
        harness.core.lose_stream("chat:x");
        let push = client.message().await["push"].take();
        assert_eq!(push["unsubscribe"]["code"], 2500);
        assert_eq!(harness.core.subscribers("chat:x"), 0);
        harness.core.lose_stream("#u");
        assert_eq!(client.closed().await, 3010, "the SDK would forget an inbox on 2500");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_connect_fails_without_the_record_and_runs_none_of_the_commands_behind_it() {
    run(config(), async |harness| {
        harness.core.stall("#u");
        let token = token(&json!({"sub": "u", "channels": ["chat:x"]}));
        let connect = json!({"id": 1, "connect": {"token": token}});
        let mut client = harness.open("").await;
        client.send(connect.clone()).await;
        client.send(json!({"id": 2, "publish": {"channel": "chat:x", "data": 1}})).await;

        let started = tokio::time::Instant::now();
        assert_eq!(client.message().await["error"]["temporary"], true);
        assert!(started.elapsed().as_secs() < 5, "SDKs wait no longer");

        harness.core.resume();
        let reply = client.request(connect).await;
        assert_eq!(reply["connect"]["subs"]["chat:x"]["positioned"], true);
        client.request(json!({"id": 3, "history": {"channel": "chat:x"}})).await;
        assert_eq!(harness.core.published("chat:x"), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_joins_no_channel_before_its_record_has_arrived() {
    run(config(), async |harness| {
        harness.core.stall("#u");
        let token = token(&json!({"sub": "u", "channels": ["chat:x"]}));
        let client = harness.open("").await;
        client.send(json!({"id": 1, "connect": {"token": token}})).await;
        while harness.core.stalled_count() == 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(harness.core.subscribers("chat:x"), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn temporary_errors_reach_the_client() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        harness.core.refuse_subscribes(Some(ErrorCode::Internal));
        let reply = subscribe(&mut client, json!({})).await;
        assert_eq!(reply["error"]["temporary"], true);
        harness.core.refuse_subscribes(None);
        assert!(subscribe(&mut client, json!({})).await.get("subscribe").is_some());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_mass_resubscribe_is_requested_within_a_second() {
    run(config(), async |harness| {
        let channels: Vec<String> = (0..100).map(|n| format!("chat:{n}")).collect();
        let mut clients = Vec::new();
        for _ in 0..30 {
            let mut client = harness.connect("u").await;
            for channel in &channels {
                client.request(json!({"id": 2, "subscribe": {"channel": channel}})).await;
            }
            clients.push(client);
        }
        let started = tokio::time::Instant::now();
        for channel in &channels {
            harness.core.bump_epoch(channel);
            harness.core.publish(channel, "1", true);
        }
        for client in &mut clients {
            for _ in &channels {
                assert_eq!(client.message().await["push"]["unsubscribe"]["code"], 2500);
            }
        }
        assert!(started.elapsed().as_millis() <= 1_250, "{:?}", started.elapsed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_connect_reply_waits_for_each_owner_and_precedes_deliveries() {
    for is_in_time in [true, false] {
        run(config(), async |harness| {
            let token = token(&json!({"sub": "u", "channels": ["chat:x"]}));
            harness.core.stall("chat:x");
            let mut client = harness.open("").await;
            client.send(json!({"id": 1, "connect": {"token": token}})).await;
            while harness.core.stalled_count() == 0 {
                tokio::task::yield_now().await;
            }
            harness.core.publish("#u", "1", true);

            if is_in_time {
                harness.core.resume();
                assert_eq!(client.message().await["connect"]["subs"]["chat:x"]["positioned"], true);
                assert_eq!(client.message().await["push"]["pub"], json!({"data": 1, "offset": 1}));
            } else {
                assert_eq!(client.message().await["error"]["temporary"], true);
                assert_eq!(client.closed().await, 3101);
                assert_eq!(harness.core.subscribers("#u"), 0);
            }
        })
        .await;
    }
}

/// Python SDKs before 0.7 refuse a frame of more than 1 MiB. They would reconnect and get the same frame again.
#[tokio::test(start_paused = true)]
async fn recovered_publications_arrive_in_frames_below_one_megabyte() {
    run(config(), async |harness| {
        let token = token(&json!({"sub": "u"}));
        let data: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        let mut client = harness.connect("u").await;
        let first = client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        let epoch = first["subscribe"]["epoch"].clone();
        drop(client);
        for channel in ["#u", "chat:a"] {
            for _ in 0..40 {
                harness.core.publish(channel, data, true);
            }
        }
        let position = json!({"recover": true, "epoch": epoch, "offset": 0});
        let mut client = harness.open("").await;
        let connect = json!({"token": token, "subs": {"#u": position}});
        client.send(json!({"id": 1, "connect": connect})).await;
        let subs = |reply: &Value| reply["connect"]["subs"]["#u"].clone();
        assert_recovers(&mut client, "#u", subs).await;
        let mut subscribe = position.clone();
        subscribe["channel"] = "chat:a".into();
        client.send(json!({"id": 2, "subscribe": subscribe})).await;
        assert_recovers(&mut client, "chat:a", |reply| reply["subscribe"].clone()).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_large_presence_reply_fits_each_sdks_frame_limit() {
    run(config(), async |harness| {
        let mut clients = Vec::new();
        for sdk in ["js", "python"].into_iter().cycle().take(40) {
            let claims = json!({"sub": "u", "info": "x".repeat(30_000)});
            let connect = json!({"token": token(&claims), "name": sdk});
            let mut client = harness.open("").await;
            client.request(json!({"id": 1, "connect": connect})).await;
            client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
            clients.push(client);
        }
        for (client, has_infos) in clients.iter_mut().zip([true, false]) {
            client.send(json!({"id": 3, "presence": {"channel": "chat:a"}})).await;
            let frame = client.frame_text().await;
            assert_eq!(frame.len() > 1 << 20, has_infos, "{} bytes", frame.len());
            let reply: Value = serde_json::from_str(&frame).expect("valid JSON");
            let present = reply["presence"]["presence"].as_object().expect("clients");
            assert_eq!(present.len(), 40);
            for info in present.values() {
                assert_eq!(
                    (&info["user"], info["conn_info"].is_string()),
                    (&json!("u"), has_infos)
                );
            }
        }
    })
    .await;
}

/// Reads a reply and the pushes after it, and checks that 40 publications are recovered.
async fn assert_recovers(client: &mut Client, channel: &str, result: impl Fn(&Value) -> Value) {
    let mut offsets = Vec::new();
    while offsets.len() < 40 {
        let frame = client.frame_text().await;
        assert!(frame.len() < 1 << 20, "a frame of {} bytes", frame.len());
        for line in frame.lines() {
            let message: Value = serde_json::from_str(line).expect("valid JSON");
            if message["push"].is_object() {
                assert_eq!(message["push"]["channel"], channel);
                offsets.push(message["push"]["pub"]["offset"].clone());
            } else {
                let result = result(&message);
                assert_eq!((&result["recovered"], offsets.len()), (&json!(true), 0));
                let publications = result["publications"].as_array().expect("some");
                offsets
                    .extend(publications.iter().map(|publication| publication["offset"].clone()));
            }
        }
    }
    assert_eq!(offsets, (1..=40).map(|offset| json!(offset)).collect::<Vec<_>>());
}
