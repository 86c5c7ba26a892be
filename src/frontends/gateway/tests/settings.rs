//! Settings that applications use when they migrate from Centrifugo: channel permissions and per-client limits.
use serde_json::{Value, json};

use super::harness::{Client, config, run, token};
use crate::{AllowedHosts, GatewayConfig};
use orbweb_config::permissions::{Grantees, Permissions};
use orbweb_config::size::ByteSize;
use orbweb_config::{ClientLimits, Namespace};

/// A configuration in which clients have only these permissions in `chat:`.
fn with_permissions(permissions: Permissions) -> GatewayConfig {
    let mut config = config();
    config.permissions.anonymous = true;
    let chat = config.channels.namespaces.get_mut("chat").expect("it is configured");
    *chat = Namespace {
        allow_subscribe: false,
        allow_publish: false,
        allow_presence: false,
        allow_history: false,
        rights: permissions,
        ..chat.clone()
    };
    config
}

fn with_limits(limits: ClientLimits) -> GatewayConfig {
    GatewayConfig { client_limits: limits, ..config() }
}

/// The error code of a reply; 0 = none.
fn code(reply: &Value) -> u64 {
    reply["error"]["code"].as_u64().unwrap_or(0)
}

/// The error codes that a client gets for publishing, presence, presence statistics, history and subscribing.
async fn codes(client: &mut Client, channel: &str) -> [u64; 5] {
    let mut codes = [0; 5];
    for (n, (command, data)) in [
        ("publish", json!({"channel": channel, "data": 1})),
        ("presence", json!({"channel": channel})),
        ("presence_stats", json!({"channel": channel})),
        ("history", json!({"channel": channel, "limit": 1})),
        ("subscribe", json!({"channel": channel})),
    ]
    .into_iter()
    .enumerate()
    {
        codes[n] = code(&client.request(json!({"id": n + 2, command: data})).await);
    }
    codes
}

#[tokio::test(start_paused = true)]
async fn clients_may_use_channels_without_subscribing_if_configured() {
    let all = Grantees { clients: true, ..Grantees::default() };
    let permissions = Permissions {
        subscribe: all,
        publish: all,
        presence: all,
        history: all,
        named_users: false,
    };
    run(with_permissions(permissions), async |harness| {
        let mut alice = harness.connect("alice").await;
        assert_eq!(codes(&mut alice, "chat:a").await, [0; 5]);
        assert_eq!(codes(&mut alice, "chat:a#bob").await, [103; 5]);
        let mut anonymous = harness.open("").await;
        anonymous.request(json!({"id": 1, "connect": {}})).await;
        assert_eq!(codes(&mut anonymous, "chat:b").await, [103; 5]);
    })
    .await;
    run(with_permissions(Permissions::default()), async |harness| {
        let mut alice = harness.connect("alice").await;
        let refused =
            alice.request(json!({"id": 2, "publish": {"channel": "chat:a", "data": 1}})).await;
        let reason = refused["error"]["message"].as_str().expect("a string");
        assert!(reason.contains("namespaces.chat.allow_publish isn't set"), "{reason}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn users_in_the_channel_name_may_subscribe_and_get_subscriber_permissions() {
    let all = Grantees { subscribers: true, ..Grantees::default() };
    let permissions =
        Permissions { publish: all, presence: all, history: all, ..Permissions::default() };
    run(with_permissions(Permissions { named_users: true, ..permissions }), async |harness| {
        let mut alice = harness.connect("alice").await;
        assert_eq!(codes(&mut alice, "chat:a#alice,bob").await, [103, 103, 103, 103, 0]);
        assert_eq!(codes(&mut alice, "chat:a#alice,bob").await, [0, 0, 0, 0, 105]);
        assert_eq!(codes(&mut alice, "chat:a").await, [103; 5]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_channel_limit_is_configurable() {
    let subscribe = |n: usize| json!({"id": n + 1, "subscribe": {"channel": format!("c{n}")}});
    run(with_limits(ClientLimits { channels_max: 3, ..ClientLimits::DEFAULT }), async |harness| {
        let mut client = harness.connect("u").await;
        for (n, expected) in [(1, 0), (2, 0), (3, 106)] {
            assert_eq!(code(&client.request(subscribe(n)).await), expected, "channel {n}");
        }
    })
    .await;
    run(
        with_limits(ClientLimits { channels_max: 1000, ..ClientLimits::DEFAULT }),
        async |harness| {
            let mut client = harness.open("").await;
            // SDKs send all of them with the connect command.
            let connect = json!({"id": 1, "connect": {"token": token(&json!({"sub": "u"}))}});
            let all = std::iter::once(connect).chain((1..1000).map(subscribe));
            let all: Vec<String> = all.map(|command| command.to_string()).collect();
            client.send_text(&all.join("\n")).await;
            for id in 1..=1000 {
                let reply = client.message().await;
                assert!(reply["id"] == id && code(&reply) == 0, "{reply}");
            }
        },
    )
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_message_size_limit_is_configurable() {
    for (kib, expected) in [(1, 106), (200, 0)] {
        let limits = ClientLimits { message_max: ByteSize(kib << 10), ..ClientLimits::DEFAULT };
        run(with_limits(limits), async |harness| {
            let mut client = harness.connect("u").await;
            client.request(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
            let data = "x".repeat(150 << 10);
            let publish = json!({"id": 3, "publish": {"channel": "a", "data": data}});
            assert_eq!(code(&client.request(publish).await), expected, "{kib} KiB");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_command_rate_limit_is_configurable() {
    let limits = ClientLimits { commands_per_second: 5000, ..ClientLimits::DEFAULT };
    run(with_limits(limits), async |harness| {
        let mut client = harness.connect("u").await;
        client.send_text(&"{}\n".repeat(9000)).await;
        assert_eq!(client.request(json!({"id": 2, "ping": {}})).await["id"], 2);
        let started = tokio::time::Instant::now();
        client.send_text(&"{}\n".repeat(9000)).await;
        client.request(json!({"id": 3, "ping": {}})).await;
        let waited = started.elapsed();
        assert!((1_200..2_200).contains(&waited.as_millis()), "{waited:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_with_a_very_long_id_connects_without_an_inbox_if_configured() {
    let limits = ClientLimits { user_bytes_max: 300, ..ClientLimits::DEFAULT };
    run(with_limits(limits), async |harness| {
        let long = "u".repeat(300);
        let mut client = harness.open("").await;
        let token = token(&json!({"sub": long}));
        // The client may have positions from another cluster. The reply must not claim that they were recovered.
        let subs = json!({"news": {"recover": true, "epoch": "x", "offset": 1}});
        let connect = json!({"token": token, "subs": subs});
        let reply = client.request(json!({"id": 1, "connect": connect})).await;
        assert_eq!(
            (&reply["connect"]["node"], &reply["connect"]["subs"]),
            (&json!("n1"), &json!(null))
        );
        client.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        let presence = client.request(json!({"id": 3, "presence": {"channel": "chat:a"}})).await;
        assert!(presence.to_string().contains(&long), "{presence}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn history_and_recovery_limits_are_configurable() {
    let limits = ClientLimits { history_max: 2, recovery_max: 2, ..ClientLimits::DEFAULT };
    run(with_limits(limits), async |harness| {
        let mut client = harness.connect("u").await;
        let mut subscribed =
            client.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        let epoch = subscribed["subscribe"]["epoch"].take();
        for data in ["1", "2", "3"] {
            harness.core.publish("chat:x", data, true);
            client.message().await;
        }
        let history = json!({"id": 3, "history": {"channel": "chat:x", "limit": -1}});
        let history = client.request(history).await["history"]["publications"].take();
        assert_eq!(history.as_array().map(Vec::len), Some(2), "{history}");
        for (offset, recovered, publications) in [(1, json!(true), 2), (0, Value::Null, 0)] {
            client.request(json!({"id": 4, "unsubscribe": {"channel": "chat:x"}})).await;
            let from =
                json!({"channel": "chat:x", "recover": true, "epoch": epoch, "offset": offset});
            let reply =
                client.request(json!({"id": 5, "subscribe": from})).await["subscribe"].take();
            let missed = reply["publications"].as_array().map_or(0, Vec::len);
            assert_eq!((&reply["recovered"], missed), (&recovered, publications), "{reply}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_backlog_limit_is_configurable() {
    for (kib, closed) in [(64, 1), (1024, 0)] {
        let limits = ClientLimits { unread_max: ByteSize(kib << 10), ..ClientLimits::DEFAULT };
        run(with_limits(limits), async |harness| {
            let (mut slow, mut healthy) =
                (harness.connect("slow").await, harness.connect("good").await);
            for client in [&mut slow, &mut healthy] {
                client.request(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
            }
            let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
            for _ in 0..10 {
                harness.core.publish("a", payload, false);
                healthy.message().await;
            }
            assert_eq!(harness.gateway.stats().closed_slow.get(), closed, "{kib} KiB");
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn dev_mode_accepts_only_loopback_host_names() {
    let dev = GatewayConfig { hosts: AllowedHosts::Loopback, ..config() };
    run(dev, async |harness| {
        let same_origin = "Origin: http://a.org\r\n";
        assert!(harness.handshake("", same_origin).await.0.starts_with("HTTP/1.1 403 "));
        // A browser sends no origin here, because it considers the web page same-origin with the node.
        let request = "GET /connection/sse?cf_connect=%7B%7D HTTP/1.1\r\nHost: a.org\r\n\r\n";
        let (response, mut refused) = harness.http_request(request).await;
        assert!(response.starts_with("HTTP/1.1 403 "), "{response}");
        assert!(refused.read_until("client.allowed_origins").await.is_some());
        let local = request.replace("a.org", "localhost:8000");
        assert!(harness.http_request(local).await.0.starts_with("HTTP/1.1 200 "));
    })
    .await;
}
