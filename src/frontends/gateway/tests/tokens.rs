//! Connection and subscription tokens: their options, expiry and refresh.
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::harness::{Client, Harness, config, run, token};
use crate::token::KeySet;
use crate::{GatewayConfig, Timeouts};
use orbweb_config::ClientLimits;

/// The start time of the tests, in Unix seconds.
const NOW: u64 = 1_800_000_000;

/// A wall clock that follows the paused clock.
fn wall_clock() -> Duration {
    thread_local!(static STARTED: Instant = Instant::now());
    STARTED.with(|started| Duration::from_secs(NOW) + started.elapsed())
}

/// Channels that begin with `$` need a token.
fn with_private_prefix() -> GatewayConfig {
    let mut config = config();
    config.tokens.private_prefix = Some("$".to_owned());
    config.channels.private_prefix = "$".to_owned();
    GatewayConfig { wall_clock, ..config }
}

async fn subscribe(client: &mut Client, channel: &str, claims: Value) -> Value {
    let token = token(&claims);
    client.request(json!({"id": 5, "subscribe": {"channel": channel, "token": token}})).await
}

async fn connect(harness: &Harness, claims: Value) -> (Client, Value) {
    let mut client = harness.open("").await;
    let reply = client.request(json!({"id": 1, "connect": {"token": token(&claims)}})).await;
    (client, reply["connect"].clone())
}

#[tokio::test(start_paused = true)]
async fn a_token_grants_access_to_restricted_channels() {
    run(with_private_prefix(), async |harness| {
        let mut alice = harness.connect("alice").await;
        for channel in ["quiet:x", "$secret", "dm#bob"] {
            let without_token = json!({"id": 2, "subscribe": {"channel": channel}});
            assert_eq!(alice.request(without_token).await["error"]["code"], 103, "{channel}");
            let claims = json!({"sub": "alice", "channel": channel, "data": {"n": 1}});
            let reply = subscribe(&mut alice, channel, claims).await;
            assert_eq!(reply["subscribe"], json!({"data": {"n": 1}}), "{channel}");
        }
        let mut again = harness.connect("alice").await;
        for claims in [
            json!({"sub": "alice", "channel": "$other"}),
            json!({"sub": "bob", "channel": "$secret"}),
            json!({"sub": "alice", "channel": "$secret", "client": "c1"}),
            json!({"sub": "alice"}),
            json!({"sub": "alice", "channel": "$secret", "exp": NOW - 100}),
        ] {
            let reply = subscribe(&mut again, "$secret", claims).await;
            assert_eq!(reply["error"]["code"], 109, "SDKs fetch another token: {reply}");
        }
        let claims = json!({"sub": "alice", "channel": "#bob"});
        assert_eq!(subscribe(&mut again, "#bob", claims).await["error"]["code"], 103);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_token_may_identify_its_connection_in_uuid_format() {
    run(with_private_prefix(), async |harness| {
        let (mut alice, reply) = connect(&harness, json!({"sub": "alice"})).await;
        let id = reply["client"].as_str().expect("an id");
        let parts = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]];
        let claims = json!({"sub": "alice", "channel": "$x", "client": parts.join("-")});
        assert!(subscribe(&mut alice, "$x", claims).await["subscribe"].is_object());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_distant_expiry_is_capped_to_a_ttl_that_sdks_can_handle() {
    run(with_private_prefix(), async |harness| {
        for exp in [NOW + 30 * 86_400, 9_999_999_999, NOW * 1000] {
            let (mut alice, reply) = connect(&harness, json!({"sub": "alice", "exp": exp})).await;
            assert_eq!(reply["ttl"], 2_000_000, "{exp}");
            let claims = json!({"sub": "alice", "channel": "$x", "exp": exp});
            let reply = subscribe(&mut alice, "$x", claims).await;
            assert_eq!(reply["subscribe"]["ttl"], 2_000_000, "{exp}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_invalid_token_makes_the_client_fetch_another() {
    run(with_private_prefix(), async |harness| {
        let forged = format!("{}x", token(&json!({"sub": "alice"})));
        let invalid = [forged, token(&json!({"sub": "alice", "channels": ["none:x"]}))];
        for invalid in &invalid {
            let mut client = harness.open("").await;
            let reply = client.request(json!({"id": 1, "connect": {"token": invalid}})).await;
            assert_eq!(reply["error"]["code"], 109, "{reply}");
        }
        let mut alice = harness.connect("alice").await;
        subscribe(&mut alice, "$x", json!({"sub": "alice", "channel": "$x"})).await;
        let refresh = json!({"channel": "$x", "token": invalid[0]});
        let reply = alice.request(json!({"id": 3, "sub_refresh": refresh})).await;
        assert_eq!(reply["error"]["code"], 109, "{reply}");
        assert_eq!(alice.message().await["push"]["unsubscribe"]["code"], 2501);
        alice.send(json!({"id": 4, "refresh": {"token": invalid[0]}})).await;
        assert_eq!(alice.closed().await, 3005, "she reconnects");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn private_channels_have_the_options_of_their_namespace() {
    run(with_private_prefix(), async |harness| {
        let listed = json!({"sub": "alice", "channels": ["$chat:a"]});
        let (mut alice, reply) = connect(&harness, listed).await;
        assert_eq!(reply["subs"]["$chat:a"]["recoverable"], true, "{reply}");
        let claims = json!({"sub": "alice", "channel": "$chat:b"});
        let reply = subscribe(&mut alice, "$chat:b", claims).await;
        assert_eq!(reply["subscribe"]["recoverable"], true, "{reply}");
        alice.request(json!({"id": 6, "publish": {"channel": "$chat:b", "data": 1}})).await;
        assert_eq!(harness.core.published("$chat:b"), 1);
        for (channel, reason) in [
            ("$chat:c", "subscription token"),
            ("$none:x", "[namespaces.none] isn't configured"),
            ("@room", "client.allow_status"),
            ("quiet:x", "namespaces.quiet.allow_subscribe"),
        ] {
            let reply = alice.request(json!({"id": 7, "subscribe": {"channel": channel}})).await;
            let message = reply["error"]["message"].as_str().expect("an error");
            assert!(message.contains(reason), "{channel}: {message}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn others_see_the_channel_info_of_a_subscription_token() {
    run(with_private_prefix(), async |harness| {
        let mut alice = harness.connect("alice").await;
        let claims = json!({"sub": "alice", "channel": "chat:x", "info": {"role": "host"}});
        subscribe(&mut alice, "chat:x", claims).await;
        let hidden = json!({"chat:x": {"override": {"presence": {"value": false}}}});
        let (_bob, reply) = connect(&harness, json!({"sub": "bob", "subs": hidden})).await;
        assert!(reply["subs"]["chat:x"].is_object(), "{reply}");
        let reply = alice.request(json!({"id": 6, "presence": {"channel": "chat:x"}})).await;
        let present = reply["presence"]["presence"].as_object().expect("clients");
        let infos: Vec<_> = present.values().map(|info| &info["chan_info"]).collect();
        assert_eq!(infos, [&json!({"role": "host"})], "Bob is hidden");
        alice.request(json!({"id": 7, "publish": {"channel": "chat:x", "data": 1}})).await;
        let published = alice.message().await["push"]["pub"].take();
        assert_eq!(published["info"]["chan_info"], json!({"role": "host"}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn others_see_the_info_of_refreshed_tokens() {
    run(with_private_prefix(), async |harness| {
        let claims = |n: u32| json!({"sub": "alice", "info": {"n": n}});
        let in_channel = |n: u32| json!({"sub": "alice", "channel": "chat:x", "info": {"n": n}});
        let (mut alice, _) = connect(&harness, claims(1)).await;
        subscribe(&mut alice, "chat:x", in_channel(2)).await;
        alice.request(json!({"id": 2, "refresh": {"token": token(&claims(3))}})).await;
        let refresh = json!({"channel": "chat:x", "token": token(&in_channel(4))});
        alice.request(json!({"id": 3, "sub_refresh": refresh})).await;
        let reply = alice.request(json!({"id": 6, "presence": {"channel": "chat:x"}})).await;
        let present = reply["presence"]["presence"].as_object().expect("clients");
        let infos: Vec<_> =
            present.values().map(|it| [&it["conn_info"], &it["chan_info"]]).collect();
        assert_eq!(infos, [[&json!({"n": 3}), &json!({"n": 4})]]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_tokens_options_apply_after_the_client_unsubscribes() {
    run(with_private_prefix(), async |harness| {
        let mut alice = harness.connect("alice").await;
        alice.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        let hidden = json!({"chat:x": {"override": {"presence": {"value": false}}}});
        let claims = json!({"sub": "alice", "subs": hidden});
        alice.request(json!({"id": 3, "refresh": {"token": token(&claims)}})).await;
        alice.request(json!({"id": 4, "unsubscribe": {"channel": "chat:x"}})).await;
        assert!(
            alice.message().await["push"]["subscribe"].is_object(),
            "the server-side one starts"
        );
        let reply = alice.request(json!({"id": 6, "presence": {"channel": "chat:x"}})).await;
        assert_eq!(reply["presence"]["presence"], json!({}), "nobody sees her");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_subscription_expires_with_its_token_unless_refreshed() {
    run(with_private_prefix(), async |harness| {
        let claims_until = |exp: u64| json!({"sub": "alice", "channel": "$x", "exp": NOW + exp});
        let refresh = |exp: u64| json!({"channel": "$x", "token": token(&claims_until(exp))});
        let mut alice = harness.connect("alice").await;
        let early = alice.request(json!({"id": 2, "sub_refresh": refresh(60)})).await;
        assert_eq!(early["error"]["code"], 103, "there is nothing to refresh");
        let reply = subscribe(&mut alice, "$x", claims_until(60)).await;
        assert_eq!(reply["subscribe"], json!({"expires": true, "ttl": 60}));
        let reply = alice.request(json!({"id": 3, "sub_refresh": refresh(100)})).await;
        assert_eq!(reply["sub_refresh"], json!({"expires": true, "ttl": 100}));
        let push = alice.message().await["push"].take();
        assert_eq!((&push["channel"], &push["unsubscribe"]["code"]), (&json!("$x"), &json!(2501)));
        let elapsed = wall_clock().as_secs() - NOW;
        assert!((130..=131).contains(&elapsed), "it expired after {elapsed} s");
        assert_eq!(harness.core.subscribers("$x"), 0);
        let publish = json!({"id": 4, "publish": {"channel": "$x", "data": 1}});
        assert_eq!(alice.request(publish).await["error"]["code"], 103);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_expired_token_in_a_refresh_makes_the_client_resubscribe() {
    run(with_private_prefix(), async |harness| {
        let claims_until = |exp: u64| json!({"sub": "alice", "channel": "$x", "exp": exp});
        let mut alice = harness.connect("alice").await;
        subscribe(&mut alice, "$x", claims_until(NOW + 60)).await;
        let old = json!({"channel": "$x", "token": token(&claims_until(NOW - 60))});
        let reply = alice.request(json!({"id": 3, "sub_refresh": old})).await;
        assert_eq!(reply["error"]["code"], 109);
        assert_eq!(alice.message().await["push"]["unsubscribe"]["code"], 2501);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_refreshed_token_replaces_the_tokens_channels() {
    run(with_private_prefix(), async |harness| {
        let claims = |channels: Value| json!({"sub": "alice", "channels": channels});
        let (mut alice, reply) = connect(&harness, claims(json!(["chat:a", "chat:b"]))).await;
        assert!(reply["subs"]["chat:a"].is_object() && reply["subs"]["chat:b"].is_object());
        let token = |channels| token(&claims(channels));
        let next = json!({"id": 2, "refresh": {"token": token(json!(["chat:b", "chat:c"]))}});
        assert!(alice.request(next).await["refresh"].is_object());
        let (left, joined) = (alice.message().await, alice.message().await);
        assert_eq!(left["push"]["channel"], "chat:a");
        assert_eq!(left["push"]["unsubscribe"]["code"], 2000);
        assert_eq!(joined["push"]["channel"], "chat:c");
        assert!(joined["push"]["subscribe"].is_object(), "{joined}");
        let counts =
            ["chat:a", "chat:b", "chat:c"].map(|channel| harness.core.subscribers(channel));
        assert_eq!(counts, [0, 1, 1]);
        // The user's record lists the channel, too, so it stays subscribed when the token drops it.
        harness.core.set_subscriptions("alice", &["chat:c"]);
        harness.core.publish("chat:b", "1", true);
        assert_eq!(alice.message().await["push"]["pub"]["data"], 1);
        alice.request(json!({"id": 3, "refresh": {"token": token(json!([]))}})).await;
        assert_eq!(alice.message().await["push"]["channel"], "chat:b");
        assert_eq!(harness.core.subscribers("chat:c"), 1);
        let unknown = json!({"id": 4, "refresh": {"token": token(json!(["none:x"]))}});
        assert!(alice.request(unknown).await["refresh"].is_object(), "she keeps her subscriptions");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_refreshed_token_without_info_keeps_the_previous_info() {
    run(with_private_prefix(), async |harness| {
        let (mut alice, _) =
            connect(&harness, json!({"sub": "alice", "info": {"name": "A"}})).await;
        let next = json!({"id": 2, "refresh": {"token": token(&json!({"sub": "alice"}))}});
        assert!(alice.request(next).await["refresh"].is_object());
        alice.request(json!({"id": 3, "subscribe": {"channel": "chat:a"}})).await;
        let presence = json!({"id": 4, "presence": {"channel": "chat:a"}});
        let clients = alice.request(presence).await["presence"]["presence"].take();
        let infos = clients.as_object().expect("clients").values().map(|it| &it["conn_info"]);
        assert_eq!(infos.collect::<Vec<_>>(), [&json!({"name": "A"})]);
    })
    .await;
}

/// An unsigned token with an unknown key ID.
fn token_with_unknown_key(id: &str) -> String {
    let header = URL_SAFE_NO_PAD.encode(json!({"alg": "RS256", "kid": id}).to_string());
    format!("{header}.e30.AAAA")
}

#[tokio::test(start_paused = true)]
async fn clients_stay_connected_while_the_keys_of_their_new_tokens_cannot_be_fetched() {
    let mut config = with_private_prefix();
    let keys = KeySet::default();
    keys.record_failure();
    config.tokens.jwks = Some(keys);
    run(config, async |harness| {
        let (mut alice, _) = connect(&harness, json!({"sub": "alice", "exp": NOW + 60})).await;
        let claims = json!({"sub": "alice", "channel": "$x", "exp": NOW + 60});
        subscribe(&mut alice, "$x", claims).await;
        // She answers pings meanwhile.
        let received = timeout(Duration::from_secs(80), alice.message()).await;
        assert!(received.is_err(), "{received:?}");
        let next = json!({"id": 2, "refresh": {"token": token_with_unknown_key("new")}});
        assert_eq!(alice.request(next).await["error"]["code"], 100);
        let next = json!({"channel": "$x", "token": token_with_unknown_key("new")});
        assert_eq!(
            alice.request(json!({"id": 3, "sub_refresh": next})).await["error"]["code"],
            100
        );
        // Without these attempts, both tokens' grace periods would run out at 90 s.
        let received = timeout(Duration::from_secs(25), alice.message()).await;
        assert!(received.is_err(), "{received:?}");
        assert_eq!(alice.closed().await, 3005, "30 s after her last attempt");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn forged_key_ids_do_not_postpone_expiry_while_keys_can_be_fetched() {
    let mut config = with_private_prefix();
    config.tokens.jwks = Some(KeySet::default());
    run(config, async |harness| {
        let (mut mallory, _) = connect(&harness, json!({"sub": "m", "exp": NOW + 60})).await;
        for id in 2..=9_u32 {
            let refresh =
                json!({"id": id, "refresh": {"token": token_with_unknown_key(&id.to_string())}});
            assert_eq!(mallory.request(refresh).await["error"]["code"], 100);
            let received = timeout(Duration::from_secs(10), mallory.message()).await;
            assert!(received.is_err(), "{received:?}");
        }
        assert_eq!(mallory.closed().await, 3005);
        assert!(wall_clock().as_secs() - NOW <= 91, "her expiry must not be postponed");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_unidirectional_client_can_use_a_subscription_token() {
    run(with_private_prefix(), async |harness| {
        let claims = json!({"sub": "alice", "channel": "$x", "data": 7});
        let token = |claims: &Value| token(claims);
        let request = json!({
            "token": token(&json!({"sub": "alice"})),
            "subs": {"$x": {"token": token(&claims)}, "$y": {"token": token(&claims)}, "$z": {}},
        });
        let (_, mut alice) = harness.handshake_at("/connection/uni_websocket", "", "").await;
        alice.send(request).await;
        let connected = alice.message().await;
        assert_eq!(connected["connect"]["subs"]["$x"]["data"], 7, "{connected}");
        let refused = [alice.message().await, alice.message().await];
        let reason = refused
            .map(|push| push["unsubscribe"]["reason"].as_str().unwrap_or_default().to_owned());
        assert!(reason[0].contains("the token is for the channel \"$x\""), "{reason:?}");
        assert!(reason[1].contains("subscription token"), "{reason:?}");
        assert_eq!(harness.core.subscribers("$x"), 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn token_verification_is_rate_limited() {
    run(with_private_prefix(), async |harness| {
        let mut alice = harness.connect("alice").await;
        let burst = ClientLimits::DEFAULT.jwt_verifications_burst();
        for sent in 1..=burst {
            let reply = subscribe(&mut alice, "$x", json!({"sub": "alice"})).await;
            let expected = if sent == burst { 111 } else { 109 };
            assert_eq!(
                reply["error"]["code"], expected,
                "token {sent}, after the connection token"
            );
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_may_send_a_token_for_each_of_its_channels() {
    let mut many = with_private_prefix();
    many.client_limits.channels_max = 600;
    run(many, async |harness| {
        let mut alice = harness.connect("alice").await;
        for n in 1..600 {
            let claims = json!({"sub": "alice", "channel": format!("$x{n}")});
            let reply = subscribe(&mut alice, &format!("$x{n}"), claims).await;
            assert!(reply["subscribe"].is_object(), "channel {n}: {reply}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_grace_period_after_token_expiry_is_configurable() {
    let [expired, expired_subscription] = [20, 5].map(Duration::from_secs);
    let timeouts = Timeouts {
        expiry_grace: expired,
        subscription_expiry_grace: expired_subscription,
        ..Timeouts::default()
    };
    run(GatewayConfig { timeouts, ..with_private_prefix() }, async |harness| {
        let mut late = harness.open("").await;
        let old = token(&json!({"sub": "alice", "exp": NOW - 25}));
        let reply = late.request(json!({"id": 1, "connect": {"token": old}})).await;
        assert_eq!(reply["error"]["code"], 109, "it would be closed at once");
        let (mut alice, _) = connect(&harness, json!({"sub": "alice", "exp": NOW + 1})).await;
        let claims = json!({"sub": "alice", "channel": "$x", "exp": NOW + 1});
        subscribe(&mut alice, "$x", claims).await;
        assert_eq!(alice.message().await["push"]["unsubscribe"]["code"], 2501);
        let elapsed = wall_clock().as_secs() - NOW;
        assert!((6..=7).contains(&elapsed), "the subscription expired after {elapsed} s");
        assert_eq!(alice.closed().await, 3005);
        let elapsed = wall_clock().as_secs() - NOW;
        assert!((21..=22).contains(&elapsed), "the connection expired after {elapsed} s");
    })
    .await;
}
