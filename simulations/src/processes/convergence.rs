//! Waits until the cluster has converged: all nodes are ready and agree, and all publications are delivered. Each wait
//! has a deadline, and fails with the condition that is still unmet.
use std::time::Duration;

use anyhow::ensure;
use tokio::time::{Instant, sleep, sleep_until};

use super::cluster::ProcessCluster;
use super::status_client;
use crate::checkers::{agreement, delivery, presence_queries};
use crate::harness::client::Activity;
use crate::harness::setup::node_name;

/// How long nodes may take to start and join, or to return to the view. A node that already dropped out of the view
/// within the last minute must first be stable for up to a minute.
const START_TIMEOUT: Duration = Duration::from_secs(66);
/// The bound of I8: ten gossip intervals plus 5 s.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(6);
/// How stale the slot counts in a node's report can be.
const STATUS_LAG: Duration = Duration::from_millis(250);
/// How long it may take until all publications have reached the clients. A client's last attempt to connect or
/// subscribe may fail late and need a retry. A client abandons an unresponsive connection only when a ping is overdue.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time, a publication has either got a reply, or its outcome stays unknown. SDKs time out after 5 s, and so
/// do the operations that nodes queue for a dead or moved owner.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(6);
/// How long presence may list a disconnected client: until the first ping after its last activity times out. Presence
/// may also omit a connected client for this long.
const PRESENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that clients get to query presence and receive the reply.
const QUERY_DELAY: Duration = Duration::from_millis(700);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl ProcessCluster {
    /// Waits until all running nodes report that they are ready, and agree.
    pub(super) async fn wait_until_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        for node in self.running() {
            while let Err(not_ready) = status_client::ready(node).await {
                self.check_alive().await?;
                let reason = format!("{} within {START_TIMEOUT:?}", node_name(node));
                ensure!(Instant::now() < deadline, "I8: {reason}: {not_ready:#}");
                sleep(POLL_INTERVAL).await;
            }
        }
        self.wait_for_agreement(false).await
    }

    /// Waits until all running nodes agree. Clients may keep publishing, unless `quiescent` is set.
    pub(super) async fn wait_for_agreement(&mut self, quiescent: bool) -> anyhow::Result<()> {
        let deadline = Instant::now() + AGREEMENT_TIMEOUT;
        let mut last_logged = String::new();
        loop {
            self.check_alive().await?;
            let Err(disagreement) = self.check_agreement(quiescent).await else {
                self.trace.log("all nodes agree");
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

    /// Checks twice, because the slot counts in a node's report may lag behind its view.
    async fn check_agreement(&self, quiescent: bool) -> anyhow::Result<()> {
        self.check_agreement_once(quiescent).await?;
        sleep(STATUS_LAG).await;
        self.check_agreement_once(quiescent).await
    }

    async fn check_agreement_once(&self, quiescent: bool) -> anyhow::Result<()> {
        let running = self.running();
        let names: Vec<String> = running.iter().map(|node| node_name(*node)).collect();
        for node in running {
            let reports = status_client::status(node).await?;
            agreement::check_reports(&node_name(node), &names, &reports, quiescent)?;
            let owned: u32 = reports.iter().map(|report| report.slots_owned).sum();
            let slots = self.setup.slots;
            ensure!(
                owned == u32::from(slots),
                "I8: the cluster has {slots} slots, but {owned} are owned"
            );
        }
        Ok(())
    }

    /// Stops publishing, and waits until the clients have received everything that is guaranteed.
    pub(super) async fn quiesce(&mut self) -> anyhow::Result<()> {
        self.set_client_activity(Activity::Idle);
        let operations_deadline = Instant::now() + OPERATION_TIMEOUT;
        self.wait_for_agreement(true).await?;
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        loop {
            let result = delivery::check(&self.history.borrow())
                .and_then(|()| self.ephemeral_log.borrow().check_delivered());
            match result {
                Ok(()) => break,
                Err(result) if Instant::now() >= deadline => return Err(result),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
        // Publications with an unknown outcome may arrive until then.
        sleep_until(operations_deadline).await;
        self.wait_for_agreement(true).await?;
        delivery::check(&self.history.borrow())?;
        self.wait_for_presence().await
    }

    /// Waits until presence lists exactly the subscribed clients.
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
