//! The rules of the client protocol, one test each.
use serde_json::{Value, json};

use super::harness::{Client, Received, config, run, token};

fn has_error(code: u32) -> impl Fn(&Value) -> bool {
    move |reply| reply["error"]["code"] == code
}

async fn assert_refused(client: &mut Client, command: Value, code: u32) {
    let reply = client.request(command.clone()).await;
    assert!(has_error(code)(&reply), "{command} was answered by {reply}");
}

#[tokio::test(start_paused = true)]
async fn a_client_connects_subscribes_publishes_and_reads() {
    run(config(), async |harness| {
        let mut alice = harness.connect("alice").await;
        let mut bob = harness.connect("bob").await;
        for client in [&mut alice, &mut bob] {
            let reply =
                client.request(json!({"id": 2, "subscribe": {"channel": "a", "flag": 1}})).await;
            assert_eq!(reply, json!({"id": 2, "subscribe": {}}));
        }
        let reply =
            alice.request(json!({"id": 3, "publish": {"channel": "a", "data": {"t": "hi"}}}));
        assert_eq!(reply.await, json!({"id": 3, "publish": {}}));
        let push = bob.message().await;
        assert_eq!(push["push"]["channel"], "a");
        assert_eq!(push["push"]["pub"]["data"], json!({"t": "hi"}));
        assert_eq!(push["push"]["pub"]["info"]["user"], "alice");
        assert_eq!(push["push"]["pub"].get("offset"), None);
        let reply = bob.request(json!({"id": 4, "unsubscribe": {"channel": "a"}})).await;
        assert_eq!(reply, json!({"id": 4, "unsubscribe": {}}));
        assert_eq!(harness.core.subscribers("a"), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_inbox_is_subscribed_by_the_server_and_recovers() {
    run(config(), async |harness| {
        let mut alice = harness.open("").await;
        let token = token(&json!({"sub": "alice", "info": {"n": 1}, "channels": ["chat:x"]}));
        let reply = alice.request(json!({"id": 1, "connect": {"token": token}})).await;
        let subs = &reply["connect"]["subs"];
        assert_eq!(subs["#alice"]["recoverable"], true);
        assert_eq!(subs["chat:x"]["positioned"], true);
        assert_eq!(reply["connect"]["ping"], 25);
        assert_eq!(reply["connect"]["pong"], true);
        harness.core.publish("#alice", "1", true);
        let push = alice.message().await;
        assert_eq!(push["push"]["pub"], json!({"data": 1, "offset": 1}));
        let epoch = subs["#alice"]["epoch"].clone();
        drop(alice);
        harness.core.publish("#alice", "2", true);
        harness.core.publish("#alice", "3", true);
        let mut again = harness.open("").await;
        let position = json!({"recover": true, "epoch": epoch, "offset": 1});
        let connect = json!({"token": token, "subs": {"#alice": position, "#gone": position}});
        let reply = again.request(json!({"id": 1, "connect": connect})).await;
        let inbox = &reply["connect"]["subs"]["#alice"];
        assert_eq!((&inbox["was_recovering"], &inbox["recovered"]), (&json!(true), &json!(true)));
        assert_eq!(inbox["offset"], 1, "the position before the publications");
        assert_eq!(
            inbox["publications"],
            json!([{"data": 2, "offset": 2}, {"data": 3, "offset": 3}])
        );
        assert_eq!(reply["connect"]["subs"].get("#gone"), None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn clients_without_credentials_are_refused() {
    run(config(), async |harness| {
        let expired = token(&json!({"sub": "u", "exp": 1000}));
        for connect in [json!({}), json!({"data": {"user": "eve"}})] {
            let mut client = harness.open("?user=eve").await;
            client.send(json!({"id": 1, "connect": connect})).await;
            assert_eq!(client.closed().await, 3500, "{connect}");
        }
        let mut client = harness.open("?user=eve").await;
        assert_refused(&mut client, json!({"id": 1, "connect": {"token": "x"}}), 109).await;
        assert_refused(&mut client, json!({"id": 1, "connect": {"token": expired}}), 109).await;
        // Older SDKs send these with the connect command.
        client.send(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        let token = token(&json!({"sub": "u"}));
        let reply = client.request(json!({"id": 3, "connect": {"token": token}})).await;
        assert!(reply["connect"].is_object(), "{reply}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn anonymous_clients_have_no_inbox() {
    let mut anonymous = config();
    anonymous.permissions.anonymous = true;
    run(anonymous, async |harness| {
        let mut client = harness.open("").await;
        let reply = client.request(json!({"id": 1, "connect": {}})).await;
        assert_eq!(reply["connect"].get("subs"), None);
        assert_refused(
            &mut client,
            json!({"id": 2, "publish": {"channel": "#bob", "data": 1}}),
            103,
        )
        .await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn dev_mode_accepts_users_without_a_token_and_allows_everything() {
    let mut dev = config();
    dev.channels.dev = true;
    run(dev, async |harness| {
        let mut alice = harness.open("?user=alice").await;
        let reply = alice.request(json!({"id": 1, "connect": {}})).await;
        assert_eq!(reply["connect"]["subs"]["#alice"]["recoverable"], true);
        let mut bob = harness.open("").await;
        let reply = bob.request(json!({"id": 1, "connect": {"data": {"user": "bob"}}})).await;
        assert_eq!(reply["connect"]["subs"]["#bob"]["recoverable"], true);
        let reply = bob.request(json!({"id": 2, "subscribe": {"channel": "quiet:x"}})).await;
        assert_eq!(reply, json!({"id": 2, "subscribe": {}}));
        bob.request(json!({"id": 3, "publish": {"channel": "#alice", "data": "psst"}})).await;
        let push = alice.message().await;
        assert_eq!(push["push"]["pub"]["data"], "psst");
        assert_eq!(push["push"]["pub"]["info"]["user"], "bob");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn dev_mode_overrides_the_configured_permissions() {
    for (dev, code) in [(false, json!(103)), (true, Value::Null)] {
        let mut config = config();
        config.channels.dev = dev;
        let chat = config.channels.namespaces.get_mut("chat").expect("a namespace");
        (chat.allow_presence, chat.allow_history) = (false, false);
        run(config, async |harness| {
            let mut alice = harness.connect("alice").await;
            let reply = alice.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
            assert!(reply.get("subscribe").is_some(), "{reply}");
            for command in [
                json!({"id": 3, "presence": {"channel": "chat:x"}}),
                json!({"id": 3, "history": {"channel": "chat:x"}}),
                json!({"id": 3, "rpc": {"method": "session_get", "data": {}}}),
                json!({"id": 3, "subscribe": {"channel": "@bob"}}),
            ] {
                let reply = alice.request(command.clone()).await;
                assert_eq!(reply["id"], 3, "{reply}");
                assert_eq!(reply["error"]["code"], code, "dev = {dev}: {command}");
            }
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_protocol_v1_sdk_is_closed_with_advice_not_to_reconnect() {
    run(config(), async |harness| {
        let mut client = harness.open("").await;
        client.send(json!({"params": {"token": "t"}, "id": 1})).await;
        let Received::Close(3506, reason) = client.read().await else { panic!("not closed") };
        let advice: Value = serde_json::from_str(&reason).expect("advice in JSON");
        assert_eq!(advice["reconnect"], false, "{reason}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn protocol_violations_close_with_3501() {
    run(config(), async |harness| {
        let token = token(&json!({"sub": "u"}));
        let connect = json!({"id": 1, "connect": {"token": token}}).to_string();
        for (commands, what) in [
            ("{\"id\":1,\"ping\":{}}".to_owned(), "a command before connect"),
            ("{}".to_owned(), "a pong before connect"),
            ("{\"connect\":{}}".to_owned(), "a connect without id"),
            (format!("{connect}\n{connect}"), "a second connect"),
            (format!("{connect}\n{{\"subscribe\":{{\"channel\":\"a\"}}}}"), "no id"),
            (format!("{connect}\nnonsense"), "nonsense"),
        ] {
            let mut client = harness.open("").await;
            client.send_text(&commands).await;
            assert_eq!(client.closed().await, 3501, "{what}");
        }
        assert_eq!(harness.gateway.stats().closed_bad.get(), 6);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn each_refused_command_gets_its_error_code() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        // An unsolicited pong is ignored.
        client.send_text("{}").await;
        for method in ["subscribe", "publish", "history", "presence"] {
            let empty = json!({"id": 8, method: {"channel": "", "data": 1}});
            assert_refused(&mut client, empty, 107).await;
        }
        let subscribe = |channel: &str| json!({"id": 9, "subscribe": {"channel": channel}});
        client.request(subscribe("a")).await;
        assert_refused(&mut client, subscribe("a"), 105).await;
        assert_refused(&mut client, subscribe("#u"), 105).await;
        assert_refused(&mut client, subscribe("#v"), 103).await;
        assert_refused(&mut client, subscribe("dm#v,w"), 103).await;
        assert_refused(&mut client, subscribe("quiet:x"), 103).await;
        assert_refused(&mut client, subscribe("none:x"), 102).await;
        assert_refused(&mut client, subscribe(&"x".repeat(256)), 107).await;
        assert_eq!(client.request(subscribe("dm#u,w")).await["subscribe"], json!({}));
        for (command, code) in [
            (json!({"publish": {"channel": "b", "data": 1}}), 103),
            (json!({"publish": {"channel": "a"}}), 107),
            (json!({"publish": {"channel": "a", "key": "k", "data": 1}}), 108),
            (json!({"subscribe": {"channel": "b", "type": 1}}), 108),
            (json!({"subscribe": {"channel": "b", "tf": {"op": "eq"}}}), 108),
            (json!({"subscribe": {"channel": "b", "token": "t"}}), 109),
            (json!({"publish": {"channel": "#v", "data": 1}}), 103),
            (json!({"presence": {"channel": "a"}}), 108),
            (json!({"presence": {"channel": "chat:x"}}), 103),
            (json!({"presence_stats": {"channel": "none:x"}}), 102),
            (json!({"history": {"channel": "a"}}), 108),
            (json!({"history": {"channel": "chat:x"}}), 103),
            (json!({"rpc": {"method": "nope"}}), 108),
            (json!({"sub_refresh": {"channel": "b", "token": "x"}}), 103),
            (json!({"unsubscribe": {"channel": "#u"}}), 103),
            (json!({"unheard_of": {}}), 104),
        ] {
            let mut command = command;
            command["id"] = 7.into();
            assert_refused(&mut client, command, code).await;
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn simple_commands_get_replies() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        assert_eq!(
            client.request(json!({"id": 2, "ping": {}})).await,
            json!({"id": 2, "ping": {}})
        );
        let reply = client.request(json!({"id": 3, "rpc": {"method": "orbweb.node"}})).await;
        assert_eq!(reply, json!({"id": 3, "rpc": {"data": {"node": "n1"}}}));
        let reply = client.request(json!({"id": 4, "unsubscribe": {"channel": "never"}})).await;
        assert_eq!(reply, json!({"id": 4, "unsubscribe": {}}));
        client.send_frame(0x89, b"are you there").await;
        assert_eq!(client.read().await, Received::Pong(b"are you there".to_vec()));
        client.send(json!({"send": {"data": 1}})).await;
        assert_eq!(client.closed().await, 3508);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn commands_pipelined_after_connect_wait_for_its_reply() {
    run(config(), async |harness| {
        let mut client = harness.open("").await;
        let token = token(&json!({"sub": "u"}));
        client
            .send_text(&format!(
                "{}\n{}\n{}",
                json!({"id": 1, "connect": {"token": token}}),
                json!({"id": 2, "subscribe": {"channel": "a"}}),
                json!({"id": 3, "publish": {"channel": "b", "data": 1}})
            ))
            .await;
        assert!(client.message().await.get("connect").is_some());
        assert!(has_error(103)(&client.message().await), "publish without a subscription");
        assert_eq!(client.message().await, json!({"id": 2, "subscribe": {}}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn presence_counts_and_joins() {
    run(config(), async |harness| {
        let mut alice = harness.connect("alice").await;
        alice.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        let reply = alice.request(json!({"id": 3, "presence": {"channel": "chat:x"}})).await;
        let present = reply["presence"]["presence"].as_object().expect("a map");
        let (client, info) = present.iter().next().expect("one");
        assert_eq!(info, &json!({"user": "alice", "client": client}));
        let reply = alice.request(json!({"id": 4, "presence_stats": {"channel": "chat:x"}})).await;
        assert_eq!(reply["presence_stats"], json!({"num_clients": 1, "num_users": 1}));
        alice.request(json!({"id": 5, "subscribe": {"channel": "seen:x"}})).await;
        assert_eq!(alice.message().await["push"]["join"]["info"]["user"], "alice");
        let mut bob = harness.connect("bob").await;
        bob.request(json!({"id": 2, "subscribe": {"channel": "seen:x"}})).await;
        assert_eq!(alice.message().await["push"]["join"]["info"]["user"], "bob");
        drop(bob);
        assert_eq!(alice.message().await["push"]["leave"]["info"]["user"], "bob");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn tokens_are_refreshed_or_expire() {
    run(config(), async |harness| {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let now = now.expect("a clock after 1970").as_secs();
        let token_until = |exp: u64| token(&json!({"sub": "u", "exp": exp}));
        let mut client = harness.open("").await;
        let reply =
            client.request(json!({"id": 1, "connect": {"token": token_until(now + 100)}})).await;
        assert_eq!(reply["connect"]["expires"], true);
        let ttl = reply["connect"]["ttl"].as_u64().expect("a ttl");
        assert!((95..=100).contains(&ttl), "{ttl}");
        let reply =
            client.request(json!({"id": 2, "refresh": {"token": token_until(now + 500)}})).await;
        assert!(reply["refresh"]["ttl"].as_u64() > Some(400), "{reply}");
        client.send(json!({"id": 3, "refresh": {"token": token_until(now - 500)}})).await;
        assert_eq!(client.closed().await, 3005, "SDKs get a new token when they reconnect");
        let mut client = harness.open("").await;
        client.request(json!({"id": 1, "connect": {"token": token_until(now - 26)}})).await;
        let other = token(&json!({"sub": "v"}));
        client.send(json!({"id": 2, "refresh": {"token": other}})).await;
        assert_eq!(client.closed().await, 3005, "the SDK connects with another user's token");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_delivered_after_an_unsubscribe_or_to_a_later_connection() {
    run(config(), async |harness| {
        let mut alice = harness.connect("alice").await;
        alice.request(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        alice.request(json!({"id": 3, "subscribe": {"channel": "b"}})).await;
        alice.request(json!({"id": 4, "unsubscribe": {"channel": "a"}})).await;
        harness.core.publish("a", "1", false);
        harness.core.publish("#alice", "2", true);
        assert_eq!(alice.message().await["push"]["pub"]["data"], 2);
        drop(alice);
        while harness.core.subscribers("b") > 0 {
            tokio::task::yield_now().await;
        }
        // Connect one client on each shard, so that one of them reuses Alice's connection index.
        for user in ["bob", "carol"] {
            let mut next = harness.connect(user).await;
            harness.core.publish("b", "3", false);
            harness.core.publish(&format!("#{user}"), "4", true);
            assert_eq!(next.message().await["push"]["pub"]["data"], 4);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_subscribe_before_the_reply_gets_the_same_reply() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        harness.core.stall("chat:a");
        for id in [2, 3] {
            client.send(json!({"id": id, "subscribe": {"channel": "chat:a"}})).await;
        }
        client.request(json!({"id": 4, "ping": {}})).await;
        harness.core.resume();
        let (first, second) = (client.message().await, client.message().await);
        assert_eq!((&first["id"], &second["id"]), (&json!(2), &json!(3)));
        assert_eq!(first["subscribe"]["recoverable"], true);
        assert_eq!(first["subscribe"], second["subscribe"]);
        harness.core.publish("chat:a", "1", true);
        assert_eq!(client.message().await["push"]["pub"]["data"], 1);
    })
    .await;
}

/// An SDK sends this when a component is mounted, unmounted and mounted again at once.
#[tokio::test(start_paused = true)]
async fn subscribe_unsubscribe_subscribe_in_one_frame_ends_subscribed() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        client
            .send_text(
                r#"{"id":2,"subscribe":{"channel":"chat:a"}}
                {"id":3,"unsubscribe":{"channel":"chat:a"}}
                {"id":4,"subscribe":{"channel":"chat:a"}}"#,
            )
            .await;
        let mut replies = [client.message().await, client.message().await, client.message().await];
        replies.sort_by_key(|reply| reply["id"].as_u64());
        let [first, unsubscribed, last] = replies;
        assert_eq!(unsubscribed, json!({"id": 3, "unsubscribe": {}}));
        assert_eq!(last["subscribe"]["recoverable"], true, "{last}");
        assert_eq!(
            first["subscribe"], last["subscribe"],
            "older SDKs treat the first reply as the last"
        );
        harness.core.publish("chat:a", "1", true);
        assert_eq!(client.message().await["push"]["pub"]["data"], 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unsubscribing_before_the_reply_leaves_no_state() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        harness.core.stall("chat:a");
        client.send(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        client.request(json!({"id": 3, "unsubscribe": {"channel": "chat:a"}})).await;
        let publish = json!({"id": 4, "publish": {"channel": "chat:a", "data": 1}});
        assert_refused(&mut client, publish, 103).await;
        harness.core.resume();
        let late = client.message().await;
        assert_eq!((&late["id"], late["subscribe"].is_object()), (&json!(2), true), "{late}");
        while harness.core.subscribers("chat:a") > 0 {
            tokio::task::yield_now().await;
        }
        harness.core.publish("chat:a", "1", true);
        harness.core.publish("#u", "2", true);
        assert_eq!(client.message().await["push"]["pub"]["data"], 2);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_malformed_command_does_not_affect_the_others_in_its_frame() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        for (command, reason) in [
            (
                r#"{"id":7,"subscribe":{"channel":"room \ud83e"}}"#,
                "subscribe.channel: half of an emoji",
            ),
            (
                r#"{"id":7,"publish":{"channel":"a","data":{"n":NaN}}}"#,
                "publish.data: NaN isn't JSON",
            ),
            (r#"{"publish":{"channel":"a","data":[-Infinity]},"id":7}"#, "data: -Infinity isn't"),
            (r#"{"id":7,"history":{"channel":"a","limit":null}}"#, "allowed), found null"),
            (
                r#"{"id":7,"history":{"channel":"a","limit":"many"}}"#,
                "history.limit: expected an integer",
            ),
            (r#"{"id":7,"subscribe":{"channel":["a"]}}"#, "subscribe.channel: expected a string"),
            (r#"{"id":7,"publish":{"channel":"a","data":[}}"#, "publish.data: "),
            (r#"{"id":7,"publish":{"channel":"a","data":"abc}}"#, "publish.data: "),
        ] {
            client.send_text(&format!("{command}\n{{\"id\":8,\"ping\":{{}}}}")).await;
            let (refused, other) = (client.message().await, client.message().await);
            assert_eq!((&refused["id"], &refused["error"]["code"]), (&json!(7), &json!(107)));
            let message = refused["error"]["message"].as_str().expect("a message");
            assert!(message.contains(reason), "{command}: {message}");
            assert_eq!(other, json!({"id": 8, "ping": {}}), "{command}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn payloads_that_others_could_not_parse_are_refused() {
    run(config(), async |harness| {
        let mut client = harness.connect("u").await;
        client.request(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        let (nested, long) = ("[".repeat(1000) + &"]".repeat(1000), "7".repeat(5000));
        for (data, reason) in [(&nested, "200 levels"), (&long, "640 digits")] {
            client
                .send_text(&format!(r#"{{"id":3,"publish":{{"channel":"a","data":{data}}}}}"#))
                .await;
            let reply = client.message().await;
            assert_eq!(reply["error"]["code"], 107, "{reply}");
            assert!(
                reply["error"]["message"].as_str().is_some_and(|it| it.contains(reason)),
                "{reply}"
            );
        }
        for data in ["null", "\"half \\ud83e\"", "18446744073709551616"] {
            client
                .send_text(&format!(r#"{{"id":4,"publish":{{"channel":"a","data":{data}}}}}"#))
                .await;
            let (one, other) = (client.frame_text().await, client.frame_text().await);
            let push = if one.contains("push") { one } else { other };
            assert!(push.contains(&format!("\"data\":{data},")), "{push}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn empty_optional_fields_count_as_absent() {
    run(config(), async |harness| {
        let mut client = harness.open("").await;
        let token = token(&json!({"sub": "u"}));
        let connect = json!({"token": token, "subs": [], "name": null, "version": false, "data": null});
        assert!(client.request(json!({"id": 1, "connect": connect})).await["connect"].is_object());
        let subscribe = json!({"channel": "chat:a", "token": "", "delta": false, "tf": [], "flag": null,
            "recover": "", "epoch": null, "offset": false});
        let reply = client.request(json!({"id": 2, "subscribe": subscribe})).await;
        assert_eq!(reply["subscribe"]["recoverable"], true, "{reply}");
        let history = json!({"channel": "chat:a", "since": [], "limit": 1, "reverse": null});
        let reply = client.request(json!({"id": 3, "history": history})).await;
        assert_eq!(reply["history"]["publications"], json!([]), "{reply}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_refused_client_gets_the_reason_and_the_cause_is_counted() {
    run(config(), async |harness| {
        let claims = |claims: Value| json!({"token": token(&claims)});
        let mut client = harness.open("").await;
        client.send(json!({"id": 1, "connect": {}})).await;
        let Received::Close(3500, reason) = client.read().await else { panic!("not closed") };
        assert!(reason.contains("none was sent"), "{reason}");
        for (connect, cause, reason) in [
            (json!({"token": "x"}), "token_form", "isn't a JWT"),
            (claims(json!({"sub": 42})), "token_claim", "sub must be a string, not 42"),
            (claims(json!({"exp": "soon"})), "token_claim", "exp must be a number of seconds"),
        ] {
            let mut client = harness.open("").await;
            let reply = client.request(json!({"id": 1, "connect": connect})).await;
            let message = reply["error"]["message"].as_str().expect("an error");
            assert!(message.contains(reason), "{message}");
            let counted = format!("refused_{cause}");
            let stats = harness.gateway.stats();
            assert!(stats.refusals.counts().any(|(name, n)| name == counted && n > 0), "{cause}");
        }
        let mut client = harness.open("").await;
        let early = claims(json!({"sub": "u", "nbf": 99_999_999_999_u64}));
        assert_refused(&mut client, json!({"id": 1, "connect": early}), 109).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn users_with_commas_in_their_ids_have_an_inbox() {
    run(config(), async |harness| {
        let mut alice = harness.open("").await;
        let token = token(&json!({"sub": "Ng, Alice"}));
        let reply = alice.request(json!({"id": 1, "connect": {"token": token}})).await;
        assert_eq!(reply["connect"]["subs"]["#Ng&comma; Alice"]["recoverable"], true, "{reply}");
        harness.core.publish("#Ng&comma; Alice", "1", true);
        assert_eq!(alice.message().await["push"]["pub"]["data"], 1);
        let subscribe = json!({"id": 2, "subscribe": {"channel": "dm#Ng&comma; Alice,Bob"}});
        assert!(alice.request(subscribe).await["subscribe"].is_object());
    })
    .await;
}
