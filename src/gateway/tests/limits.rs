//! The limits of a connection, and that other clients don't notice when one reaches them.
use std::time::Duration;

use serde_json::json;

use super::rig::{Read, config, run, run_apart, token};
use crate::config::Bounds;
use crate::config::quota::Quota;
use crate::gateway::ws::MESSAGE_BYTES_MAX;
use crate::gateway::{
    CHANNELS_MAX, COMMAND_BYTES_MAX, COMMANDS_BURST, GatewayConfig, HISTORY_BYTES_MAX, REQUESTS_MAX,
};
use crate::memory::{Memory, MemoryPart};

const USER_BYTES_MAX: usize = Bounds::DEFAULT.user_bytes_max as usize;

#[tokio::test(start_paused = true)]
async fn an_oversize_message_closes_one_connection_only() {
    run(config(), async |rig| {
        let mut good = rig.connect("good").await;
        let mut bad = rig.connect("bad").await;
        bad.frame(0x81, &vec![b' '; MESSAGE_BYTES_MAX + 1]).await;
        assert_eq!(bad.closed().await, 3100);
        let fits =
            format!("{}{}", json!({"id": 9, "ping": {}}), " ".repeat(MESSAGE_BYTES_MAX - 20));
        good.say(&fits).await;
        assert_eq!(good.message().await, json!({"id": 9, "ping": {}}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_command_that_is_too_long_is_refused_alone() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        client.ask(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        let photo = "x".repeat(COMMAND_BYTES_MAX);
        client.send(json!({"id": 3, "publish": {"channel": "a", "data": photo}})).await;
        client.send(json!({"id": 4, "ping": {}})).await;
        let refused = client.message().await;
        assert_eq!((&refused["id"], &refused["error"]["code"]), (&json!(3), &json!(106)));
        assert_eq!(client.message().await, json!({"id": 4, "ping": {}}));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_is_closed_and_the_others_get_everything() {
    run(config(), async |rig| {
        let mut slow = rig.connect("slow").await;
        let mut good = rig.connect("good").await;
        for client in [&mut slow, &mut good] {
            client.ask(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        }
        let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        for _ in 0..30 {
            rig.core.publish("a", payload, false);
            assert_eq!(good.message().await["push"]["pub"]["data"], payload[1..60_001]);
        }
        assert_eq!(rig.gateway.stats().closed_slow.get(), 1);
        assert_eq!(rig.core.subscribers("a"), 1);
        assert_eq!(slow.closed().await, 3008, "frames that were begun are finished before");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_channel_of_two_does_not_wait_for_one_of_hundreds() {
    run(config(), async |rig| {
        let mut crowd = Vec::new();
        for n in 0..200 {
            let mut client = rig.connect(&format!("u{n}")).await;
            client.ask(json!({"id": 2, "subscribe": {"channel": "large"}})).await;
            crowd.push(client);
        }
        // The last client of the crowd subscribes to both channels.
        let mut other = rig.connect("other").await;
        for client in [crowd.last_mut().expect("some"), &mut other] {
            client.ask(json!({"id": 3, "subscribe": {"channel": "small"}})).await;
        }
        rig.core.publish("large", "1", false);
        rig.core.publish("small", "2", false);
        rig.core.publish("large", "3", false);
        assert_eq!(other.message().await["push"]["pub"]["data"], 2);
        let waiting = crowd.iter().filter(|client| !client.has_unread()).count();
        assert!(waiting > 100, "{waiting} of the crowd still wait");
        for (n, client) in crowd.iter_mut().enumerate() {
            for data in if n == 199 { &[1, 2, 3][..] } else { &[1, 3] } {
                assert_eq!(client.message().await["push"]["pub"]["data"], *data, "client {n}");
            }
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_channel_of_dozens_waits_little_for_one_of_hundreds() {
    run(config(), async |rig| {
        let mut crowd = Vec::new();
        for n in 0..400 {
            let mut client = rig.connect(&format!("u{n}")).await;
            client.ask(json!({"id": 2, "subscribe": {"channel": "large"}})).await;
            if n >= 370 {
                client.ask(json!({"id": 3, "subscribe": {"channel": "medium"}})).await;
            }
            crowd.push(client);
        }
        rig.core.publish("large", "1", false);
        rig.core.publish("medium", "2", false);
        for client in &mut crowd[370..] {
            for data in [1, 2] {
                assert_eq!(client.message().await["push"]["pub"]["data"], data);
            }
        }
        let waiting = crowd[..370].iter().filter(|client| !client.has_unread()).count();
        assert!(waiting > 200, "{waiting} of the rest still wait");
        for client in &mut crowd[..370] {
            assert_eq!(client.message().await["push"]["pub"]["data"], 1);
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_that_says_nothing_is_stale() {
    run(config(), async |rig| {
        let started = tokio::time::Instant::now();
        let mut client = rig.open("").await;
        assert_eq!(client.closed().await, 3101);
        let waited = started.elapsed();
        assert!((9..12).contains(&waited.as_secs()), "{waited:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn pings_come_in_time_and_silence_ends() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        let started = tokio::time::Instant::now();
        assert_eq!(client.read().await, Read::Messages(vec![json!({})]));
        let first = started.elapsed();
        assert!((12..=25).contains(&first.as_secs()), "{first:?}");
        client.say("{}").await;
        assert_eq!(client.read().await, Read::Messages(vec![json!({})]));
        let second = started.elapsed() - first;
        assert!((24..=26).contains(&second.as_secs()), "{second:?}");
        assert_eq!(client.closed().await, 3012);
        let silent = started.elapsed() - first - second;
        assert!((8..=9).contains(&silent.as_secs()), "{silent:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn all_that_a_client_kept_while_it_was_offline_is_taken_in_its_order() {
    run(config(), async |rig| {
        let (mut client, mut other) = (rig.connect("u").await, rig.connect("other").await);
        for client in [&mut client, &mut other] {
            client.ask(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        }
        let began = tokio::time::Instant::now();
        let publish = |id: usize| json!({"id": id, "publish": {"channel": "chat:a", "data": id}});
        // Some in frames of their own, the others in a long one.
        for id in 10..1_010 {
            client.send(publish(id)).await;
        }
        let rest: Vec<String> = (1_010..5_010).map(|id| publish(id).to_string()).collect();
        client.say(&rest.join("\n")).await;
        let mut answers = Vec::new();
        while answers.len() < 5_000 {
            let message = client.message().await;
            assert!(message.get("error").is_none(), "{message}");
            answers.extend(message["id"].as_u64());
        }
        assert_eq!(answers, (10..5_010).collect::<Vec<_>>());
        // The limit of commands a second holds all the same.
        assert!((2..5).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
        for id in 10..5_010 {
            assert_eq!(other.message().await["push"]["pub"]["data"], id);
        }
        let quick = tokio::time::Instant::now();
        assert_eq!(client.ask(json!({"id": 3, "ping": {}})).await["id"], 3);
        assert!(quick.elapsed() < Duration::from_millis(500), "{:?}", quick.elapsed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn what_a_client_has_waiting_counts_as_memory() {
    let memory = Memory::new(64 << 20);
    run(GatewayConfig { memory: memory.clone(), ..config() }, async |rig| {
        let mut client = rig.connect("u").await;
        client.ask(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        rig.core.be_silent("chat:a");
        let publish = json!({"id": 3, "publish": {"channel": "chat:a", "data": "x".repeat(100)}});
        client.say(&vec![publish.to_string(); 1_500].join("\n")).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let waiting = memory.used_by(MemoryPart::Messages);
        assert!((100_000..600_000).contains(&waiting), "{waiting}");
        rig.core.answer_late();
        for _ in 0..1_500 {
            while client.message().await["id"] != 3 {}
        }
        assert_eq!(memory.used_by(MemoryPart::Messages), 0);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn channels_of_a_connection_are_limited() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        for n in 1..CHANNELS_MAX {
            let channel = format!("c{n}");
            let reply = client.ask(json!({"id": n, "subscribe": {"channel": channel}})).await;
            assert_eq!(reply["subscribe"], json!({}), "channel {n} beside the inbox");
        }
        let reply = client.ask(json!({"id": 200, "subscribe": {"channel": "one more"}})).await;
        assert_eq!(reply["error"]["code"], 106);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_are_limited_and_room_comes_back_with_their_answers() {
    run(config(), async |rig| {
        let (mut busy, mut other) = (rig.connect("busy").await, rig.connect("other").await);
        for client in [&mut busy, &mut other] {
            client.ask(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        }
        rig.core.be_silent("chat:a");
        let publish = |id: usize| json!({"id": id, "publish": {"channel": "chat:a", "data": 1}});
        for id in 0..=REQUESTS_MAX {
            busy.send(publish(1000 + id)).await;
        }
        // Each connection has its own count.
        other.send(publish(4)).await;
        assert_eq!(other.ask(json!({"id": 5, "ping": {}})).await, json!({"id": 5, "ping": {}}));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(rig.core.unanswered(), REQUESTS_MAX + 1, "one of them is the other client's");
        rig.core.answer_late();
        for id in (0..=REQUESTS_MAX).map(|id| 1000 + id) {
            let answer = loop {
                let message = busy.message().await;
                if message["id"].is_u64() {
                    break message;
                }
            };
            assert_eq!(answer, json!({"id": id, "publish": {}}));
        }
        assert_eq!(busy.ask(publish(6)).await, json!({"id": 6, "publish": {}}));
        while other.message().await != json!({"id": 4, "publish": {}}) {}
        assert_eq!(rig.core.published("chat:a"), REQUESTS_MAX + 3);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_history_is_cut_at_its_bytes_and_goes_on_behind_them() {
    run(config(), async |rig| {
        let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        let (count, page) = (20, HISTORY_BYTES_MAX / payload.len());
        let mut client = rig.connect("u").await;
        client.ask(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        for _ in 0..count {
            rig.core.publish("chat:a", payload, true);
            client.message().await;
        }
        let (mut since, mut pages) = (json!(null), Vec::new());
        loop {
            let history = json!({"channel": "chat:a", "limit": -1, "since": since});
            let reply = client.ask(json!({"id": 3, "history": history})).await;
            let publications = reply["history"]["publications"].as_array().map_or(&[][..], |p| p);
            let offsets = publications.iter().map(|p| p["offset"].as_u64().expect("an offset"));
            let offsets: Vec<u64> = offsets.collect();
            let Some(last) = offsets.last() else { break };
            since = json!({"epoch": reply["history"]["epoch"], "offset": last});
            pages.push(offsets);
        }
        assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [page, page, count - 2 * page]);
        assert_eq!(pages.concat(), (1..=count as u64).collect::<Vec<_>>());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_with_too_long_an_id_is_kept_out() {
    run(config(), async |rig| {
        rig.connect(&"u".repeat(USER_BYTES_MAX)).await;
        let mut client = rig.open("").await;
        let token = token(&json!({ "sub": "u".repeat(USER_BYTES_MAX + 1) }));
        client.send(json!({"id": 1, "connect": {"token": token}})).await;
        assert_eq!(client.closed().await, 3500);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn connections_are_limited() {
    let mut few = config();
    few.quotas.address.connections_max = 2;
    run(few, async |rig| {
        let first = rig.connect("a").await;
        let _second = rig.connect("b").await;
        let (answer, _) = rig.handshake("", "").await;
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        drop(first);
        while rig.gateway.connections() > 1 {
            tokio::task::yield_now().await;
        }
        rig.connect("c").await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_user_with_too_many_connections_is_told_to_stay_away() {
    let mut few = config();
    few.quotas.user = Quota { connections_max: 1, connects_per_second: 1, ..Quota::default() };
    run(few, async |rig| {
        let _first = rig.connect("a").await;
        let connect = json!({"id": 1, "connect": {"token": token(&json!({"sub": "a"}))}});
        for code in [3504, 3013] {
            let mut client = rig.open("").await;
            client.send(connect.clone()).await;
            assert_eq!(
                client.closed().await,
                code,
                "the second is one too many, the third too early"
            );
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn handshakes_that_are_not_for_us_are_refused() {
    run(config(), async |rig| {
        for (query, headers, status) in
            [("", "Origin: https://evil.org\r\n", "403"), ("", "X: \u{7f}\r\n", "400")]
        {
            let (answer, _) = rig.handshake(query, headers).await;
            assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{headers:?}: {answer}");
        }
        let json = "Sec-WebSocket-Protocol: centrifuge-json\r\nOrigin: http://a.org\r\n";
        let (answer, _) = rig.handshake("", json).await;
        assert!(answer.starts_with("HTTP/1.1 101 "), "{answer}");
        assert!(answer.contains("centrifuge-json"), "{answer}");
        assert!(answer.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="), "{answer}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_routes_of_the_caller_are_served() {
    run(config(), async |rig| {
        let (answer, _) = rig.get("/hello").await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        let (answer, _) = rig.get(crate::gateway::PATH).await;
        assert!(answer.starts_with("HTTP/1.1 426 "), "{answer}");
        assert!(answer.contains("upgrade: websocket\r\n"), "{answer}");
        assert!(answer.contains("sec-websocket-version: 13\r\n"), "{answer}");
        let head = "HEAD /connection/uni_sse HTTP/1.1\r\nHost: a.org\r\n\r\n";
        let (answer, mut client) = rig.ask(head).await;
        assert!(answer.contains("content-type: text/event-stream\r\n"), "{answer}");
        assert_eq!((client.rest().await.as_str(), rig.gateway.connections()), ("", 0));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_full_node_says_when_to_come_back_and_answers_other_requests() {
    let mut few = config();
    few.limits.connections_max = 1;
    run(few, async |rig| {
        let _first = rig.connect("a").await;
        let (answer, mut refused) = rig.handshake("", "").await;
        assert!(answer.starts_with("HTTP/1.1 503 "), "{answer}");
        assert!(
            answer.contains("retry-after: ") && answer.contains("connection: close"),
            "{answer}"
        );
        assert!(refused.rest().await.contains("client.connections_max"));
        assert!(rig.get("/hello").await.0.starts_with("HTTP/1.1 200 "));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn streams_that_are_idle_or_silent_make_room_for_others() {
    let mut few = config();
    few.limits.http_max = 2;
    run(few, async |rig| {
        let mut idle = [rig.get("/hello").await.1, rig.get("/hello").await.1];
        let (answer, _third) = rig.get("/hello").await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        for client in &mut idle {
            client.rest().await;
        }
        let _silent = [rig.raw().await, rig.raw().await];
        let (answer, mut early) = rig.get("/hello").await;
        assert!(
            answer.starts_with("HTTP/1.1 503 ") && answer.contains("retry-after: "),
            "{answer}"
        );
        assert!(early.rest().await.contains("too many connections"));
        tokio::time::sleep(Duration::from_secs(1)).await;
        let (answer, _) = rig.get("/hello").await;
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn operators_with_a_listener_of_their_own_get_in_however_many_clients_there_are() {
    let mut few = config();
    few.limits.connections_max = 1;
    few.limits.http_max = 2;
    run_apart(few, async |rig| {
        let _client = rig.connect("a").await;
        let _silent = rig.raw().await;
        assert!(rig.get("/hello").await.0.starts_with("HTTP/1.1 503 "), "the node is full");
        assert!(rig.get_as_operator("/health").await.starts_with("HTTP/1.1 200 "));
        assert!(rig.get_as_operator("/hello").await.starts_with("HTTP/1.1 404 "));
        assert!(rig.get_as_operator(crate::gateway::PATH).await.starts_with("HTTP/1.1 404 "));
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(rig.get("/health").await.0.starts_with("HTTP/1.1 404 "), "it isn't published");
        rig.gateway.drain(Duration::ZERO).await;
        assert!(rig.get_as_operator("/health").await.starts_with("HTTP/1.1 200 "));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_on_its_way_when_a_drain_begins_is_answered() {
    run(config(), async |rig| {
        let (mut caller, mut silent) = (rig.raw().await, rig.raw().await);
        let call = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            caller.write(b"GET /hello HTTP/1.1\r\nHost: a.org\r\n\r\n").await;
            caller.rest().await
        };
        let began = tokio::time::Instant::now();
        let (answer, ()) = tokio::join!(call, rig.gateway.drain(Duration::ZERO));
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert_eq!(silent.read().await, Read::End);
        assert!(began.elapsed() < Duration::from_secs(2), "{:?}", began.elapsed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn half_a_request_is_not_waited_for() {
    run(config(), async |rig| {
        let started = tokio::time::Instant::now();
        let mut client = rig.raw().await;
        client.write(b"GET / HTTP/1.1\r\nHost: ").await;
        assert_eq!(client.read().await, Read::End);
        assert_eq!(started.elapsed().as_secs(), 5);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn callers_may_pause_between_requests() {
    let mut patient = config();
    patient.times.keep_alive = Duration::from_secs(100);
    run(patient, async |rig| {
        let (_, mut caller) = rig.get("/hello").await;
        tokio::time::sleep(Duration::from_secs(99)).await;
        caller.write(b"GET /hello HTTP/1.1\r\nHost: a.org\r\n\r\n").await;
        let asked = tokio::time::Instant::now();
        assert!(caller.rest().await.contains("HTTP/1.1 200 OK"));
        assert_eq!(asked.elapsed().as_secs(), 100);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_closes_all_with_3001_over_the_time_given() {
    run(config(), async |rig| {
        let mut clients = Vec::new();
        for n in 0..8 {
            clients.push(rig.connect(&format!("u{n}")).await);
        }
        let started = tokio::time::Instant::now();
        let clients = async {
            let mut times = Vec::new();
            for client in &mut clients {
                assert_eq!(client.closed().await, 3001);
                times.push(started.elapsed());
                client.frame(0x88, &3001u16.to_be_bytes()).await;
            }
            times
        };
        let (times, ()) = tokio::join!(clients, rig.gateway.drain(Duration::from_secs(1)));
        assert!(times[7] - times[0] >= Duration::from_millis(500), "{times:?}");
        assert_eq!(rig.gateway.connections(), 0);
        rig.gateway.stop().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_the_answers_of_a_connection() {
    run(config(), async |rig| {
        let (mut busy, mut idle) = (rig.connect("busy").await, rig.connect("idle").await);
        for (id, channel) in [(2, "chat:a"), (3, "chat:b")] {
            busy.ask(json!({"id": id, "subscribe": {"channel": channel}})).await;
        }
        rig.core.be_silent("chat:a");
        busy.send(json!({"id": 4, "publish": {"channel": "chat:a", "data": 1}})).await;
        let clients = async {
            assert_eq!(idle.closed().await, 3001);
            idle.frame(0x88, &3001u16.to_be_bytes()).await;
            // The shard carries out requests that the client begins before it is closed.
            let late =
                busy.ask(json!({"id": 5, "publish": {"channel": "chat:b", "data": 2}})).await;
            assert!(late["error"].is_null(), "{late}");
            assert_eq!(rig.core.published("chat:b"), 1);
            tokio::time::sleep(Duration::from_secs(2)).await;
            rig.core.answer_late();
            while busy.message().await["id"] != 4 {}
            assert_eq!(busy.closed().await, 3001);
            busy.frame(0x88, &3001u16.to_be_bytes()).await;
        };
        tokio::join!(clients, rig.gateway.drain(Duration::ZERO));
        rig.gateway.stop().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_takes_nothing_that_it_can_not_answer() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        client.ask(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        rig.core.be_silent("chat:a");
        client.send(json!({"id": 3, "publish": {"channel": "chat:a", "data": 1}})).await;
        let started = tokio::time::Instant::now();
        let clients = async {
            tokio::time::sleep(Duration::from_secs(2)).await;
            client.send(json!({"id": 4, "publish": {"channel": "chat:a", "data": 2}})).await;
            assert_eq!(client.closed().await, 3001);
            client.frame(0x88, &3001u16.to_be_bytes()).await;
        };
        tokio::join!(clients, rig.gateway.drain(Duration::ZERO));
        assert!((5..8).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
        rig.core.answer_late();
        assert_eq!(rig.core.published("chat:a"), 1);
        rig.gateway.stop().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn frames_without_commands_count_as_commands() {
    run(config(), async |rig| {
        for (first, payload) in [(0x81, &b" "[..]), (0x8a, b""), (0x89, b"")] {
            let mut client = rig.connect("u").await;
            let began = tokio::time::Instant::now();
            for _ in 0..2 * COMMANDS_BURST {
                client.frame(first, payload).await;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            client.send(json!({"id": 2, "ping": {}})).await;
            while client.read().await != Read::Messages(vec![json!({"id": 2, "ping": {}})]) {}
            let waited = began.elapsed();
            assert!((1_900..2_600).contains(&waited.as_millis()), "{first:x}: {waited:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn what_comes_at_once_makes_nobody_slow_whose_socket_takes_it() {
    run(config(), async |rig| {
        let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        let mut client = rig.connect("u").await;
        client.ask(json!({"id": 2, "subscribe": {"channel": "a"}})).await;
        // The shard writes nothing in between, and together this is more than may wait for a client.
        let count = crate::gateway::backlog::BACKLOG_BYTES_MAX / payload.len() + 2;
        for _ in 0..count {
            rig.core.publish("a", payload, false);
        }
        for _ in 0..count {
            assert_eq!(client.message().await["push"]["channel"], "a");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn who_answers_pings_and_reads_nothing_is_closed_as_slow() {
    run(config(), async |rig| {
        let payload: &'static str = format!("\"{}\"", "x".repeat(60_000)).leak();
        let mut client = rig.connect("u").await;
        client.ask(json!({"id": 2, "subscribe": {"channel": "chat:a"}})).await;
        for _ in 0..8 {
            rig.core.publish("chat:a", payload, true);
            client.message().await;
        }
        while client.read().await != Read::Messages(vec![json!({})]) {}
        client.say("{}").await;
        // More than the socket holds.
        client.send(json!({"id": 3, "history": {"channel": "chat:a", "limit": -1}})).await;
        for _ in 0..2 {
            tokio::time::sleep(Duration::from_secs(25)).await;
            client.say("{}").await;
        }
        assert_eq!(client.closed().await, 3008);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn commands_that_wait_for_the_connect_reply_do_not_postpone_it() {
    run(config(), async |rig| {
        rig.core.be_silent("chat:a");
        let mut client = rig.open("").await;
        let token = token(&json!({"sub": "u", "channels": ["chat:a"]}));
        client.send(json!({"id": 1, "connect": {"token": token}})).await;
        let started = tokio::time::Instant::now();
        for id in 2..4 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            client.send(json!({"id": id, "subscribe": {"channel": "chat:b"}})).await;
        }
        assert_eq!(client.message().await["id"], 1);
        assert!(started.elapsed() < Duration::from_secs(4), "{:?}", started.elapsed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn lost_messages_close_every_connection_of_the_shard() {
    run(config(), async |rig| {
        let mut client = rig.connect("u").await;
        // Nothing else runs meanwhile, so the mailbox overflows.
        for _ in 0..=crate::mailbox::SHARD_MAILBOX_LEN {
            rig.core.publish("unheard", "1", false);
        }
        assert_eq!(client.closed().await, 3010);
    })
    .await;
}
