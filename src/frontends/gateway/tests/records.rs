//! The subscriptions in a user's record, and attributes over RPC. Both outlive connections.
use serde_json::{Value, json};

use super::harness::{Client, Harness, config, run, token};
use crate::{CHANNELS_MAX, REQUESTS_MAX};
use orbweb_config::AttributeKeys;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::ids::StreamEpoch;

/// Connects with the positions of earlier server-side subscriptions.
async fn connect(harness: &Harness, subs: Value) -> (Client, Value) {
    let mut client = harness.open("").await;
    let connect = json!({"token": token(&json!({"sub": "u"})), "subs": subs});
    let reply = client.request(json!({"id": 1, "connect": connect})).await;
    (client, reply["connect"]["subs"].clone())
}

/// The state of a server-side subscription that a client-side one has replaced.
fn replaced() -> Value {
    json!({"recoverable": true, "positioned": true, "epoch": StreamEpoch::NONE.to_string()})
}

fn position(offset: u64) -> Value {
    let epoch = "1.1.00000000000000000000000000000007";
    json!({"recover": true, "epoch": epoch, "offset": offset})
}

#[tokio::test(start_paused = true)]
async fn connecting_restores_the_records_subscriptions_with_missed_publications() {
    run(config(), async |harness| {
        harness.core.set_subscriptions("u", &["chat:x", "plain"]);
        for data in ["1", "2"] {
            harness.core.publish("chat:x", data, true);
        }
        let (mut client, subs) = connect(&harness, json!({"chat:x": position(1)})).await;
        assert_eq!(subs["chat:x"]["recovered"], true);
        assert_eq!(subs["chat:x"]["publications"], json!([{"data": 2, "offset": 2}]));
        assert!(subs["plain"].is_object() && subs["#u"].is_object(), "{subs}");
        harness.core.publish("chat:x", "3", true);
        assert_eq!(client.message().await["push"]["pub"], json!({"data": 3, "offset": 3}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn record_changes_apply_while_connected() {
    run(config(), async |harness| {
        let (mut client, _) = connect(&harness, json!({})).await;
        harness.core.set_subscriptions("u", &["chat:x"]);
        let push = client.message().await["push"].take();
        assert_eq!(push["channel"], "chat:x");
        assert_eq!(
            (&push["subscribe"]["recoverable"], push["subscribe"]["epoch"].is_string()),
            (&json!(true), true)
        );
        harness.core.publish("chat:x", "1", true);
        assert_eq!(client.message().await["push"]["pub"], json!({"data": 1, "offset": 1}));
        harness.core.set_subscriptions("u", &["chat:x"]);
        harness.core.set_subscriptions("u", &[]);
        let push = client.message().await["push"].take();
        assert_eq!(
            (&push["channel"], &push["unsubscribe"]["code"]),
            (&json!("chat:x"), &json!(2000))
        );
        assert_eq!(harness.core.subscribers("chat:x"), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_connection_at_its_channel_limit_still_follows_the_record() {
    run(config(), async |harness| {
        let (mut client, _) = connect(&harness, json!({})).await;
        // Its inbox is the first channel.
        for n in 1..CHANNELS_MAX {
            let subscribe = json!({"channel": format!("chat:{n}")});
            client.request(json!({"id": n, "subscribe": subscribe})).await;
        }
        harness.core.set_subscriptions("u", &["chat:x"]);
        assert_eq!(client.message().await["push"]["channel"], "chat:x");
        assert_eq!(harness.core.subscribers("chat:x"), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn record_changes_keep_token_and_client_subscriptions() {
    run(config(), async |harness| {
        let mut client = harness.open("").await;
        let connect = json!({"token": token(&json!({"sub": "u", "channels": ["chat:t"]}))});
        client.request(json!({"id": 1, "connect": connect})).await;
        client.request(json!({"id": 2, "subscribe": {"channel": "chat:own"}})).await;
        harness.core.set_subscriptions("u", &["chat:t", "chat:own", "chat:x"]);
        assert_eq!(client.message().await["push"]["channel"], "chat:x");
        harness.core.set_subscriptions("u", &[]);
        let push = client.message().await["push"].take();
        assert_eq!((&push["channel"], push["unsubscribe"].is_object()), (&json!("chat:x"), true));
        for channel in ["chat:t", "chat:own"] {
            assert_eq!(harness.core.subscribers(channel), 1, "{channel}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_subscription_replaces_that_of_the_record() {
    run(config(), async |harness| {
        harness.core.set_subscriptions("u", &["chat:x"]);
        for data in ["1", "2"] {
            harness.core.publish("chat:x", data, true);
        }
        let (mut client, subs) = connect(&harness, json!({})).await;
        assert_eq!(subs["chat:x"]["offset"], 2, "the record's subscription comes first");
        let mut own = position(1);
        own["channel"] = "chat:x".into();
        let reply = client.request(json!({"id": 2, "subscribe": own})).await;
        assert_eq!(reply["subscribe"]["publications"], json!([{"data": 2, "offset": 2}]));
        let reset = json!({"push": {"channel": "chat:x", "subscribe": replaced()}});
        assert_eq!(client.message().await, reset, "the server-side position is reset");
        harness.core.publish("chat:x", "3", true);
        assert_eq!(client.message().await["push"]["pub"], json!({"data": 3, "offset": 3}));
        let twice = client.request(json!({"id": 3, "subscribe": {"channel": "chat:x"}})).await;
        assert_eq!(twice["error"]["code"], 105);
        let unsubscribe = json!({"id": 4, "unsubscribe": {"channel": "chat:x"}});
        for _ in 0..2 {
            assert_eq!(
                client.request(unsubscribe.clone()).await,
                json!({"id": 4, "unsubscribe": {}})
            );
            harness.core.publish("chat:x", "4", true);
        }
        let resumed = client.message().await["push"]["subscribe"].take();
        assert_eq!(resumed["offset"], 3, "the record still lists the channel");
        for offset in [4, 5] {
            assert_eq!(client.message().await["push"]["pub"]["offset"], offset);
        }
        harness.core.set_subscriptions("u", &[]);
        assert_eq!(client.message().await["push"]["unsubscribe"]["code"], 2000);
        assert_eq!(harness.core.subscribers("chat:x"), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_records_subscription_resumes_despite_many_pending_requests() {
    run(config(), async |harness| {
        harness.core.set_subscriptions("u", &["chat:x"]);
        let (mut client, _) = connect(&harness, json!({})).await;
        client.ignore_pings();
        for channel in ["chat:a", "chat:x"] {
            client.request(json!({"id": 2, "subscribe": {"channel": channel}})).await;
        }
        let subscribed = client.message().await["push"]["subscribe"].take();
        assert_eq!(subscribed, replaced(), "the record's subscription was replaced");
        harness.core.stall("chat:a");
        let publish = |id| json!({"id": id, "publish": {"channel": "chat:a", "data": 1}});
        for _ in 0..REQUESTS_MAX {
            client.send(publish(3)).await;
        }
        client.send(publish(4)).await;
        client.send(json!({"id": 5, "unsubscribe": {"channel": "chat:x"}})).await;
        tokio::task::yield_now().await;
        harness.core.resume();
        while !client.message().await["push"]["subscribe"].is_object() {}
        assert_eq!(harness.core.subscribers("chat:x"), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn positions_are_kept_while_the_record_is_unavailable() {
    run(config(), async |harness| {
        harness.core.set_subscriptions("u", &["chat:x"]);
        for data in ["1", "2"] {
            harness.core.publish("chat:x", data, true);
        }
        harness.core.refuse_subscribes(Some(ErrorCode::Internal));
        let positions = json!({"chat:x": position(1), "chat:gone": position(1)});
        let recover = async {
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
            harness.core.refuse_subscribes(None);
        };
        let ((_, subs), ()) = tokio::join!(connect(&harness, positions), recover);
        assert_eq!(subs["chat:x"]["publications"], json!([{"data": 2, "offset": 2}]));
        assert_eq!(subs["chat:gone"], Value::Null);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_subscription_removed_while_connecting_is_omitted() {
    run(config(), async |harness| {
        harness.core.set_subscriptions("u", &["chat:slow", "chat:x"]);
        harness.core.stall("chat:slow");
        let mut client = harness.open("").await;
        client.send(json!({"id": 1, "connect": {"token": token(&json!({"sub": "u"}))}})).await;
        while harness.core.subscribers("chat:x") == 0 {
            tokio::task::yield_now().await;
        }
        let started = tokio::time::Instant::now();
        harness.core.set_subscriptions("u", &[]);
        let reply = client.message().await;
        let subs = reply["connect"]["subs"].as_object().expect("subscriptions");
        assert_eq!(subs.keys().collect::<Vec<_>>(), ["#u"]);
        assert!(started.elapsed().as_secs() < 1, "the reply isn't delayed");
    })
    .await;
}

async fn rpc(client: &mut Client, method: &str, data: Value) -> Value {
    client.request(json!({"id": 7, "rpc": {"method": method, "data": data}})).await
}

#[tokio::test(start_paused = true)]
async fn clients_can_store_user_attributes_if_allowed() {
    let mut allowed = config();
    allowed.permissions.sessions = true;
    run(allowed, async |harness| {
        let mut client = harness.connect("u").await;
        let reply =
            rpc(&mut client, "session_set", json!({"key": "k", "value": {"n": 1.50}})).await;
        assert_eq!(reply["rpc"]["data"], json!({"copies": 2}));
        let reply = rpc(&mut client, "session_get", json!({})).await;
        assert_eq!(reply["rpc"]["data"], json!({"attributes": {"k": {"n": 1.50}}}));
        let reply = rpc(&mut client, "session_get", json!({"key": "", "value": null})).await;
        assert_eq!(reply["rpc"]["data"], json!({"attributes": {"k": {"n": 1.50}}}));
        let reply = rpc(&mut client, "session_set", json!({"key": "k", "value": null})).await;
        assert_eq!(reply["rpc"]["data"], json!({"copies": 2}));
        rpc(&mut client, "session_delete", json!({"key": "k"})).await;
        let reply = rpc(&mut client, "session_get", json!({"key": "k"})).await;
        assert_eq!(reply["rpc"]["data"], json!({"attributes": {}}));
        for (method, data, code) in [
            ("session_set", json!({"key": "", "value": 1}), 106),
            ("session_set", json!({"key": "k".repeat(129), "value": 1}), 106),
            ("session_set", json!({"key": "k", "value": "v".repeat(4096)}), 106),
            ("session_set", json!({"key": "k"}), 107),
            ("session_get", json!({"user": "other"}), 107),
            ("session_delete", json!({}), 107),
            ("session_list", json!({}), 108),
        ] {
            assert_eq!(rpc(&mut client, method, data).await["error"]["code"], code, "{method}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn attributes_are_denied_by_default_and_always_for_anonymous_clients() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        assert_eq!(rpc(&mut client, "session_get", json!({})).await["error"]["code"], 103);
    })
    .await;
    let mut anonymous = config();
    (anonymous.permissions.anonymous, anonymous.permissions.sessions) = (true, true);
    run(anonymous, async |harness| {
        let mut client = harness.open("").await;
        client.request(json!({"id": 1, "connect": {}})).await;
        assert_eq!(rpc(&mut client, "session_get", json!({})).await["error"]["code"], 103);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_room_that_was_added_during_a_reconnect_starts_where_it_was_added() {
    run(config(), async |harness| {
        harness.core.publish("chat:x", "1", true);
        harness.core.store_start("chat:x");
        harness.core.set_subscriptions("u", &["chat:x"]);
        harness.core.publish("chat:x", "2", true);
        let (mut phone, subs) = connect(&harness, json!({"#u": position(0)})).await;
        assert_eq!(subs["chat:x"]["offset"], 1);
        assert_eq!(phone.message().await["push"]["pub"], json!({"data": 2, "offset": 2}));

        let (_, subs) = connect(&harness, json!({})).await;
        assert_eq!(subs["chat:x"]["offset"], 2, "a new page loads the room itself");
        let mut own = replaced();
        own["recover"] = true.into();
        let (_, subs) = connect(&harness, json!({"#u": position(0), "chat:x": own})).await;
        assert_eq!(
            subs["chat:x"]["offset"], 2,
            "a client with its own subscription recovers in that one"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn stored_subscriptions_take_no_place_of_the_clients_own() {
    run(config(), async |harness| {
        let stored: Vec<String> = (0..100).map(|n| format!("chat:stored{n}")).collect();
        harness.core.set_subscriptions("u", &stored.iter().map(String::as_str).collect::<Vec<_>>());
        let (mut client, _) = connect(&harness, json!({})).await;
        let subscribe = |n| json!({"id": 2, "subscribe": {"channel": format!("chat:{n}")}});
        for n in 1..CHANNELS_MAX {
            assert_eq!(client.request(subscribe(n)).await["error"], Value::Null, "{n}");
        }
        let error = client.request(subscribe(0)).await["error"].take();
        assert!(
            error["code"] == 106 && error["message"].to_string().contains("client.channels_max"),
            "{error}"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn clients_read_and_write_only_the_listed_attributes() {
    let mut limited = config();
    limited.permissions.sessions = true;
    limited.readable_attributes = AttributeKeys::new(&["plan", "page:*"].map(str::to_owned));
    limited.writable_attributes = AttributeKeys::new(&["page:*", "notes"].map(str::to_owned));
    run(limited, async |harness| {
        harness.core.push_attribute("u", "notes", "0");
        harness.core.push_attribute("u", "plan", "1");
        let mut client = harness.connect("u").await;
        let pushed = |attributes| json!({"data": {"attributes": attributes}, "tags": {"orbweb": "attributes"}});
        assert_eq!(client.message().await["push"]["pub"], pushed(json!({"plan": 1})));
        for (method, data, setting) in [
            ("session_set", json!({"key": "plan", "value": 2}), "writable"),
            ("session_delete", json!({"key": "plan"}), "writable"),
            ("session_get", json!({"key": "notes"}), "readable"),
            ("session_set", json!({"key": "notes", "value": 2}), "readable"),
        ] {
            let error = rpc(&mut client, method, data).await["error"].take();
            assert!(error["code"] == 103 && error["message"].to_string().contains(setting), "{error}");
        }
        rpc(&mut client, "session_set", json!({"key": "page:draft", "value": 3})).await;
        let all = json!({"page:draft": 3, "plan": 1});
        assert_eq!(rpc(&mut client, "session_get", json!({})).await["rpc"]["data"]["attributes"], all);
        harness.core.push_attribute("u", "plan", "1");
        assert_eq!(client.message().await["push"]["pub"], pushed(all));
        harness.core.push_attribute("u", "notes", "4");
        harness.core.publish("#u", "5", true);
        assert_eq!(client.message().await["push"]["pub"]["data"], 5, "a hidden change isn't announced");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_who_was_added_again_gets_nothing_from_between() {
    for between in [5, 1_000] {
        run(config(), async |harness| {
            for _ in 0..between {
                harness.core.publish("chat:x", "0", true);
            }
            harness.core.store_start("chat:x");
            harness.core.set_subscriptions("u", &["chat:x"]);
            harness.core.bump_epoch("chat:x");
            harness.core.publish("chat:x", "1", true);

            let mut forged = position(1);
            forged["epoch"] = "2.1.00000000000000000000000000000007".into();
            for from in [position(1), forged] {
                let (mut phone, subs) = connect(&harness, json!({"chat:x": from})).await;
                assert_eq!(subs["chat:x"]["recovered"], Value::Null);
                assert_eq!(phone.message().await["push"]["pub"]["data"], 1);
            }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_start_in_the_empty_stream_of_another_side_rewinds_no_client() {
    run(config(), async |harness| {
        harness.core.bump_epoch("chat:x");
        harness.core.store_start("chat:x");
        harness.core.set_subscriptions("u", &["chat:x"]);
        harness.core.publish("chat:x", "1", true);
        harness.core.publish("chat:x", "2", true);

        let (_, subs) = connect(&harness, json!({"chat:x": position(1)})).await;
        assert_eq!(subs["chat:x"]["recovered"], true);
        assert_eq!(subs["chat:x"]["publications"], json!([{"data": 2, "offset": 2}]));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_cannot_resume_from_an_empty_stream_is_rewound_to_a_start_in_another() {
    run(config(), async |harness| {
        harness.core.store_start("chat:x");
        harness.core.set_subscriptions("u", &["chat:x"]);
        harness.core.bump_epoch("chat:x");
        harness.core.publish("chat:x", "1", true);
        harness.core.publish("chat:x", "2", true);
        harness.core.expire("chat:x", 1);

        let mut from = position(0);
        from["epoch"] = "2.1.00000000000000000000000000000007".into();
        let (mut phone, subs) = connect(&harness, json!({"chat:x": from})).await;
        assert_eq!(subs["chat:x"]["recovered"], Value::Null);
        assert_eq!(phone.message().await["push"]["pub"]["data"], 2);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_device_that_reconnects_learns_that_no_attribute_is_left() {
    let mut limited = config();
    limited.readable_attributes = AttributeKeys::new(&["plan".to_owned()]);
    run(limited, async |harness| {
        harness.core.push_attribute("u", "secret", "0");
        let (mut phone, _) = connect(&harness, json!({"#u": position(0)})).await;
        assert_eq!(phone.message().await["push"]["pub"]["data"], json!({"attributes": {}}));

        let (mut page, _) = connect(&harness, json!({})).await;
        harness.core.publish("#u", "1", true);
        assert_eq!(page.message().await["push"]["pub"]["data"], 1);
    })
    .await;
}
