//! A client of one node. It runs one operation at a time, and records each.
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use orbweb_redis::resp::Resp;
use rand::Rng as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::commands;
use super::recorder::Recorder;
use crate::harness::setup::node_name;
use crate::value_clients::observer::now_us;
use crate::value_clients::redis::{Dialer, RedisClient};
use simulator::linearizable::{Completion, Operation};

/// The maximum delay between operations. All these clients together cause about as much load as the publishers.
const DELAY_MS_MAX: u64 = 600;
/// Longer than the 4.5 s after which a node itself reports an unknown outcome.
const REPLY_TIMEOUT: Duration = Duration::from_secs(6);
/// The timeout for connecting and authenticating.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node may fail to answer a read after all nodes have agreed.
pub(super) const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before such a read is retried.
pub(super) const FINAL_READ_BACKOFF: Duration = Duration::from_millis(200);

/// A connection to a node that is replaced after a failure.
pub(super) struct NodeConnection {
    pub(super) node: usize,
    dialer: Dialer,
    client: Option<RedisClient>,
}

impl NodeConnection {
    pub(super) fn new(node: usize, dialer: Dialer) -> Self {
        Self { node, dialer, client: None }
    }

    /// Connects, unless the connection is still open.
    pub(super) async fn open(&mut self) -> anyhow::Result<()> {
        if self.client.is_none() {
            self.client = Some(
                timeout(CONNECT_TIMEOUT, RedisClient::connect((self.dialer)(self.node))).await??,
            );
        }
        Ok(())
    }

    /// Runs commands in a database. Unless all replies arrive, it closes the connection and returns `None`.
    pub(super) async fn call(&mut self, database: u8, commands: &[String]) -> Option<Vec<Resp>> {
        let mut client = self.client.take().expect("the caller has opened the connection");
        let commands = [&[format!("SELECT {database}")], commands].concat();
        let mut replies = timeout(REPLY_TIMEOUT, client.call(&commands)).await.ok()?.ok()?;
        self.client = Some(client);
        (replies.remove(0) == Resp::OK).then_some(replies)
    }
}

/// A client that runs operations on values against one node.
pub(super) struct ValueClient {
    pub(super) connection: NodeConnection,
    /// The histories take turns among these.
    pub(super) databases: Range<u8>,
    pub(super) recorder: Rc<RefCell<Recorder>>,
}

impl ValueClient {
    /// Runs the workload of a series until it is stopped.
    pub(super) async fn run(
        mut self,
        series: usize,
        mut rng: StdRng,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        loop {
            let delay = Duration::from_millis(rng.random_range(0..=DELAY_MS_MAX));
            if stop.run_until_cancelled(sleep(delay)).await.is_none() {
                return Ok(());
            }
            if self.connection.open().await.is_ok() {
                let (history, workload) = self.recorder.borrow_mut().current(series);
                self.invoke(history, workload.generate(&mut rng)).await?;
            }
        }
    }

    /// Reads the keys of each history of the round. Fails if the node doesn't answer.
    pub(super) async fn read_all(mut self) -> anyhow::Result<()> {
        let (histories, node) =
            (self.recorder.borrow().histories(), node_name(self.connection.node));
        for (history, workload) in histories {
            let deadline = Instant::now() + FINAL_READ_TIMEOUT;
            loop {
                self.connection
                    .open()
                    .await
                    .with_context(|| format!("the Redis port of {node}"))?;
                if self.invoke(history, workload.read()).await? {
                    break;
                }
                ensure!(
                    Instant::now() < deadline,
                    "I8: all nodes agree, but {node} answered no read of {{h{history}}} for {FINAL_READ_TIMEOUT:?}"
                );
                sleep(FINAL_READ_BACKOFF).await;
            }
        }
        Ok(())
    }

    /// Runs and records an operation. Returns whether it was acknowledged.
    async fn invoke(&mut self, history: usize, operation: Operation) -> anyhow::Result<bool> {
        let (node, commands) = (self.connection.node, commands::encode(history, &operation));
        let call = self.recorder.borrow_mut().invoke(history, node, now_us(), operation.clone());
        let database = self.databases.start + (history % self.databases.len()) as u8;
        let completion = match self.connection.call(database, &commands).await {
            Some(replies) => commands::decode(&operation, &replies, now_us())
                .with_context(|| format!("{commands:?} at {}", node_name(node)))?,
            None => Completion::Unknown,
        };
        let is_acknowledged = matches!(completion, Completion::Ok(..));
        self.recorder.borrow_mut().complete(history, call, completion);
        Ok(is_acknowledged)
    }
}
