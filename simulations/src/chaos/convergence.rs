//! Waits until all is well: every node is ready, all agree, and everything is delivered. Each wait has an
//! end, and what is still missing then is the failure.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep, sleep_until};

use super::processes::ProcessCluster;
use crate::checkers::{agreement, delivery, presence_queries};
use crate::cluster::client::Activity;
use crate::cluster::setup::node_name;

/// How long nodes may take to start and join, or to come back to the view. A node that has left the view
/// before within a minute must first be stable for up to a minute.
const START_TIMEOUT: Duration = Duration::from_secs(66);
/// Ten gossip intervals and 5 s: I8.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(6);
/// The age that a node's report of its slots can have.
const STATUS_LAG: Duration = Duration::from_millis(250);
/// How long it may take until everything has reached the clients. Their last attempt to connect or subscribe
/// may fail late and be repeated. A client leaves a silent connection only when a ping is missing.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, a publication is answered or stays unknown. SDKs wait for 5 s, and nodes give up what
/// they keep for a dead or moved owner after the same time.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(6);
/// How long presence may show a client that is gone: until the ping after its last sign of life is
/// unanswered. Also how long it may miss a client that is there.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long clients take to ask for presence and get the answer.
const QUERY_DELAY: Duration = Duration::from_millis(700);
/// The time between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl ProcessCluster {
    /// Waits until every running node says that it is ready for clients, and all agree.
    pub(super) async fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        for node in self.running() {
            while let Err(not_ready) = self.status_client.ready(node).await {
                self.check_alive().await?;
                let reason = format!("{} within {START_TIMEOUT:?}", node_name(node));
                ensure!(Instant::now() < deadline, "I8: {reason}: {not_ready:#}");
                sleep(POLL_INTERVAL).await;
            }
        }
        self.wait_for_agreement(false).await
    }

    /// Waits until all running nodes agree. Clients may go on publishing, unless it must be `quiescent`.
    pub(super) async fn wait_for_agreement(&mut self, quiescent: bool) -> anyhow::Result<()> {
        let deadline = Instant::now() + AGREEMENT_TIMEOUT;
        let mut last_logged = String::new();
        loop {
            self.check_alive().await?;
            let Err(disagreement) = self.check_agreement(quiescent).await else {
                self.trace.log("all agree");
                return Ok(());
            };
            let reason = format!("{disagreement:#}");
            if reason != last_logged {
                self.trace.log(&reason);
                last_logged = reason;
            }
            if Instant::now() >= deadline {
                return Err(disagreement.context(format!("{AGREEMENT_TIMEOUT:?} after the fault")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Asks the nodes twice, because what they report of their slots may be older than what they report of
    /// their views.
    async fn check_agreement(&self, quiescent: bool) -> anyhow::Result<()> {
        self.check_agreement_once(quiescent).await?;
        sleep(STATUS_LAG).await;
        self.check_agreement_once(quiescent).await
    }

    async fn check_agreement_once(&self, quiescent: bool) -> anyhow::Result<()> {
        let running = self.running();
        let names: Vec<String> = running.iter().map(|node| node_name(*node)).collect();
        for node in running {
            let reports = self.status_client.status(node).await?;
            agreement::check_reports(&node_name(node), &names, &reports, quiescent)?;
            let owned: u32 = reports.iter().map(|report| report.slots_owned).sum();
            let slots = self.setup.slots;
            ensure!(owned == u32::from(slots), "I8: of {slots} slots {owned} are owned");
        }
        Ok(())
    }

    /// Stops the clients from publishing, and waits until all have what they were promised.
    pub(super) async fn quiesce(&mut self) -> anyhow::Result<()> {
        self.set_client_activity(Activity::Idle);
        let operations_deadline = Instant::now() + OPERATION_TIMEOUT;
        self.wait_for_agreement(true).await?;
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        loop {
            let result = delivery::check(&self.history.borrow());
            match result {
                Ok(()) => break,
                Err(result) if Instant::now() >= deadline => return Err(result),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
        // Until then, publications whose result is unknown may still come.
        sleep_until(operations_deadline).await;
        self.wait_for_agreement(true).await?;
        delivery::check(&self.history.borrow())?;
        self.wait_for_presence().await
    }

    /// Waits until presence shows every client where it is, and no other.
    async fn wait_for_presence(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + PRESENCE_TIMEOUT;
        loop {
            self.query_round += 1;
            self.history.borrow_mut().clear_query_results();
            self.set_client_activity(Activity::Query(self.query_round));
            sleep(QUERY_DELAY).await;
            let presence = presence_queries::check(&self.history.borrow(), &self.setup);
            match presence {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(_) => {}
            }
        }
    }
}
