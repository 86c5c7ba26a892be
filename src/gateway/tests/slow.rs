//! Clients that read too slowly or not at all: what they get, what they cost, and that others don't notice.
use std::time::Duration;

use serde_json::{Value, json};

use super::rig::{Client, Rig, config, run};
use crate::config::channels::{Namespace, SlowReader};
use crate::gateway::{ANSWER_BYTES_MAX, GatewayConfig, HISTORY_BYTES_MAX};
use crate::memory::{Memory, MemoryPart};

/// Bytes of a publication in these tests. A socket of the rig holds four.
const BYTES: usize = 60_000;

/// A configuration with plain channels, and with namespaces that drop publications: `game:` the oldest,
/// `board:` all but the latest.
fn dropping() -> GatewayConfig {
    let mut config = config();
    for (name, slow_reader) in [("game", SlowReader::DropOldest), ("board", SlowReader::Latest)] {
        let namespace = Namespace { slow_reader, ..config.channels.plain.clone() };
        config.channels.namespaces.insert(name.to_owned(), namespace);
    }
    config
}

/// Publishes a number, and waits until `reader` has it.
async fn publish(rig: &Rig, channel: &str, number: usize, reader: &mut Client) {
    let data: &'static str = format!("\"{number} {}\"", "x".repeat(BYTES)).leak();
    rig.core.publish(channel, data, channel.starts_with("chat:"));
    assert_eq!(numbered(&reader.message().await), Some((channel.to_owned(), number)));
}

/// Channel and number of a publication.
fn numbered(message: &Value) -> Option<(String, usize)> {
    let data = message["push"]["pub"]["data"].as_str()?;
    let number = data.split(' ').next()?.parse().ok()?;
    Some((message["push"]["channel"].as_str()?.to_owned(), number))
}

async fn subscribe(client: &mut Client, channels: &[&str]) {
    for (id, channel) in (100..).zip(channels) {
        let reply = client.ask(json!({"id": id, "subscribe": {"channel": channel}})).await;
        assert!(reply["error"].is_null(), "{reply}");
    }
}

/// All messages up to the answer to a ping.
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
    run(dropping(), async |rig| {
        let (mut slow, mut good) = (rig.connect("slow").await, rig.connect("good").await);
        subscribe(&mut slow, &["game:a", "seen:b"]).await;
        slow.message().await;
        subscribe(&mut good, &["game:a"]).await;
        let mut joined = Vec::new();
        for n in 0..60 {
            publish(&rig, "game:a", n, &mut good).await;
            if n % 10 == 0 {
                let mut other = rig.connect(&format!("u{n}")).await;
                subscribe(&mut other, &["seen:b"]).await;
                joined.push(other);
            }
        }
        let messages = read_all(&mut slow).await;
        let joins = messages.iter().filter(|message| !message["push"]["join"].is_null());
        assert_eq!(joins.count(), joined.len());
        let numbers: Vec<usize> = messages.iter().filter_map(numbered).map(|(_, n)| n).collect();
        assert!(numbers.is_sorted() && numbers[0] == 0 && numbers.ends_with(&[57, 58, 59]));
        // There is one gap: everything sent before it stays, and everything behind it is newer.
        let gaps = numbers.windows(2).filter(|pair| pair[1] != pair[0] + 1).count();
        assert_eq!(gaps, 1, "{numbers:?}");
        let stats = rig.gateway.stats();
        assert_eq!(stats.dropped_oldest.get() as usize, 60 - numbers.len());
        assert_eq!(stats.closed_slow.get(), 0);
        publish(&rig, "game:a", 60, &mut good).await;
        assert_eq!(slow.message().await["push"]["channel"], "game:a", "it is subscribed still");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn only_the_latest_publication_of_each_channel_waits() {
    run(dropping(), async |rig| {
        let (mut slow, mut good) = (rig.connect("slow").await, rig.connect("good").await);
        for client in [&mut slow, &mut good] {
            subscribe(client, &["board:a", "board:b", "c"]).await;
        }
        for n in 0..40 {
            publish(&rig, ["board:a", "board:b"][n % 2], n, &mut good).await;
            if n % 10 == 0 {
                publish(&rig, "c", n, &mut good).await;
            }
        }
        let numbers: Vec<_> = read_all(&mut slow).await.iter().filter_map(numbered).collect();
        let of = |channel: &str| -> Vec<usize> {
            numbers.iter().filter(|(name, _)| name == channel).map(|&(_, n)| n).collect()
        };
        assert_eq!(of("c"), [0, 10, 20, 30], "its publications are kept");
        // The socket took some whole and one in part. Of the others, only the latest is left.
        let (a, b) = (of("board:a"), of("board:b"));
        assert!(a.len() + b.len() <= 7, "{numbers:?}");
        assert_eq!((a.last(), b.last()), (Some(&38), Some(&39)));
        let dropped = rig.gateway.stats().dropped_replaced.get() as usize;
        assert_eq!(dropped, 40 - a.len() - b.len());
    })
    .await;
}

/// A client that is subscribed to `chat:a`, which has a history as long as one answer may be.
async fn with_history(rig: &Rig, user: &str) -> Client {
    let mut client = rig.connect(user).await;
    subscribe(&mut client, &["chat:a"]).await;
    for n in rig.core.published("chat:a")..HISTORY_BYTES_MAX / BYTES {
        publish(rig, "chat:a", n, &mut client).await;
    }
    client
}

fn history(id: usize) -> Value {
    json!({"id": id, "history": {"channel": "chat:a", "limit": -1}})
}

#[tokio::test(start_paused = true)]
async fn messages_that_come_in_part_count_as_memory() {
    let mut config = config();
    config.memory = Memory::new(1 << 30);
    let memory = config.memory.clone();
    run(config, async |rig| {
        let mut clients = Vec::new();
        for n in 0..20 {
            let client = rig.connect(&format!("u{n}")).await;
            // One byte of the message is missing.
            client.write(&[0x81, 0xfe, 0xff, 0xff, 0, 0, 0, 0]).await;
            client.write(&[b' '; 65_534]).await;
            clients.push(client);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let counted = memory.used_by(MemoryPart::Messages);
        assert!(counted > 18 * 65_536, "{counted}");
        for client in &mut clients {
            client.write(b" ").await;
            assert_eq!(client.ask(json!({"id": 2, "ping": {}})).await["id"], 2);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let counted = memory.used_by(MemoryPart::Messages);
        assert!(counted < 2 * 65_536, "{counted}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn answers_that_are_not_read_cost_little_and_come_when_they_are() {
    let mut config = config();
    config.memory = Memory::new(1 << 40);
    let memory = config.memory.clone();
    run(config, async |rig| {
        let mut slow = with_history(&rig, "slow").await;
        let mut good = with_history(&rig, "good").await;
        for id in 1000..1060 {
            slow.send(history(id)).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let unsent = memory.used_by(MemoryPart::Unsent) as usize;
        assert!(unsent > 0 && unsent < 2 * ANSWER_BYTES_MAX, "{unsent} bytes wait");
        assert_eq!(good.ask(history(3)).await["history"]["offset"], 8);
        for id in 1000..1060 {
            assert_eq!(slow.message().await["id"], id);
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        let unsent = memory.used_by(MemoryPart::Unsent) as usize;
        assert!(
            unsent < ANSWER_BYTES_MAX / 8,
            "{unsent} bytes, which isn't only what meters round"
        );
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_client_is_not_heard_before_it_has_read_its_answers() {
    run(config(), async |rig| {
        let mut good = with_history(&rig, "good").await;
        for n in rig.core.published("chat:a")..40 {
            publish(&rig, "chat:a", n, &mut good).await;
        }
        let position = &good.ask(history(2)).await["history"];
        let mut slow = rig.connect("slow").await;
        subscribe(&mut slow, &["chat:b"]).await;
        let since = json!({
            "channel": "chat:a", "recover": true, "epoch": position["epoch"], "offset": 0});
        slow.send(json!({"id": 3, "subscribe": since})).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        slow.send(json!({"id": 4, "publish": {"channel": "chat:b", "data": 1}})).await;
        // Longer than a client may take for a pong.
        tokio::time::sleep(Duration::from_secs(35)).await;
        assert_eq!((rig.core.published("chat:b"), rig.gateway.stats().held_back.get()), (0, 1));
        let mut recovered = 0;
        loop {
            let message = slow.message().await;
            if message["id"] == 4 {
                break;
            }
            let with_answer = message["subscribe"]["publications"].as_array().map_or(0, Vec::len);
            recovered += with_answer + usize::from(message["push"]["channel"] == "chat:a");
        }
        assert_eq!(recovered, 40);
        assert_eq!(rig.core.published("chat:b"), 1);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(slow.ask(json!({"id": 5, "ping": {}})).await["id"], 5);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn long_answers_to_many_leave_turns_for_others() {
    run(config(), async |rig| {
        let mut readers = Vec::new();
        for n in 0..60 {
            readers.push(with_history(&rig, &format!("u{n}")).await);
        }
        let mut other = rig.connect("other").await;
        subscribe(&mut other, &["small"]).await;
        for reader in &readers {
            reader.send(history(3)).await;
        }
        while !readers.iter().any(Client::has_unread) {
            tokio::task::yield_now().await;
        }
        rig.core.publish("small", "1", false);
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
async fn a_node_without_memory_refuses_long_answers_to_those_that_do_not_read() {
    let mut config = config();
    config.memory = Memory::new(64 << 20);
    let memory = config.memory.clone();
    run(config, async |rig| {
        let (mut slow, mut good) =
            (with_history(&rig, "slow").await, with_history(&rig, "good").await);
        slow.send(history(3)).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
        let mut others = memory.unsent();
        others.add(9 << 20);
        slow.send(history(4)).await;
        assert_eq!(good.ask(history(3)).await["history"]["offset"], 8);
        while slow.message().await["id"] != 3 {}
        let refused = slow.message().await;
        assert_eq!((&refused["id"], &refused["error"]["code"]), (&json!(4), &json!(507)));
        drop(others);
        assert_eq!(slow.ask(history(5)).await["history"]["offset"], 8);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_without_memory_closes_those_for_which_the_most_waits() {
    let mut config = config();
    config.memory = Memory::new(64 << 20);
    let memory = config.memory.clone();
    run(config, async |rig| {
        let mut good = with_history(&rig, "good").await;
        let mut little = rig.connect("little").await;
        subscribe(&mut little, &["b"]).await;
        subscribe(&mut good, &["b"]).await;
        let mut much = with_history(&rig, "much").await;
        for n in 0..8 {
            publish(&rig, "b", n, &mut good).await;
        }
        for id in 3..5 {
            much.send(history(id)).await;
        }
        let mut others = memory.unsent();
        others.add((8 << 20) - 400_000);
        // Long enough to close clients for which half a megabyte waits, and too short for those with less.
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(much.closed().await, 3008);
        drop(others);
        assert_eq!(read_all(&mut little).await.len(), 8);
        assert_eq!(rig.gateway.stats().closed_slow.get(), 1);
        assert_eq!(good.ask(json!({"id": 5, "ping": {}})).await["id"], 5);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn people_find_the_client_that_has_much_to_read() {
    run(dropping(), async |rig| {
        let (mut slow, mut good) = (rig.connect("slow").await, rig.connect("good").await);
        subscribe(&mut slow, &["game:a"]).await;
        subscribe(&mut good, &["game:a"]).await;
        for n in 0..10 {
            publish(&rig, "game:a", n, &mut good).await;
        }
        let found = (rig.gateway.search())().await.laggards;
        let users: Vec<&str> = found.iter().map(|laggard| &*laggard.user).collect();
        assert_eq!(users, ["slow"]);
        assert!(found[0].unread_bytes > BYTES as u64, "{found:?}");
    })
    .await;
}
