//! A client of one node. It runs one operation at a time, and records each.
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::Rng as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::commands;
use super::recorder::Recorder;
use crate::checkers::linearizable::{Completion, Operation};
use crate::harness::setup::node_name;
use crate::processes::observer::{FaultObserver, now_us};
use crate::processes::redis::RedisClient;

/// The maximum delay between operations. All these clients together cause about as much load as the publishers.
const DELAY_MS_MAX: u64 = 600;
/// Longer than the 4.5 s after which a node itself reports an unknown outcome.
const REPLY_TIMEOUT: Duration = Duration::from_secs(6);
/// The timeout for connecting and authenticating.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node may fail to answer a read after all nodes have agreed.
const FINAL_READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay before such a read is retried.
const FINAL_READ_BACKOFF: Duration = Duration::from_millis(200);

/// A client that runs operations on values against one node.
pub(super) struct ValueClient {
    node: usize,
    connection: Option<RedisClient>,
    recorder: Rc<RefCell<Recorder>>,
    observer: Rc<RefCell<FaultObserver>>,
}

impl ValueClient {
    pub(super) fn new(
        node: usize,
        recorder: Rc<RefCell<Recorder>>,
        observer: Rc<RefCell<FaultObserver>>,
    ) -> Self {
        Self { node, connection: None, recorder, observer }
    }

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
            let Ok(connection) = self.connect().await else { continue };
            let (history, workload) = self.recorder.borrow_mut().current(series);
            self.invoke(connection, history, workload.generate(&mut rng)).await?;
        }
    }

    /// Reads the keys of each history of the round. Fails if the node doesn't answer.
    pub(super) async fn read_all(mut self) -> anyhow::Result<()> {
        let (histories, node) = (self.recorder.borrow().histories(), node_name(self.node));
        for (history, workload) in histories {
            let deadline = Instant::now() + FINAL_READ_TIMEOUT;
            loop {
                let connection = self.connect().await;
                let connection = connection.with_context(|| format!("the Redis port of {node}"))?;
                if self.invoke(connection, history, workload.read()).await? {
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

    /// The open connection, or a new one.
    async fn connect(&mut self) -> anyhow::Result<RedisClient> {
        match self.connection.take() {
            Some(connection) => Ok(connection),
            None => timeout(CONNECT_TIMEOUT, RedisClient::connect(self.node)).await?,
        }
    }

    /// Runs and records an operation. Returns whether it was acknowledged. Keeps the connection only if all replies
    /// arrived.
    async fn invoke(
        &mut self,
        mut connection: RedisClient,
        history: usize,
        operation: Operation,
    ) -> anyhow::Result<bool> {
        let commands = commands::encode(history, &operation);
        let call =
            self.recorder.borrow_mut().invoke(history, self.node, now_us(), operation.clone());
        let completion = match timeout(REPLY_TIMEOUT, connection.call(&commands)).await {
            Ok(Ok(replies)) => {
                self.connection = Some(connection);
                commands::decode(&operation, &replies, now_us())
                    .with_context(|| format!("{commands:?} at {}", node_name(self.node)))?
            }
            Ok(Err(_)) | Err(_) => Completion::Unknown,
        };
        let is_acknowledged = matches!(completion, Completion::Ok(..));
        if is_acknowledged {
            self.observer.borrow_mut().observe_ack(self.node);
        }
        self.recorder.borrow_mut().complete(history, call, completion);
        Ok(is_acknowledged)
    }
}
