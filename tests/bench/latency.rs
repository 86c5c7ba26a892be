//! Measures publish → deliver and publish → acknowledge latency across two running nodes. `tests/bench/measure` runs it
//! as `latency PUBLISH_URL SUBSCRIBE_URL CHANNEL RATE SECONDS`. It uses three threads and blocking sockets, to keep the
//! client's overhead small. It prints one JSON object.
//!
//! `PUBLISH_TOKEN` and `SUBSCRIBE_TOKEN` provide the tokens. Latency counts from a message's scheduled send time, which
//! avoids coordinated omission when the publisher stalls.
#![expect(clippy::print_stdout, reason = "it prints its result")]

use std::net::TcpStream;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};
use tungstenite::protocol::Role;
use tungstenite::{Message, WebSocket};

/// Messages sent before the measurement, so that caches and connections are warm.
const WARM_UP: u64 = 500;
/// How long the last deliveries may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [publish_url, subscribe_url, channel, rate, seconds] = &arguments[..] else {
        bail!("usage: latency PUBLISH_URL SUBSCRIBE_URL CHANNEL RATE SECONDS");
    };
    let rate: u64 = rate.parse().context("RATE: messages per second")?;
    let seconds: u64 = seconds.parse().context("SECONDS: a whole number")?;
    ensure!(rate > 0 && seconds > 0, "RATE and SECONDS must be above 0");
    let total = WARM_UP + rate * seconds;

    let mut subscriber = Client::connect(subscribe_url, "SUBSCRIBE_TOKEN")?;
    subscriber.call(&json!({"subscribe": {"channel": channel}}))?;
    let mut publisher = Client::connect(publish_url, "PUBLISH_TOKEN")?;
    publisher.call(&json!({"subscribe": {"channel": channel}}))?;

    let start = Instant::now() + Duration::from_millis(100);
    let interval = Duration::from_secs(1) / u32::try_from(rate).context("RATE is too high")?;
    let due = move |number: u64| start + interval * u32::try_from(number).unwrap_or(u32::MAX);

    let replies = publisher.reader()?;
    let first_id = publisher.id + 1;
    let (acks_tx, acks) = mpsc::channel();
    let (deliveries_tx, deliveries) = mpsc::channel();
    std::thread::spawn(move || acks_tx.send(receive_acks(replies, first_id, total, due)));
    std::thread::spawn(move || deliveries_tx.send(receive(subscriber, total, due)));

    let mut send_lag = Vec::new();
    for number in 0..total {
        std::thread::sleep(due(number).saturating_duration_since(Instant::now()));
        send_lag.push(due(number).elapsed());
        publisher.publish(channel, number)?;
    }
    let timeout = DRAIN_TIMEOUT + interval * 2;
    let acks =
        acks.recv_timeout(timeout).context("publishes were not all acknowledged in time")??;
    let latencies = deliveries.recv_timeout(timeout).context("deliveries are missing")??;
    let first_measured = usize::try_from(WARM_UP)?;
    println!(
        "{}",
        json!({
            "rate": rate,
            "sent": latencies.len(),
            "messages": latencies.len() - first_measured,
            "deliver_us": quantiles(&latencies[first_measured..]),
            "acknowledge_us": quantiles(&acks[first_measured..]),
            "publisher_late_us": quantiles(&send_lag[first_measured..]),
        })
    );
    Ok(())
}

/// A minimal WebSocket client for the client protocol.
struct Client {
    socket: WebSocket<TcpStream>,
    id: u64,
}

impl Client {
    fn connect(url: &str, token_variable: &str) -> Result<Self> {
        let address = url.strip_prefix("ws://").and_then(|rest| rest.split('/').next());
        let stream = TcpStream::connect(address.context("the URL must begin with ws://")?)?;
        stream.set_nodelay(true)?;
        let (socket, _) = tungstenite::client(url, stream).context("the WebSocket handshake")?;
        let mut client = Self { socket, id: 0 };
        let token = std::env::var(token_variable).unwrap_or_default();
        client.call(&json!({"connect": {"token": token}}))?;
        Ok(client)
    }

    /// Sends a command and waits for its reply. Discards the messages before it.
    fn call(&mut self, command: &Value) -> Result<()> {
        self.id += 1;
        let mut command = command.clone();
        command["id"] = self.id.into();
        self.socket.send(Message::text(command.to_string()))?;
        loop {
            for line in self.socket.read()?.to_text()?.lines() {
                let reply: Value = serde_json::from_str(line)?;
                if reply["id"] == self.id {
                    ensure!(reply.get("error").is_none(), "{command} failed: {reply}");
                    return Ok(());
                }
            }
        }
    }

    fn publish(&mut self, channel: &str, number: u64) -> Result<()> {
        self.id += 1;
        let id = self.id;
        // 100 bytes, the size of a short chat message.
        let frame = format!(
            r#"{{"id":{id},"publish":{{"channel":"{channel}","data":{{"n":{number},"text":"{:x<80}"}}}}}}"#,
            ""
        );
        Ok(self.socket.send(Message::text(frame))?)
    }

    /// A second handle that reads while this one writes.
    fn reader(&self) -> Result<WebSocket<TcpStream>> {
        Ok(WebSocket::from_raw_socket(self.socket.get_ref().try_clone()?, Role::Client, None))
    }
}

/// Reads replies and pushes until `on_message` returns true, and responds to pings. `on_message` also gets the frame's
/// arrival time.
fn read_messages(
    socket: &mut WebSocket<TcpStream>,
    mut on_message: impl FnMut(Instant, &Value) -> Result<bool>,
) -> Result<()> {
    loop {
        let frame = socket.read()?;
        let received_at = Instant::now();
        for line in frame.to_text()?.lines() {
            if line == "{}" {
                socket.send(Message::text("{}"))?;
            } else if on_message(received_at, &serde_json::from_str(line)?)? {
                return Ok(());
            }
        }
    }
}

/// Waits until every publish is acknowledged without an error. Returns each latency, from the scheduled send time.
fn receive_acks(
    mut socket: WebSocket<TcpStream>,
    first_id: u64,
    total: u64,
    due: impl Fn(u64) -> Instant,
) -> Result<Vec<Duration>> {
    let mut latencies = vec![Duration::ZERO; usize::try_from(total)?];
    let mut acknowledged = 0;
    read_messages(&mut socket, |received_at, message| {
        ensure!(message.get("error").is_none(), "a publish failed: {message}");
        let Some(id) = message["id"].as_u64() else { return Ok(false) };
        let number = id.checked_sub(first_id).context("a reply matches no publish")?;
        let latency =
            latencies.get_mut(usize::try_from(number)?).context("a reply has an unknown ID")?;
        *latency = received_at.saturating_duration_since(due(number));
        acknowledged += 1;
        Ok(acknowledged == total)
    })?;
    Ok(latencies)
}

/// Receives all messages, in order and once each. Returns each latency, from the scheduled send time.
fn receive(mut client: Client, total: u64, due: impl Fn(u64) -> Instant) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    read_messages(&mut client.socket, |received_at, message| {
        let Some(number) = message["push"]["pub"]["data"]["n"].as_u64() else { return Ok(false) };
        let expected = latencies.len() as u64;
        ensure!(number == expected, "received message {number}, expected {expected}");
        latencies.push(received_at.saturating_duration_since(due(number)));
        Ok(number + 1 == total)
    })?;
    Ok(latencies)
}

fn quantiles(sample: &[Duration]) -> Value {
    let mut micros: Vec<u128> = sample.iter().map(Duration::as_micros).collect();
    micros.sort_unstable();
    let at = |per_mille: usize| micros[(micros.len() - 1) * per_mille / 1000];
    json!({"p50": at(500), "p90": at(900), "p99": at(990), "p999": at(999), "max": at(1000)})
}
