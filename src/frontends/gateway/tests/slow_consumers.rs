//! Slow consumers: what they receive, how much memory they use, and that they don't affect other clients.
use std::time::Duration;

use serde_json::{Value, json};

use super::harness::{Client, Harness, config, run};
use crate::{GatewayConfig, HISTORY_BYTES_MAX, UNREAD_REPLY_BYTES_MAX};
use orbweb_config::channels::{Namespace, SlowConsumerPolicy};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory};

/// The payload size in these tests. A test socket's buffer holds four such publications.
const PAYLOAD_BYTES: usize = 60_000;

/// A configuration with two namespaces that drop publications: `game:` drops the oldest, and `board:` all but the
/// latest.
fn with_drop_policies() -> GatewayConfig {
    let mut config = config();
    for (name, policy) in
        [("game", SlowConsumerPolicy::DropOldest), ("board", SlowConsumerPolicy::Latest)]
    {
        let namespace =
            Namespace { slow_reader: policy, ..config.channels.without_namespace.clone() };
        config.channels.namespaces.insert(name.to_owned(), namespace);
    }
    config
}

/// Publishes a numbered payload, and waits until `reader` has received it.
async fn publish(harness: &Harness, channel: &str, number: usize, reader: &mut Client) {
    let data: &'static str = format!("\"{number} {}\"", "x".repeat(PAYLOAD_BYTES)).leak();
    harness.core.publish(channel, data, channel.starts_with("chat:"));
    assert_eq!(channel_and_number(&reader.message().await), Some((channel.to_owned(), number)));
}

/// The channel and number of a publication.
fn channel_and_number(message: &Value) -> Option<(String, usize)> {
    let data = message["push"]["pub"]["data"].as_str()?;
    let number = data.split(' ').next()?.parse().ok()?;
    Some((message["push"]["channel"].as_str()?.to_owned(), number))
}

async fn subscribe(client: &mut Client, channels: &[&str]) {
    for (id, channel) in (100..).zip(channels) {
        let reply = client.request(json!({"id": id, "subscribe": {"channel": channel}})).await;
        assert!(reply["error"].is_null(), "{reply}");
    }
}

/// Sends a ping and returns all messages before its reply.
async fn read_all(client: &mut Client) -> Vec<Value> {
    client.send(json!({"id": 99, "ping": {}})).await;
    let mut messages = Vec::new();
    loop {
        match client.message().await {
            message if message["id"] == 99 => return messages,
            message => messages.push(message),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_oldest_publications_are_dropped_and_nothing_else() {
    run(with_drop_policies(), async |harness| {
        let (mut slow, mut healthy) =
            (harness.connect("slow").await, harness.connect("good").await);
        subscribe(&mut slow, &["game:a", "seen:b"]).await;
        slow.message().await;
        subscribe(&mut healthy, &["game:a"]).await;
        let mut joined = Vec::new();
        for n in 0..60 {
            publish(&harness, "game:a", n, &mut healthy).await;
            if n % 10 == 0 {
                let mut other = harness.connect(&format!("u{n}")).await;
                subscribe(&mut other, &["seen:b"]).await;
                joined.push(other);
            }
        }
        let messages = read_all(&mut slow).await;
        let joins = messages.iter().filter(|message| !message["push"]["join"].is_null());
        assert_eq!(joins.count(), joined.len());
        let numbers: Vec<usize> =
            messages.iter().filter_map(channel_and_number).map(|(_, n)| n).collect();
        assert!(numbers.is_sorted() && numbers[0] == 0 && numbers.ends_with(&[57, 58, 59]));
        // There is one gap: everything that was sent before it arrives, and everything after it is newer.
        let gaps = numbers.windows(2).filter(|pair| pair[1] != pair[0] + 1).count();
        assert_eq!(gaps, 1, "{numbers:?}");
        let stats = harness.gateway.stats();
        assert_eq!(stats.dropped_oldest.get() as usize, 60 - numbers.len());
        assert_eq!(stats.closed_slow.get(), 0);
        publish(&harness, "game:a", 60, &mut healthy).await;
        assert_eq!(slow.message().await["push"]["channel"], "game:a", "it is still subscribed");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_the_latest_publication_of_each_channel_is_queued() {
    run(with_drop_policies(), async |harness| {
        let (mut slow, mut healthy) =
            (harness.connect("slow").await, harness.connect("good").await);
        for client in [&mut slow, &mut healthy] {
            subscribe(client, &["board:a", "board:b", "c"]).await;
        }
        for n in 0..40 {
            publish(&harness, ["board:a", "board:b"][n % 2], n, &mut healthy).await;
            if n % 10 == 0 {
                publish(&harness, "c", n, &mut healthy).await;
            }
        }
        let numbers: Vec<_> =
            read_all(&mut slow).await.iter().filter_map(channel_and_number).collect();
        let numbers_in = |channel: &str| -> Vec<usize> {
            numbers.iter().filter(|(name, _)| name == channel).map(|&(_, n)| n).collect()
        };
        assert_eq!(numbers_in("c"), [0, 10, 20, 30], "its publications are kept");
        // The socket accepted a few publications in full and one partially. Of the others, only the latest remains.
        let (a, b) = (numbers_in("board:a"), numbers_in("board:b"));
        assert!(a.len() + b.len() <= 7, "{numbers:?}");
        assert_eq!((a.last(), b.last()), (Some(&38), Some(&39)));
        let dropped = harness.gateway.stats().dropped_replaced.get() as usize;
        assert_eq!(dropped, 40 - a.len() - b.len());
    })
    .await;
}

/// A client that is subscribed to `chat:a`, whose history fills one reply of the maximum size.
async fn with_history(harness: &Harness, user: &str) -> Client {
    let mut client = harness.connect(user).await;
    subscribe(&mut client, &["chat:a"]).await;
    for n in harness.core.published("chat:a")..HISTORY_BYTES_MAX / PAYLOAD_BYTES {
        publish(harness, "chat:a", n, &mut client).await;
    }
    client
}

fn history(id: usize) -> Value {
    json!({"id": id, "history": {"channel": "chat:a", "limit": -1}})
}

#[tokio::test(start_paused = true)]
async fn partial_messages_count_as_memory() {
    let mut config = config();
    config.memory = MemoryBudget::new(1 << 30);
    let memory = config.memory.clone();
    run(config, async |harness| {
        let mut clients = Vec::new();
        for n in 0..20 {
            let client = harness.connect(&format!("u{n}")).await;
            // One byte of the message is missing.
            client.write(&[0x81, 0xfe, 0xff, 0xff, 0, 0, 0, 0]).await;
            client.write(&[b' '; 65_534]).await;
            clients.push(client);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let counted = memory.used_by(MemoryCategory::Messages);
        assert!(counted > 18 * 65_536, "{counted}");
        for client in &mut clients {
            client.write(b" ").await;
            assert_eq!(client.request(json!({"id": 2, "ping": {}})).await["id"], 2);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let counted = memory.used_by(MemoryCategory::Messages);
        assert!(counted < 2 * 65_536, "{counted}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unread_replies_use_little_memory_and_arrive_once_the_client_reads() {
    let mut config = config();
    config.memory = MemoryBudget::new(1 << 40);
    let memory = config.memory.clone();
    run(config, async |harness| {
        let mut slow = with_history(&harness, "slow").await;
        let mut healthy = with_history(&harness, "good").await;
        for id in 1000..1060 {
            slow.send(history(id)).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let unsent = memory.used_by(MemoryCategory::Unsent) as usize;
        assert!(unsent > 0 && unsent < 2 * UNREAD_REPLY_BYTES_MAX, "{unsent} bytes are queued");
        assert_eq!(healthy.request(history(3)).await["history"]["offset"], 8);
        for id in 1000..1060 {
            assert_eq!(slow.message().await["id"], id);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let unsent = memory.used_by(MemoryCategory::Unsent) as usize;
        assert!(
            unsent < UNREAD_REPLY_BYTES_MAX / 8,
            "{unsent} bytes, more than the rounding of memory trackers explains"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn commands_are_paused_until_the_client_has_read_its_replies() {
    run(config(), async |harness| {
        let mut healthy = with_history(&harness, "good").await;
        for n in harness.core.published("chat:a")..40 {
            publish(&harness, "chat:a", n, &mut healthy).await;
        }
        let position = &healthy.request(history(2)).await["history"];
        let mut slow = harness.connect("slow").await;
        subscribe(&mut slow, &["chat:b"]).await;
        let since = json!({
            "channel": "chat:a", "recover": true, "epoch": position["epoch"], "offset": 0});
        slow.send(json!({"id": 3, "subscribe": since})).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        slow.send(json!({"id": 4, "publish": {"channel": "chat:b", "data": 1}})).await;
        // Longer than the pong timeout.
        tokio::time::sleep(Duration::from_secs(35)).await;
        assert_eq!(
            (harness.core.published("chat:b"), harness.gateway.stats().held_back.get()),
            (0, 1)
        );
        let mut recovered = 0;
        loop {
            let message = slow.message().await;
            if message["id"] == 4 {
                break;
            }
            let in_reply = message["subscribe"]["publications"].as_array().map_or(0, Vec::len);
            recovered += in_reply + usize::from(message["push"]["channel"] == "chat:a");
        }
        assert_eq!(recovered, 40);
        assert_eq!(harness.core.published("chat:b"), 1);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(slow.request(json!({"id": 5, "ping": {}})).await["id"], 5);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn large_replies_to_many_clients_do_not_starve_others() {
    run(config(), async |harness| {
        let mut readers = Vec::new();
        for n in 0..60 {
            readers.push(with_history(&harness, &format!("u{n}")).await);
        }
        let mut other = harness.connect("other").await;
        subscribe(&mut other, &["small"]).await;
        for reader in &readers {
            reader.send(history(3)).await;
        }
        while !readers.iter().any(Client::has_unread) {
            tokio::task::yield_now().await;
        }
        harness.core.publish("small", "1", false);
        assert_eq!(other.message().await["push"]["pub"]["data"], 1);
        let waiting = readers.iter().filter(|reader| !reader.has_unread()).count();
        assert!(waiting > 20, "{waiting} still wait");
        for reader in &mut readers {
            while reader.message().await["id"] != 3 {}
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn under_memory_pressure_slow_consumers_are_refused_large_replies() {
    let mut config = config();
    config.memory = MemoryBudget::new(64 << 20);
    let memory = config.memory.clone();
    run(config, async |harness| {
        let (mut slow, mut healthy) =
            (with_history(&harness, "slow").await, with_history(&harness, "good").await);
        slow.send(history(3)).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
        let mut others = memory.unsent_tracker();
        others.add(9 << 20);
        slow.send(history(4)).await;
        assert_eq!(healthy.request(history(3)).await["history"]["offset"], 8);
        while slow.message().await["id"] != 3 {}
        let refused = slow.message().await;
        assert_eq!((&refused["id"], &refused["error"]["code"]), (&json!(4), &json!(507)));
        drop(others);
        assert_eq!(slow.request(history(5)).await["history"]["offset"], 8);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn under_memory_pressure_clients_with_the_largest_backlog_are_closed() {
    let mut config = config();
    config.memory = MemoryBudget::new(64 << 20);
    let memory = config.memory.clone();
    run(config, async |harness| {
        let mut healthy = with_history(&harness, "good").await;
        let mut small_backlog = harness.connect("little").await;
        subscribe(&mut small_backlog, &["b"]).await;
        subscribe(&mut healthy, &["b"]).await;
        let mut large_backlog = with_history(&harness, "much").await;
        for n in 0..8 {
            publish(&harness, "b", n, &mut healthy).await;
        }
        for id in 3..5 {
            large_backlog.send(history(id)).await;
        }
        let mut others = memory.unsent_tracker();
        others.add((8 << 20) - 400_000);
        // Long enough to close clients with half a megabyte of backlog, but not those with less.
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(large_backlog.closed().await, 3008);
        drop(others);
        assert_eq!(read_all(&mut small_backlog).await.len(), 8);
        assert_eq!(harness.gateway.stats().closed_slow.get(), 1);
        assert_eq!(healthy.request(json!({"id": 5, "ping": {}})).await["id"], 5);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn operators_can_find_slow_consumers() {
    run(with_drop_policies(), async |harness| {
        let (mut slow, mut healthy) =
            (harness.connect("slow").await, harness.connect("good").await);
        subscribe(&mut slow, &["game:a"]).await;
        subscribe(&mut healthy, &["game:a"]).await;
        for n in 0..10 {
            publish(&harness, "game:a", n, &mut healthy).await;
        }
        let found = (harness.gateway.slow_consumer_search())().await.consumers;
        let users: Vec<&str> = found.iter().map(|consumer| &*consumer.user).collect();
        assert_eq!(users, ["slow"]);
        assert!(found[0].unread_bytes > PAYLOAD_BYTES as u64, "{found:?}");
    })
    .await;
}
