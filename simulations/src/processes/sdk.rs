//! A real SDK client: the unmodified npm `centrifuge` package in its own process. It subscribes to its channels,
//! publishes one message at a time, and records the same history as the virtual clients. The SDK reports the epoch of a
//! subscription, but not that of each publication.
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{Position, StreamEpoch};
use rand::Rng;
use rand::rngs::StdRng;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::harness::client::Activity;
use crate::harness::history::{self, Observation};
use crate::harness::trace::Trace;

/// The script that runs one SDK connection, controlled by JSON lines. The end-to-end tests use it, too.
const DRIVER: &str = include_str!("../../../tests/e2e/js/driver.js");

/// The parameters of a real SDK client.
pub(super) struct SdkClient {
    pub(super) number: history::ClientId,
    pub(super) channels: Vec<Channel>,
    /// The mean interval between publications.
    pub(super) publish_interval: Duration,
    pub(super) activity: watch::Receiver<Activity>,
    pub(super) history: history::SharedHistory,
    pub(super) trace: Trace,
    pub(super) rng: StdRng,
}

/// A command that is waiting for its reply.
enum PendingCommand {
    Connect,
    Subscribe(Channel),
    Publish(u64),
    Presence(Channel),
}

/// A reply or, without an id, an event.
#[derive(Deserialize)]
struct DriverMessage {
    id: Option<u64>,
    #[serde(default)]
    result: Value,
    error: Option<Value>,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    channel: String,
    #[serde(default)]
    data: Value,
    #[serde(default)]
    offset: Option<u64>,
    #[serde(default)]
    epoch: Option<String>,
    #[serde(default)]
    was_recovering: bool,
    #[serde(default)]
    recovered: bool,
}

/// The SDK's process.
struct Driver {
    _process: Child,
    stdin: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Driver {
    fn start(modules: &Path) -> anyhow::Result<Self> {
        ensure!(
            modules.join("node_modules/centrifuge").is_dir(),
            "npm centrifuge isn't in {}; install it: .ci/test setup",
            modules.display()
        );
        let driver = modules.join("driver.js");
        std::fs::write(&driver, DRIVER)?;
        let mut process = Command::new("node")
            .arg(driver)
            .args(["centrifuge", "websocket"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .context("failed to start node (from nodejs)")?;
        let stdin = process.stdin.take().context("the SDK process has no stdin pipe")?;
        let stdout = process.stdout.take().context("the SDK process has no stdout pipe")?;
        Ok(Self { _process: process, stdin, lines: BufReader::new(stdout).lines() })
    }
}

/// The state of a running [`SdkClient`].
struct Session {
    sdk: SdkClient,
    driver: Driver,
    last_command_id: u64,
    pending: BTreeMap<u64, PendingCommand>,
    positions: BTreeMap<Channel, Position>,
    publish_at: Instant,
    publishing: bool,
    /// How many publications have failed. The history uses it as the connection number: between two failures, each
    /// publication was acknowledged before the next was sent.
    failed_publications: u32,
    /// The number of the last query round that this client has handled.
    last_query_round: u64,
}

impl SdkClient {
    /// Runs until the task is dropped. Returns only on a fatal error.
    pub(super) async fn run(self, modules: &Path, url: &str) -> anyhow::Result<()> {
        let mut session = Session {
            driver: Driver::start(modules)?,
            last_command_id: 0,
            pending: BTreeMap::new(),
            positions: BTreeMap::new(),
            publish_at: Instant::now(),
            publishing: false,
            failed_publications: 0,
            last_query_round: 0,
            sdk: self,
        };
        let connect = json!({ "do": "connect", "url": url, "token": "", "tokens": [] });
        session.send_command(PendingCommand::Connect, connect).await?;
        for channel in session.sdk.channels.clone() {
            let subscribe =
                json!({ "do": "subscribe", "channel": channel.as_str(), "options": {} });
            session.send_command(PendingCommand::Subscribe(channel), subscribe).await?;
        }
        loop {
            // Reading lines is cancel-safe.
            tokio::select! {
                line = session.driver.lines.next_line() => {
                    let line = line?.context("the SDK process exited")?;
                    let message = serde_json::from_str(&line).with_context(|| line.clone())?;
                    session.handle_message(message).with_context(|| line)?;
                }
                () = sleep_until(session.publish_at) => session.tick().await?,
            }
        }
    }
}

impl Session {
    async fn send_command(
        &mut self,
        pending: PendingCommand,
        mut command: Value,
    ) -> anyhow::Result<()> {
        self.last_command_id += 1;
        command["id"] = json!(self.last_command_id);
        self.pending.insert(self.last_command_id, pending);
        let line = format!("{command}\n");
        self.driver.stdin.write_all(line.as_bytes()).await.context("the SDK process exited")
    }

    async fn tick(&mut self) -> anyhow::Result<()> {
        let interval = self.sdk.publish_interval.as_millis() as u64;
        let delay = self.sdk.rng.random_range(interval / 2..=interval * 3 / 2);
        self.publish_at = Instant::now() + Duration::from_millis(delay.max(1));
        let activity = *self.sdk.activity.borrow();
        match activity {
            Activity::Publish if !self.publishing && !self.positions.is_empty() => {
                self.publish().await
            }
            Activity::Query(number) if number != self.last_query_round => {
                self.last_query_round = number;
                for channel in self.sdk.channels.clone() {
                    let presence = json!({ "do": "presence", "channel": channel.as_str() });
                    self.send_command(PendingCommand::Presence(channel), presence).await?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    async fn publish(&mut self) -> anyhow::Result<()> {
        self.publishing = true;
        let choice = self.sdk.rng.random_range(0..self.sdk.channels.len());
        let channel = self.sdk.channels[choice].clone();
        let SdkClient { number, history, .. } = &self.sdk;
        let number =
            history.borrow_mut().record_send(*number, self.failed_publications, channel.clone());
        let publish = json!({ "do": "publish", "channel": channel.as_str(), "data": number });
        self.send_command(PendingCommand::Publish(number), publish).await
    }

    fn handle_message(&mut self, message: DriverMessage) -> anyhow::Result<()> {
        if let Some(id) = message.id {
            let pending = self.pending.remove(&id).context("a reply to an unknown command")?;
            return self.handle_reply(pending, message);
        }
        match message.kind.as_str() {
            "connected" => self.sdk.history.borrow_mut().connections += 1,
            "subscribed" => self.handle_subscribed(message)?,
            "publication" => self.handle_publication(message)?,
            "disconnected" | "unsubscribed" => {
                anyhow::bail!("the SDK disconnected or unsubscribed permanently")
            }
            _ => {}
        }
        Ok(())
    }

    fn handle_reply(
        &mut self,
        pending: PendingCommand,
        message: DriverMessage,
    ) -> anyhow::Result<()> {
        let (number, failure) = (self.sdk.number, message.error);
        match (pending, failure) {
            (PendingCommand::Publish(publication), None) => {
                self.publishing = false;
                self.sdk.trace.log_verbose(format_args!("publication {publication} acknowledged"));
                self.sdk.history.borrow_mut().record_ack(publication);
            }
            (PendingCommand::Publish(publication), Some(error)) => {
                self.publishing = false;
                self.failed_publications += 1;
                self.sdk.trace.log(format_args!("publication {publication}: SDK error {error}"));
            }
            (PendingCommand::Presence(channel), None) => {
                let presence: BTreeMap<String, String> = serde_json::from_value(message.result)?;
                let mut users: Vec<String> = presence.into_values().collect();
                users.sort_unstable();
                self.sdk.history.borrow_mut().presence.insert((number, channel), users);
            }
            // The next query round retries.
            (PendingCommand::Presence(_), Some(_)) => {}
            (PendingCommand::Connect | PendingCommand::Subscribe(_), None) => {}
            (PendingCommand::Connect, Some(error)) => {
                anyhow::bail!("the SDK failed to connect: {error}")
            }
            (PendingCommand::Subscribe(channel), Some(error)) => {
                anyhow::bail!("the SDK failed to subscribe to {channel}: {error}")
            }
        }
        Ok(())
    }

    fn handle_subscribed(&mut self, message: DriverMessage) -> anyhow::Result<()> {
        let channel = Channel::parse(&message.channel)?;
        let epoch: StreamEpoch = message.epoch.context("no epoch")?.parse()?;
        let position = Position { epoch, offset: message.offset.context("no offset")? };
        let mut history = self.sdk.history.borrow_mut();
        let observation = match (message.was_recovering, message.recovered) {
            (true, true) => {
                history.resumed += 1;
                Observation::Resumed(position)
            }
            (gap, _) => {
                Observation::Started { position, at_ms: crate::harness::clock::now_ms(), gap }
            }
        };
        self.sdk.trace.log(format_args!("SDK {} in {channel}: {observation:?}", self.sdk.number));
        history.observe(self.sdk.number, &channel, observation);
        self.positions.insert(channel, position);
        Ok(())
    }

    fn handle_publication(&mut self, message: DriverMessage) -> anyhow::Result<()> {
        let channel = Channel::parse(&message.channel)?;
        let data = message.data.as_u64().context("a publication that isn't a number")?;
        let position = self
            .positions
            .get_mut(&channel)
            .context("a publication arrived before the subscription")?;
        position.offset = message.offset.context("no offset")?;
        let observation = Observation::Publication(*position, data);
        self.sdk.history.borrow_mut().observe(self.sdk.number, &channel, observation);
        Ok(())
    }
}
