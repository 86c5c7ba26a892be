//! HTTP streaming and SSE clients that send their commands in POST requests, and unidirectional clients.
use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Client, Harness, Received, config, run, token};
use crate::GatewayConfig;
use crate::origin::Origins;
use orbweb_config::size::ByteSize;

/// A client that receives over a streaming HTTP response.
struct StreamClient {
    stream: Client,
    /// The prefix and suffix of each message.
    delimiters: (&'static str, &'static str),
    node: String,
    session: String,
}

fn post(path: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "POST {path} HTTP/1.1\r\nHost: a.org\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    )
}

/// Percent-encodes a string for a URL parameter.
pub(super) fn percent_encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02x}")).collect()
}

fn connect(user: &str) -> String {
    json!({"id": 1, "connect": {"token": token(&json!({"sub": user})), "name": "js"}}).to_string()
}

impl StreamClient {
    async fn http_stream(harness: &Harness, user: &str) -> Self {
        let request = post("/connection/http_stream", "", &connect(user));
        Self::open(harness, &request, "", "\n").await
    }

    async fn sse(harness: &Harness, user: &str) -> Self {
        let connect = percent_encode(&connect(user));
        let request =
            format!("GET /connection/sse?cf_connect={connect} HTTP/1.1\r\nHost: a.org\r\n\r\n");
        Self::open(harness, &request, "data: ", "\n\n").await
    }

    async fn open(
        harness: &Harness,
        request: &str,
        prefix: &'static str,
        suffix: &'static str,
    ) -> Self {
        let (head, stream) = harness.http_request(request).await;
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(head.contains("cache-control: no-store") && head.contains("x-accel-buffering: no"));
        let mut client = Self {
            stream,
            delimiters: (prefix, suffix),
            node: String::new(),
            session: String::new(),
        };
        let reply = client.message().await.expect("a reply")["connect"].take();
        let text = |field: &str| reply[field].as_str().expect("a string").to_owned();
        (client.node, client.session) = (text("node"), text("session"));
        assert_eq!(reply["pong"], true);
        client
    }

    /// The next message; `None` when the stream has closed.
    async fn message(&mut self) -> Option<Value> {
        let (prefix, suffix) = self.delimiters;
        let frame = self.stream.read_until(suffix).await?;
        let message = frame.strip_prefix(prefix).expect("a frame").trim_end();
        Some(serde_json::from_str(message).expect("JSON"))
    }

    /// Sends commands in a separate request, and returns its status.
    async fn send(&self, harness: &Harness, commands: &[Value]) -> u16 {
        let data: Vec<String> = commands.iter().map(Value::to_string).collect();
        let (node, session) = (&self.node, &self.session);
        post_commands(harness, &json!({"node": node, "session": session, "data": data.join("\n")}))
            .await
    }

    async fn request(&mut self, harness: &Harness, command: Value) -> Value {
        assert_eq!(self.send(harness, &[command]).await, 204);
        self.message().await.expect("a reply")
    }
}

fn status(head: &str) -> u16 {
    head[9..12].parse().expect("a status")
}

async fn post_commands(harness: &Harness, body: &Value) -> u16 {
    status(&harness.http_request(&post("/emulation", "", &body.to_string())).await.0)
}

#[tokio::test(start_paused = true)]
async fn http_streams_deliver_the_same_as_websocket() {
    run(config(), async |harness| {
        let mut other = harness.connect("v").await;
        other.request(json!({"id": 2, "subscribe": {"channel": "chat:x"}})).await;
        for (n, mut client) in
            [StreamClient::http_stream(&harness, "u").await, StreamClient::sse(&harness, "u").await]
                .into_iter()
                .enumerate()
        {
            let subscribe = json!({"id": 2, "subscribe": {"channel": "chat:x", "flag": 1}});
            let reply = client.request(&harness, subscribe).await;
            assert_eq!(reply["subscribe"]["recoverable"], true, "{reply}");
            let publish = json!({"id": 3, "publish": {"channel": "chat:x", "data": "a\nb"}});
            assert_eq!(client.send(&harness, &[publish]).await, 204);
            let received =
                [client.message().await, client.message().await].map(Option::unwrap_or_default);
            assert!(received.iter().any(|message| message["publish"].is_object()), "{received:?}");
            let published = received.iter().find(|message| message["push"].is_object());
            assert_eq!(published.expect("a push")["push"]["pub"]["data"], "a\nb");
            assert_eq!(other.message().await["push"]["pub"]["data"], "a\nb");
            let history = json!({"id": 4, "history": {"channel": "chat:x", "limit": 9}});
            let history = client.request(&harness, history).await["history"].take();
            assert_eq!(history["publications"].as_array().map(Vec::len), Some(n + 1));
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn large_replies_arrive_intact_on_an_http_stream() {
    run(config(), async |harness| {
        let long = format!("\"{}\"", "x".repeat(30_000)).leak();
        for mut client in
            [StreamClient::http_stream(&harness, "u").await, StreamClient::sse(&harness, "u").await]
        {
            let subscribe = json!({"id": 2, "subscribe": {"channel": "chat:x"}});
            client.request(&harness, subscribe).await;
            harness.core.publish("chat:x", long, true);
            client.message().await.expect("a publication");
            let history = json!({"id": 3, "history": {"channel": "chat:x", "limit": 9}});
            let stats = json!({"id": 4, "presence_stats": {"channel": "chat:x"}});
            assert_eq!(client.send(&harness, &[history, stats]).await, 204);
            let received =
                [client.message().await, client.message().await].map(Option::unwrap_or_default);
            let bytes = received[0]["history"]["publications"][0]["data"].as_str().map(str::len);
            assert_eq!((bytes, received[1]["id"].as_u64()), (Some(30_000), Some(4)));
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn commands_wait_until_the_streaming_client_has_read_its_replies() {
    run(config(), async |harness| {
        let mut other = harness.connect("v").await;
        other.request(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        let long = format!("\"{}\"", "x".repeat(60_000)).leak();
        for _ in 0..40 {
            harness.core.publish("chat:a", long, true);
            other.message().await;
        }
        let newest = json!({"id": 3, "history": {"channel": "chat:a"}});
        let epoch = other.request(newest).await["history"]["epoch"].take();
        let mut client = StreamClient::http_stream(&harness, "u").await;
        client.request(&harness, json!({"id": 2, "subscribe": {"channel": "chat:b"}})).await;
        let since = json!({"channel": "chat:a", "recover": true, "epoch": epoch, "offset": 0});
        assert_eq!(client.send(&harness, &[json!({"id": 3, "subscribe": since})]).await, 204);
        tokio::time::sleep(Duration::from_secs(1)).await;
        for id in [4, 5] {
            let publish = json!({"id": id, "publish": {"channel": "chat:b", "data": id}});
            assert_eq!(client.send(&harness, &[publish]).await, 204);
        }
        assert_eq!(
            (harness.core.published("chat:b"), harness.gateway.stats().held_back.get()),
            (0, 1)
        );
        while client.message().await.expect("a reply")["id"] != 5 {}
        assert_eq!(harness.core.published("chat:b"), 2);
        assert_eq!(client.request(&harness, json!({"id": 6, "ping": {}})).await["id"], 6);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_http_stream_closes_on_a_pong_timeout_or_a_drain() {
    run(config(), async |harness| {
        let mut silent = StreamClient::sse(&harness, "u").await;
        let mut alive = StreamClient::http_stream(&harness, "u").await;
        for _ in 0..3 {
            assert_eq!(alive.message().await, Some(json!({})));
            assert_eq!(alive.send(&harness, &[json!({})]).await, 204);
        }
        assert_eq!(silent.message().await, Some(json!({})));
        let disconnect = silent.message().await.expect("a last message");
        assert_eq!(disconnect["push"]["disconnect"]["code"], 3012, "{disconnect}");
        assert_eq!(silent.message().await, None);
        assert_eq!(silent.send(&harness, &[json!({})]).await, 404);
        harness.gateway.drain(std::time::Duration::ZERO).await;
        let disconnect = json!({"push": {"disconnect": {"code": 3001, "reason": "shutdown"}}});
        assert_eq!(alive.message().await, Some(disconnect));
        assert_eq!(alive.message().await, None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn posting_commands_requires_the_session_secret() {
    run(config(), async |harness| {
        let (one, other) =
            (StreamClient::sse(&harness, "u").await, StreamClient::sse(&harness, "u").await);
        let body =
            |node: &str, session: &str| json!({"node": node, "session": session, "data": "{}"});
        let zeros = "0".repeat(32);
        let (secret, other_node) = (&other.session, one.node.replacen(":0", ":1", 1));
        for (node, session) in [
            (&one.node, secret),
            (&one.node, &zeros),
            (&other_node, &one.session),
            (&zeros, &zeros),
        ] {
            assert_eq!(
                post_commands(&harness, &body(node, session)).await,
                404,
                "{node} {session}"
            );
        }
        assert_eq!(post_commands(&harness, &body(&one.node, &one.session)).await, 204);
        assert_eq!(post_commands(&harness, &json!({"node": 1})).await, 400);
        let (head, _) = harness.http_request(&post("/emulation", "", &"x".repeat(2_200_000))).await;
        assert_eq!(status(&head), 413);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_oversized_request_is_reported_on_the_clients_stream() {
    run(config(), async |harness| {
        for mut client in
            [StreamClient::http_stream(&harness, "u").await, StreamClient::sse(&harness, "u").await]
        {
            let (node, session) = (&client.node, &client.session);
            let empty = json!({"node": node, "session": session, "data": ""});
            assert_eq!(post_commands(&harness, &empty).await, 400);
            // The JavaScript SDK `centrifuge` encodes it like this.
            let data = "\\\"".repeat(1_100_000);
            let long = format!(r#"{{"session":"{session}","node":"{node}","data":"{data}"}}"#);
            assert_eq!(status(&harness.http_request(&post("/emulation", "", &long)).await.0), 413);
            let disconnect =
                client.message().await.expect("a last message")["push"]["disconnect"].take();
            assert_eq!(disconnect["code"], 3100, "{disconnect}");
            assert!(
                disconnect["reason"]
                    .as_str()
                    .is_some_and(|reason| reason.contains("2098176 bytes")),
                "{disconnect}"
            );
            assert_eq!(client.message().await, None);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn escaped_quotes_do_not_count_toward_the_command_size() {
    let mut large = config();
    large.client_limits.message_max = ByteSize(256 << 10);
    run(large, async |harness| {
        let mut client = StreamClient::http_stream(&harness, "u").await;
        client.request(&harness, json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        let publish = |id: u32, pairs: usize| {
            let data = vec![json!({"a": "b"}); pairs];
            json!({"id": id, "publish": {"channel": "a", "data": data}})
        };
        let (within_limit, long) = (publish(3, 24_600), publish(4, 27_000));
        assert!(within_limit.to_string().len() > 246_000);
        assert_eq!(client.send(&harness, &[within_limit]).await, 204);
        let received =
            [client.message().await, client.message().await].map(Option::unwrap_or_default);
        assert!(received.contains(&json!({"id": 3, "publish": {}})));
        assert_eq!(client.request(&harness, long).await["error"]["code"], 106);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn allowed_origins_may_use_http_streams() {
    let listed =
        vec![orbweb_config::web_origin::OriginPattern::parse("https://b.org").expect("a pattern")];
    let config = GatewayConfig { origins: Origins::Listed(listed), ..config() };
    run(config, async |harness| {
        for path in ["/connection/http_stream", "/connection/sse", "/emulation"] {
            let preflight = |origin| {
                let request_headers = "Access-Control-Request-Headers: content-type";
                format!(
                    "OPTIONS {path} HTTP/1.1\r\nHost: a.org\r\nOrigin: {origin}\r\n{request_headers}\r\n\r\n"
                )
            };
            let (head, _) = harness.http_request(&preflight("https://b.org")).await;
            assert_eq!(status(&head), 204);
            assert!(head.contains("access-control-allow-origin: https://b.org\r\n"), "{head}");
            assert!(head.contains("access-control-allow-credentials: true\r\n"), "{head}");
            assert!(head.contains("access-control-allow-headers: content-type\r\n"), "{head}");
            assert_eq!(status(&harness.http_request(&preflight("https://c.org")).await.0), 403);
            let (head, _) = harness.http_request(&post(path, "Origin: https://c.org\r\n", "{}")).await;
            assert_eq!(status(&head), 403);
        }
        let request = post("/connection/sse", "Origin: https://b.org\r\n", &connect("u"));
        let (head, _) = harness.http_request(&request).await;
        assert!(head.contains("access-control-allow-origin: https://b.org\r\n"), "{head}");
        assert!(head.contains("access-control-allow-credentials: true\r\n"), "{head}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_http_stream_needs_a_connect_command() {
    run(config(), async |harness| {
        for path in ["/connection/sse", "/connection/http_stream"] {
            assert_eq!(status(&harness.get(path).await.0), 400);
            assert_eq!(status(&harness.http_request(post(path, "", "")).await.0), 400);
        }
        let (_, mut client) =
            harness.http_request(&post("/connection/http_stream", "", "{\"id\":1}")).await;
        let disconnect = client.read_until("\n").await.expect("a last message");
        assert!(disconnect.contains("\"code\":3501"), "{disconnect}");
        assert_eq!(client.read_until("\n").await, None);
    })
    .await;
}

/// Opens a unidirectional SSE connection with this connect request.
async fn open_unidirectional(harness: &Harness, request: Value) -> Client {
    let path = format!("/connection/uni_sse?cf_connect={}", percent_encode(&request.to_string()));
    harness.get(&path).await.1
}

/// The next event of a unidirectional client. Events that only carry an ID are skipped.
pub(super) async fn next_event(client: &mut Client) -> Value {
    loop {
        let event = client.read_until("\n\n").await.expect("an event");
        if let Some(data) = event.strip_prefix("data: ") {
            return serde_json::from_str(data).expect("JSON");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_unidirectional_client_lists_its_channels_in_the_request() {
    run(config(), async |harness| {
        harness.core.publish("chat:x", "1", true);
        harness.core.set_subscriptions("u", &["quiet:recorded"]);
        let open = async |subs: Value| {
            let token = token(&json!({"sub": "u"}));
            let mut client =
                open_unidirectional(&harness, json!({"token": token, "subs": subs})).await;
            let connect = next_event(&mut client).await["connect"].take();
            (client, connect["subs"].clone())
        };
        let names = ["chat:x", "a", "quiet:recorded", "quiet:x", "none:x", "#v"];
        let names: serde_json::Map<_, _> =
            names.map(|name| (name.to_owned(), json!({}))).into_iter().collect();
        let (mut client, subs) = open(names.into()).await;
        let position = subs["chat:x"].clone();
        assert_eq!(position["offset"], 1, "{subs}");
        assert!(subs["a"].is_object() && subs["quiet:recorded"].is_object(), "{subs}");
        assert_eq!(subs.as_object().map(serde_json::Map::len), Some(4), "with the inbox: {subs}");
        for (channel, expected) in [
            ("#v", "permission denied: an inbox is"),
            ("none:x", "unknown channel: [namespaces.none] isn't"),
            ("quiet:x", "permission denied: namespaces.quiet.allow_subscribe isn't set"),
        ] {
            let push = next_event(&mut client).await;
            assert_eq!(
                (&push["channel"], &push["unsubscribe"]["code"]),
                (&json!(channel), &json!(2000))
            );
            let reason = push["unsubscribe"]["reason"].as_str().expect("a reason");
            assert!(reason.starts_with(expected), "{reason}");
        }
        harness.core.publish("a", "2", false);
        assert_eq!(next_event(&mut client).await, json!({"channel": "a", "pub": {"data": 2}}));
        drop(client);
        harness.core.publish("chat:x", "3", true);
        let from = json!({"recover": true, "epoch": position["epoch"], "offset": 1});
        let (_, subs) = open(json!({"chat:x": from})).await;
        assert_eq!(subs["chat:x"]["publications"], json!([{"data": 3, "offset": 2}]));
        let many = (0..400).map(|n| (n.to_string(), json!({})));
        let many = serde_json::Map::from_iter(many);
        let token = token(&json!({"sub": "u"}));
        let mut greedy = open_unidirectional(&harness, json!({"token": token, "subs": many})).await;
        assert_eq!(next_event(&mut greedy).await["disconnect"]["code"], 3507);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_token_is_enough_for_unidirectional_sse() {
    run(config(), async |harness| {
        harness.core.publish("chat:x", "1", true);
        let token = token(&json!({"sub": "u", "channels": ["chat:x", "news"]}));
        let open = async |request: Value| open_unidirectional(&harness, request).await;
        let mut client = open(json!({ "token": token })).await;
        let first = next_event(&mut client).await["connect"].take();
        assert_eq!((&first["ping"], &first["pong"]), (&json!(25), &Value::Null));
        let position = first["subs"]["chat:x"].clone();
        assert_eq!(position["offset"], 1);
        harness.core.publish("news", "2", false);
        assert_eq!(next_event(&mut client).await, json!({"channel": "news", "pub": {"data": 2}}));
        // Pings need no pong.
        assert_eq!(
            [next_event(&mut client).await, next_event(&mut client).await],
            [json!({}), json!({})]
        );
        drop(client);
        harness.core.publish("chat:x", "3", true);
        let from = json!({"recover": true, "epoch": position["epoch"], "offset": 1});
        let mut client = open(json!({"token": token, "subs": {"chat:x": from}})).await;
        let subs = next_event(&mut client).await["connect"]["subs"].take();
        assert_eq!(subs["chat:x"]["publications"], json!([{"data": 3, "offset": 2}]));
        let mut refused = open(json!({"token": "none"})).await;
        assert_eq!(next_event(&mut refused).await["disconnect"]["code"], 3500);
        assert_eq!(refused.read_until("\n").await, None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn clients_that_cannot_send_pongs_get_a_tcp_user_timeout() {
    run(config(), async |harness| {
        let request = json!({"token": token(&json!({"sub": "u"}))}).to_string();
        let path = format!("/connection/uni_sse?cf_connect={}", percent_encode(&request));
        let (_, mut client) = harness.get(&path).await;
        client.read_until("\n\n").await.expect("a reply");
        let (ping, pong) = (Duration::from_secs(25), Duration::from_secs(8));
        assert_eq!(client.user_timeout(), Some(ping + pong));
        let others = [StreamClient::sse(&harness, "v").await.stream, harness.connect("w").await];
        assert_eq!(others.map(|other| other.user_timeout()), [None, None]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_token_is_enough_for_unidirectional_websocket() {
    run(config(), async |harness| {
        let request =
            json!({"token": token(&json!({"sub": "u", "channels": ["news"]}))}).to_string();
        let handshake = async |query: &str| {
            let (head, client) = harness.handshake_at("/connection/uni_websocket", query, "").await;
            assert_eq!(status(&head), 101);
            client
        };
        let request_in_url = handshake(&format!("?cf_connect={}", percent_encode(&request))).await;
        let later = handshake("").await;
        later.send_text(&request).await;
        let mut clients = [request_in_url, later];
        for client in &mut clients {
            let connect = client.message().await["connect"].take();
            assert!(connect["subs"]["news"].is_object(), "{connect}");
            // The node ignores everything that the client sends.
            client.send_text("{\"id\":2,\"ping\":{}}").await;
        }
        harness.core.publish("news", "2", false);
        for client in &mut clients {
            assert_eq!(client.message().await, json!({"channel": "news", "pub": {"data": 2}}));
            assert_eq!(client.read().await, Received::Messages(vec![json!({})]));
            assert_eq!(client.read().await, Received::Ping);
            client.send_frame(0x8a, b"").await;
        }
        let [mut client, _] = clients;
        assert_eq!(client.closed().await, 3012);
        let invalid = handshake("").await;
        invalid.send_text("{").await;
        let mut invalid = invalid;
        assert_eq!(invalid.message().await["disconnect"]["code"], 3501);
        assert_eq!(invalid.closed().await, 3501);
    })
    .await;
}
