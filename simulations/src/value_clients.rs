//! Checks I18 with whole nodes and with real processes: clients of all nodes use values through the Redis port, and
//! their histories must be linearizable. Each round uses new keys.
//!
//! In reading order: `workload` generates operations, `commands` encodes them, and `client` sends them through `redis`.
//! `recorder` stores and checks the histories. `transactions` has further clients, whose scripts and transactions use
//! keys without a common hash tag. The `observer` decides which losses the histories may show.
mod client;
mod commands;
mod observer;
mod recorder;
mod redis;
#[cfg(test)]
mod tests;
mod transactions;
mod workload;

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::harness::setup::Setup;
use client::{NodeConnection, ValueClient};
pub(crate) use observer::{FaultObserver, now_us};
use recorder::Recorder;
pub(crate) use recorder::ValueCounts;
pub(crate) use redis::{Dialer, Dialing, Stream};
use transactions::{TransactionClient, TransactionHistory};
use workload::Workload;

/// The databases that have a history of transactions in each round.
const TRANSACTION_DATABASES: Range<u8> = 0..3;

/// How much the clients do, and where.
pub(crate) struct ValueLoad {
    /// How many histories of each workload are written concurrently.
    pub(crate) series_per_workload: usize,
    /// The databases of these histories. They may be sharded, because each history has one hash tag.
    pub(crate) series_databases: Range<u8>,
    /// The time between two transactions of a client.
    pub(crate) transaction_interval_ms: u64,
}

/// The clients that operate on values, and their histories in the current round.
pub(crate) struct ValueTester {
    pub(crate) observer: Rc<RefCell<FaultObserver>>,
    recorder: Rc<RefCell<Recorder>>,
    transactions: Vec<Rc<RefCell<TransactionHistory>>>,
    load: ValueLoad,
    dialer: Dialer,
    nodes: usize,
    clients: JoinSet<anyhow::Result<()>>,
    stop: CancellationToken,
    rng: StdRng,
}

impl ValueTester {
    pub(crate) fn new(setup: &Setup, seed: u64, load: ValueLoad, dialer: Dialer) -> Self {
        Self {
            observer: Rc::new(RefCell::new(FaultObserver::new(setup))),
            recorder: Rc::default(),
            transactions: Vec::new(),
            load,
            dialer,
            nodes: setup.nodes,
            clients: JoinSet::new(),
            stop: CancellationToken::new(),
            rng: StdRng::seed_from_u64(seed ^ 0x7a1e5),
        }
    }

    /// Starts one client for each node and series, so that an unresponsive slot doesn't block the others.
    pub(crate) fn start_clients(&mut self) {
        self.stop = CancellationToken::new();
        for workload in Workload::ALL.repeat(self.load.series_per_workload) {
            let series = self.recorder.borrow_mut().add_series(workload);
            for node in 0..self.nodes {
                let rng = StdRng::seed_from_u64(self.rng.random());
                self.clients.spawn_local(self.client(node).run(series, rng, self.stop.clone()));
            }
        }
        self.transactions.clear();
        for database in TRANSACTION_DATABASES {
            let history = Rc::new(RefCell::new(TransactionHistory::new(database, &mut self.rng)));
            for node in 0..self.nodes {
                let rng = StdRng::seed_from_u64(self.rng.random());
                let client = self.transaction_client(node, &history);
                self.clients.spawn_local(client.run(
                    self.load.transaction_interval_ms,
                    rng,
                    self.stop.clone(),
                ));
            }
            self.transactions.push(history);
        }
    }

    /// Stops the clients, and waits until each has finished its last operation.
    pub(crate) async fn stop_clients(&mut self) -> anyhow::Result<()> {
        self.stop.cancel();
        while let Some(result) = self.clients.join_next().await {
            result??;
        }
        Ok(())
    }

    /// Reads all keys of the round on each node, to expose lost writes. Then checks and clears the histories. All nodes
    /// must be ready.
    pub(crate) async fn check_round(&self) -> anyhow::Result<ValueCounts> {
        let reads = self.read_all().await;
        let mut counts = self.recorder.borrow_mut().check_round(&self.observer.borrow())?;
        for history in &self.transactions {
            counts.add(&history.borrow().check(&self.observer.borrow())?);
        }
        self.observer.borrow_mut().reset();
        reads.map(|()| counts)
    }

    async fn read_all(&self) -> anyhow::Result<()> {
        for node in 0..self.nodes {
            self.client(node).read_all().await?;
            for history in &self.transactions {
                self.transaction_client(node, history).read_all().await?;
            }
        }
        Ok(())
    }

    fn transaction_client(
        &self,
        node: usize,
        history: &Rc<RefCell<TransactionHistory>>,
    ) -> TransactionClient {
        let history = history.clone();
        TransactionClient { connection: NodeConnection::new(node, self.dialer.clone()), history }
    }

    fn client(&self, node: usize) -> ValueClient {
        ValueClient {
            connection: NodeConnection::new(node, self.dialer.clone()),
            databases: self.load.series_databases.clone(),
            recorder: self.recorder.clone(),
        }
    }
}
