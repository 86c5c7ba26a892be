//! Clients that run pipelines of random commands, scripts and transactions on lists with arbitrary names in one
//! database. Their history must be strictly serializable.
mod request;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rand::Rng as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::client::{FINAL_READ_BACKOFF, FINAL_READ_TIMEOUT, NodeConnection};
use super::recorder::ValueCounts;
use crate::checkers::serializable::{self, Element, Outcome, Step, Transaction};
use crate::harness::setup::node_name;
use crate::value_clients::observer::{FaultObserver, now_us};
use request::{Form, Request};

/// The lists of a history: few enough that concurrent transactions conflict.
const LISTS: usize = 12;
const STEPS_MAX: usize = 8;
/// Most pipelines are short, because the time of the check is quadratic in the number of transactions.
const PIPELINE_LENS: [usize; 6] = [1, 1, 1, 2, 3, 5];
/// Beginnings of key names: plain ones, some with hash tags, and those of queue libraries.
const PREFIXES: [&str; 8] = ["", "cart:", "订单:", "{a}", "{b}", "{}", "rq:", "shop_queues:"];

/// The transactions of one round in one database.
pub(super) struct TransactionHistory {
    database: u8,
    names: Vec<String>,
    transactions: Vec<Transaction>,
    /// The node and the form of each transaction.
    origins: Vec<(usize, Form)>,
    next_element: Element,
}

impl TransactionHistory {
    pub(super) fn new(database: u8, rng: &mut StdRng) -> Self {
        let name = |_| {
            format!("{}{:x}", PREFIXES[rng.random_range(0..PREFIXES.len())], rng.random::<u64>())
        };
        let names = (0..LISTS).map(name).collect();
        Self { database, names, transactions: Vec::new(), origins: Vec::new(), next_element: 0 }
    }

    /// Checks the part that the observer requires. Prints it if it fails.
    pub(super) fn check(&self, observer: &FaultObserver) -> anyhow::Result<ValueCounts> {
        let required = self.before(observer.serializable_until());
        let decision = serializable::check(&required);
        let title = format!("the transactions in database {}", self.database);
        if decision.is_err() {
            println!("{title}, in microseconds, on the lists {:?}:", self.names);
            for (index, (it, (node, form))) in required.iter().zip(&self.origins).enumerate() {
                println!("{index}: {form:?} at {}: {it:?}", node_name(*node));
            }
            println!("{observer:?}");
        }
        decision.context(title)?;
        Ok(ValueCounts::of_transactions(&self.transactions, &required))
    }

    /// The history up to `time`. Transactions with later responses become unknown.
    fn before(&self, time: u64) -> Vec<Transaction> {
        let invoked = self.transactions.iter().take_while(|it| it.invoked < time);
        let truncate = |it: &Transaction| match it.outcome {
            Outcome::Committed(returned, _) if returned >= time => {
                Transaction { outcome: Outcome::Unknown, ..it.clone() }
            }
            _ => it.clone(),
        };
        invoked.map(truncate).collect()
    }

    fn generate_pipeline(&mut self, rng: &mut StdRng) -> Vec<Request> {
        let len = PIPELINE_LENS[rng.random_range(0..PIPELINE_LENS.len())];
        let request = |_| match len > 1 && rng.random_bool(0.5) {
            true => self.generate(Form::Command, 1, rng),
            false => {
                let form = Form::ATOMIC[rng.random_range(0..Form::ATOMIC.len())];
                self.generate(form, rng.random_range(1..=STEPS_MAX.div_ceil(len)), rng)
            }
        };
        (0..len).map(request).collect()
    }

    fn generate(&mut self, form: Form, count: usize, rng: &mut StdRng) -> Request {
        let step = |_| {
            let list = rng.random_range(0..LISTS);
            self.next_element += 1;
            if rng.random_bool(0.6) {
                Step::Append(list, self.next_element)
            } else {
                Step::Read(list)
            }
        };
        let steps = (0..count).map(step).collect();
        Request { form, steps }
    }
}

/// A client of one node. It runs one pipeline at a time, and records each transaction.
pub(super) struct TransactionClient {
    pub(super) connection: NodeConnection,
    pub(super) history: Rc<RefCell<TransactionHistory>>,
}

impl TransactionClient {
    /// The clients of all nodes start a transaction at the same multiples of `interval_ms`. At a rate that five nodes
    /// on two cores can take, transactions with random delays would hardly ever overlap.
    pub(super) async fn run(
        mut self,
        interval_ms: u64,
        mut rng: StdRng,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        loop {
            let delay = Duration::from_millis(interval_ms - now_us() / 1_000 % interval_ms);
            if stop.run_until_cancelled(sleep(delay)).await.is_none() {
                return Ok(());
            }
            if self.connection.open().await.is_ok() {
                let pipeline = self.history.borrow_mut().generate_pipeline(&mut rng);
                self.invoke(&pipeline).await?;
            }
        }
    }

    /// Reads all lists. Fails if the node doesn't answer.
    pub(super) async fn read_all(mut self) -> anyhow::Result<()> {
        let request = Request { form: Form::Multi, steps: (0..LISTS).map(Step::Read).collect() };
        let (node, deadline) =
            (node_name(self.connection.node), Instant::now() + FINAL_READ_TIMEOUT);
        loop {
            self.connection.open().await.with_context(|| format!("the Redis port of {node}"))?;
            if self.invoke(std::slice::from_ref(&request)).await? {
                return Ok(());
            }
            ensure!(
                Instant::now() < deadline,
                "I8: all nodes agree, but {node} answered no transaction for {FINAL_READ_TIMEOUT:?}"
            );
            sleep(FINAL_READ_BACKOFF).await;
        }
    }

    /// Returns whether a transaction was acknowledged.
    async fn invoke(&mut self, pipeline: &[Request]) -> anyhow::Result<bool> {
        let node = self.connection.node;
        let first = self.history.borrow().transactions.len();
        let database = self.history.borrow().database;
        let mut encoded = Vec::new();
        for (pipeline_position, request) in pipeline.iter().enumerate() {
            let mut history = self.history.borrow_mut();
            history.transactions.push(Transaction {
                invoked: now_us(),
                pipeline_position,
                steps: request.steps.clone(),
                outcome: Outcome::Unknown,
            });
            history.origins.push((node, request.form));
            encoded.push(request.encode(&history.names));
        }

        let Some(mut all_replies) = self.connection.call(database, &encoded.concat()).await else {
            return Ok(false);
        };

        let mut is_acknowledged = false;
        for (index, (request, commands)) in (first..).zip(pipeline.iter().zip(encoded)) {
            let replies: Vec<_> = all_replies.drain(..commands.len()).collect();
            let outcome = (request.decode(&replies, now_us()))
                .with_context(|| format!("{commands:?} at {} got {replies:?}", node_name(node)))?;
            is_acknowledged |= matches!(outcome, Outcome::Committed(..));
            self.history.borrow_mut().transactions[index].outcome = outcome;
        }
        Ok(is_acknowledged)
    }
}
